import pytest

from orchestrator.dashboard import text


@pytest.mark.parametrize(
    ("micronats", "words"),
    [
        (113_400, "+0.113"),
        (-2_210_000, "−2.210"),
        (0, "0.000"),
        (-400, "0.000"),
        (8_000_000, "+8.000"),
    ],
)
def test_nats_are_signed_with_a_real_minus(micronats: int, words: str) -> None:
    assert text.nats(micronats) == words


@pytest.mark.parametrize(
    ("amount", "words"),
    [
        (0, "0.00"),
        (10**18 - 1, "0.99"),
        (1250 * 10**18, "1,250.00"),
        (10**30, "1,000,000,000,000.00"),
    ],
)
def test_tokens_are_rounded_down_and_exact_at_any_size(amount: int, words: str) -> None:
    assert text.tokens(amount) == words


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (0, "0 s"),
        (59, "59 s"),
        (91, "1 min 31 s"),
        (3600, "1 h 00 min"),
        (7500, "2 h 05 min"),
    ],
)
def test_durations(seconds: int, words: str) -> None:
    assert text.duration(seconds) == words


def test_a_point_is_a_thousand_units() -> None:
    assert [text.points(each) for each in (1_268_940, -2_100, -1)] == ["+1,268.9", "−2.1", "0.0"]


def test_a_digest_is_shortened_by_its_middle() -> None:
    assert text.short("0x" + "ab" * 32) == "0xabab…abab"


def test_strengths_are_symmetric() -> None:
    assert [text.strength(each) for each in (0, 9_999, 10_000, 100_000, 500_000)] == [0, 0, 1, 2, 3]
    assert all(text.strength(-each) == -text.strength(each) for each in (9_999, 10_000, 700_000))


def test_a_sentence_without_its_facts_has_dashes() -> None:
    assert text.filled("{node}: {some} of {all}", {"some": 0}, node=None) == "—: 0 of —"
