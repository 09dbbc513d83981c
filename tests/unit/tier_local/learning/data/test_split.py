"""The train/held-out split is stable, keeps near-duplicates together, and covers every stratum."""

import json
import random
from collections import Counter
from datetime import date, timedelta
from functools import partial

import numpy as np
import pytest
from numpy.typing import NDArray

from tests.support.task_specs import task_spec, to_tabular
from tier_local.learning.data.near_duplicates import NearDuplicates
from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE
from tier_local.learning.data.split import split_independently, split_patients, split_records
from tier_local.learning.tasks.check import CheckResult, split_lines
from tier_local.learning.tasks.check_report import format_check_report

WORDS = [
    "".join(random.Random(number).choices("abcdefghilmnoprstu", k=3 + number % 8)) for number in range(5000)
]


def group_near_duplicates(texts: list[str]) -> NDArray[np.int64]:
    return NearDuplicates(texts).group()


def make_texts(count: int, seed: int = 1, words: int = 30) -> list[str]:
    generator = random.Random(seed)
    return [" ".join(generator.choices(WORDS, k=words)) for _ in range(count)]


def held_out_indices(records: list[str], strata: list[int] | None = None) -> set[str]:
    """Return the held-out records."""
    is_out = split_records(records, np.array(strata or [0] * len(records))).is_held_out
    return {record for record, each in zip(records, is_out.tolist(), strict=True) if each}


def test_split_is_stable_under_reordering_and_added_records() -> None:
    records = make_texts(1000)
    before = held_out_indices(records)
    assert 60 <= len(before) <= 140
    more = [*records, *make_texts(3000, seed=2)]
    random.Random(3).shuffle(more)
    assert held_out_indices(more) & set(records) == before


def test_near_duplicates_are_on_the_same_side() -> None:
    records = make_texts(500)
    copies = [record.replace(record.split()[7], "changed", 1).upper() + "." for record in records]
    held = held_out_indices([*records, *copies])
    assert held
    assert [record in held for record in records] == [copy in held for copy in copies]


def test_duplicates_that_keep_records_in_training_are_counted() -> None:
    records, one = make_texts(300), np.zeros(600, dtype=np.int64)
    assert split_records(records, one[:300]).kept_in_training == 0
    parted = split_records([*records, *(f"{record} x" for record in records)], one)
    # One duplicate in ten would be held out, and eight in ten of those have their twin in training.
    assert 25 <= parted.kept_in_training <= 85
    assert parted.is_held_out.sum() < 20


def test_adding_a_duplicate_never_moves_a_record_to_the_held_out_set() -> None:
    records = make_texts(500)
    added = [f"{record} {word}" for record, word in zip(records, WORDS, strict=False)]
    assert held_out_indices([*records, *added]) & set(records) <= held_out_indices(records)


@pytest.mark.parametrize("others", [0, 100])
def test_form_letters_are_near_duplicates_even_if_they_are_the_majority(others: int) -> None:
    letter = " ".join(WORDS[:100])
    letters = [f"Dear {WORDS[day]}, we saw you on day {day}. {letter}" for day in range(300)]
    groups = group_near_duplicates([*letters, *make_texts(others)]).tolist()
    assert len(set(groups[:300])) == 1
    assert len(set(groups)) == 1 + others


@pytest.mark.parametrize("form", ["%Y-%m-%d", "%d.%m.%Y %H:%M", "%m/%d/%y", "%d %B %Y", "%B %d, %Y"])
def test_repeated_letter_with_varying_dates_is_not_an_instruction(form: str) -> None:
    letter = " ".join(["my", *WORDS[:100]])
    letters = [f"{letter} Seen on {date(2026, 1, 1) + timedelta(day):{form}}." for day in range(300)]
    groups = group_near_duplicates([*letters, *make_texts(60)]).tolist()
    assert (len(set(groups[:300])), len(set(groups))) == (1, 61)


def test_measurements_after_an_instruction_are_not_dates() -> None:
    instruction = " ".join(WORDS[:100])
    records = [f"{instruction} {100 + step}/{60 + step}, {36 + step / 10}" for step in range(40)]
    assert len(set(group_near_duplicates(records).tolist())) == 40


def test_near_duplicate_of_the_majority_text_is_detected() -> None:
    letter = " ".join(WORDS[:100])
    assert (
        len(set(group_near_duplicates([*[letter] * 95, letter.replace(WORDS[3], "changed", 1)]).tolist()))
        == 1
    )


@pytest.mark.parametrize("count", [30, 300])
def test_shared_instruction_prefix_does_not_make_near_duplicates(count: int) -> None:
    instruction = " ".join(WORDS[:300])
    records = [f"{instruction} {text}" for text in make_texts(count, words=12)]
    assert len(set(group_near_duplicates([*records, *make_texts(2, seed=2)]).tolist())) == count + 2


@pytest.mark.parametrize(
    "language", ["患者は頭痛と発熱を訴えて来院した。既往歴に高血圧があり、内服治療中である。", "x"]
)
def test_grouping_does_not_need_word_boundaries(language: str) -> None:
    first, second, other = group_near_duplicates([language, language, "something else altogether"]).tolist()
    assert first == second != other


def test_every_stratum_with_two_distinct_records_is_on_both_sides() -> None:
    records, strata = make_texts(200), [number // 2 for number in range(200)]
    is_out = split_records(records, np.array(strata)).is_held_out.reshape(100, 2)
    assert (is_out.sum(axis=1) == 1).all()
    alone = split_records(records[:3], np.array([0, 0, 1])).is_held_out
    assert alone[:2].sum() == 1


def test_a_tenth_of_the_patients_is_only_tested_on() -> None:
    patients = [str(number // 2) for number in range(600)]
    by_patient = split_patients(patients, make_texts(600, words=2), np.zeros(600, dtype=np.int64))
    for split in (by_patient, split_independently(patients)):
        assert 40 <= split.is_test.sum() <= 80
        assert not (split.is_test & split.is_held_out).any()
        assert (split.is_test[::2] == split.is_test[1::2]).all()


def test_a_larger_test_share_takes_only_training_patients() -> None:
    patients, strata = [str(number) for number in range(1000)], np.zeros(1000, dtype=np.int64)
    texts = make_texts(1000, words=5)
    for split in (
        partial(split_independently, patients),
        partial(split_patients, patients, texts, strata),
        partial(split_records, texts, strata),
    ):
        small, large = split(0.1), split(0.4)
        assert 350 <= large.is_test.sum() <= 450
        assert large.is_test[small.is_test].all()
        assert (large.is_held_out == small.is_held_out).all()


@pytest.mark.parametrize("size", [1, 2])
def test_the_test_set_takes_no_stratum_from_training(size: int) -> None:
    assert not split_records(make_texts(200, words=5), np.arange(200) // size).is_test.any()


def test_empty_input_gives_an_empty_split() -> None:
    parted = split_records([], np.array([], dtype=np.int64))
    assert (len(parted.is_held_out), parted.kept_in_training) == (0, 0)


@pytest.mark.parametrize(("shared", "own", "is_reported"), [(100, 2, True), (30, 30, False), (0, 30, False)])
def test_report_warns_if_the_shared_prefix_may_be_a_repeated_document(
    shared: int, own: int, is_reported: bool
) -> None:
    records = [" ".join([*WORDS[:shared], text]) for text in make_texts(200, words=own)]
    checked = CheckResult(
        task_spec().data,
        lines=[json.dumps({"text": each}).encode() for each in records],
        strata=[0] * len(records),
    )
    parted = split_records(records, np.array(checked.strata))
    assert parted.possible_leaks == (parted.is_held_out.sum() if is_reported else 0)
    assert ("one document repeated" in format_check_report(checked.summarize(parted))) is is_reported


def test_each_part_of_a_risk_models_records_has_its_share_of_rare_events() -> None:
    data, events = to_tabular(task_spec()).data, Counter[str]()
    assert len(data.labels) == 2
    for hospital in range(300):
        patients, strata = [f"{hospital}-{number}" for number in range(40)], [1] * 3 + [0] * 37
        lines = [json.dumps({"text": f"{at < 3} {each}"}).encode() for at, each in enumerate(patients)]
        _, files = split_lines(CheckResult(data, lines=lines, strata=strata, patients=patients))
        events.update(name for name, part in files.items() for line in part if b"True" in line)
    assert [events[HELDOUT_FILE], events[TEST_FILE]] == pytest.approx([90, 90], abs=25)
