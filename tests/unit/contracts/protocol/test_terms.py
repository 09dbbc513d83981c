"""Tests for task terms: their limits, and a description that shows every signed field."""

import re

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.terms import DAY_S, DEFAULT_TERMS, InvalidTermsError, Terms, format_unix_time
from tests.support.paths import REPOSITORY
from tests.support.protocol_examples import DEPLOYMENT, TERMS, another, terms_with

DURATIONS = ("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s")


@pytest.mark.parametrize("gate", [ZERO_ADDRESS, DEPLOYMENT.treasury])
def test_changing_any_field_changes_the_digest_and_the_description(gate: str) -> None:
    terms = terms_with(gate=gate)
    assert len(terms.describe()) == 13
    assert all(each.endswith(".") and ". " not in each for each in terms.describe())
    for name, value in terms:
        other = terms_with(**{"gate": gate, name: another(value)})
        assert other.digest != terms.digest, name
        assert other.describe() != terms.describe(), name


def test_description_shows_each_value_with_its_meaning() -> None:
    text = " ".join(TERMS.describe())
    for expected in (
        "for 12 rounds",
        "at least 3 seats, and not before 2027-01-15 08:00:00 UTC",
        "4 seats to propose",
        "7 to vote",
        "1 hour 30 minutes to train, 30 minutes to score, 10 minutes 1 second each to open",
        "15 minutes to attest",
        "0.05 nats",
        "1 day after a round",
        "waits 2 days",
        "count as silence",
        "no money",
    ):
        assert expected in text
    assert "collateral" not in text
    assert "at most 0 nats" in " ".join(terms_with(tolerance_micronats=0).describe())
    money = terms_with(gate=DEPLOYMENT.treasury).describe("500 EURC")[-1]
    assert re.search(r"collateral\D*500 EURC", money)
    assert "1/12,000" in money


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("spec_digest", ZERO_DIGEST),
        ("rounds", 1_001),
        ("rounds", True),
        ("voters", "5"),
        ("stake", 1),
        ("not_before_unix_s", 1 << 63),
    ],
)
def test_a_wrong_field_is_named(name: str, value: object) -> None:
    with pytest.raises(InvalidTermsError, match=rf"^terms\.{name}: "):
        terms_with(**{name: value})


def test_notice_must_cover_the_appeal_period_only_with_a_treasury() -> None:
    terms_with(notice_s=0)
    terms_with(notice_s=DAY_S, gate=DEPLOYMENT.treasury)
    with pytest.raises(InvalidTermsError, match=r"notice_s.*appeal_s"):
        terms_with(notice_s=DAY_S - 1, gate=DEPLOYMENT.treasury)


@pytest.mark.parametrize("name", DURATIONS)
def test_a_phase_is_no_shorter_than_the_deployment_allows(name: str) -> None:
    with pytest.raises(InvalidTermsError, match=f"{name}: .* 600 seconds"):
        terms_with(**{name: 599}).require_creatable(min_phase_s=600, now_unix_s=TERMS.not_before_unix_s)


def test_terms_round_trip_through_json() -> None:
    assert Terms.model_validate_json(TERMS.model_dump_json()) == TERMS


def test_out_of_range_timestamp_is_shown_as_a_number() -> None:
    assert format_unix_time(1 << 63) == f"unix time {1 << 63}"


def test_the_solidity_attack_tests_use_the_default_terms() -> None:
    source = (REPOSITORY / "contracts/evm/test/helpers/DefaultTerms.sol").read_text()
    constants = {name.lower(): int(value) for name, value in re.findall(r"DEFAULT_(\w+) = (\w+);", source)}
    assert constants == {
        name: value for name, value in DEFAULT_TERMS.items() if not name.endswith(("_s", "gate"))
    }
