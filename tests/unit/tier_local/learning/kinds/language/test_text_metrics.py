"""ROUGE-L, the numbers in a completion, sets of labels, and the best constant completions."""

import pytest

from tier_local.learning.kinds.facts import average_score
from tier_local.learning.kinds.language.text_metrics import (
    build_constant_labels,
    choose_constant_texts,
    compute_rouge_l,
    score_labels,
    score_text,
)


@pytest.mark.parametrize(
    ("completion", "reference", "value"),
    [
        # The examples of Lin (2004), section 3.1.
        ("police kill the gunman", "police killed the gunman", 0.75),
        ("the gunman kill police", "police killed the gunman", 0.5),
        # As rouge-score 0.1.2 computes it.
        ("The quick brown dog jumps on the log.", "The quick brown fox jumps over the lazy dog", 10 / 17),
        ("GRÖSSE: 5", "Größe 5", 1),
        ("Höhe", "Hühe", 0),
        ("острая боль", "Боль в груди", 0.4),
        ("तेज़ बुखार", "बुखार", 2 / 3),
        ("患者发热", "患者咳嗽", 0.5),
        ("", "", 0),
    ],
)
def test_rouge_l_reads_the_words_of_any_script(completion, reference, value):
    assert compute_rouge_l(completion, reference) == pytest.approx(value)


@pytest.mark.parametrize(
    ("completion", "source", "share"),
    [
        ("5.0 mg", "5mg", 1),
        ("2,5 mg and .5", "2.50 or 0.5", 1),
        ("1,500 and 1.234,5 and 10'000", "1500; 1234.5; 10000", 1),
        ("0,125", "125", 0),
        ("50 mg for 3 days.", "5 mg for 3 days", 0.5),
        ("2.5", "2 or 5 or 25", 0),
        ("3-5 days", "3 to 5", 1),
        ("BE \u22122", "BE 2", 0),
        ("on 12.03.2024", "2024-03-12", 1),
        ("\u0663\u066b\u0665", "3.5", 1),
        ("1. Rest\n2. Take 7", "7", 1),
        ("9" * 5000, "9" * 4999 + "8", 0),
    ],
    ids=lambda each: str(each)[:20],
)
def test_numbers_are_compared_by_value_with_the_reference_and_the_prompt(completion, source, share):
    for reference, prompt in ((source, ""), ("", source)):
        assert score_text(completion, reference, prompt)["supported_numbers"] == share


def test_a_completion_without_numbers_counts_for_nothing():
    scores = [score_text(each, "1", "") for each in ("none", "1 or 2 or 3", "1")]
    assert average_score(scores, "supported_numbers") == 0.5


def test_having_no_label_is_not_a_label():
    references = ["none"] * 6 + ["a; b", "a", "a; c"]
    assert average_score([score_labels("none", each) for each in references], "f1") == 0
    assert build_constant_labels(references) == "a"
    assert build_constant_labels(["none"]) == "none"


def test_a_constant_text_matches_itself_only_if_several_records_have_it():
    assert choose_constant_texts(["No findings", "Fracture", "No findings"]) == ["No findings"] * 3
    references = ["No acute findings", "No findings", "No acute change", "Fracture"]
    assert all(map(str.__ne__, choose_constant_texts(references), references))
    assert choose_constant_texts(["Fracture"]) == [""]
