"""Votes cover secret groups of records; no change of records exposes less than a whole group."""

import random
from collections import Counter
from itertools import combinations
from pathlib import Path

import pytest

from contracts.task.data import ChatData, ChoicesData, Data
from tier_local.learning.data.records import Message, Record
from tier_local.site.policy import consent
from tier_local.site.policy.vote_groups import select_records

DATA = ChatData(kind="chat", strata=tuple("abcdefgh"), max_tokens=8)
LABELLED = ChoicesData(kind="choices", labels=tuple("abcdefgh"), max_tokens=8)
MIN_RECORDS = 5
POOL = -1


def record(text: str, stratum: int) -> Record:
    return Record((Message(role="user", content=text),), stratum)


def make_records(*counts: int) -> list[Record]:
    return [record(f"{stratum} {n}", stratum) for stratum, count in enumerate(counts) for n in range(count)]


def vote_cells(folder: Path, records: list[Record], data: Data = DATA) -> dict[int, set[Record]]:
    """Return the records behind each sum of a vote. Reopens the ledger, as a restarted site does."""
    with consent.open_ledger(folder) as ledger:
        selected = select_records(ledger, records, data, MIN_RECORDS)
    found: dict[int, set[Record]] = {}
    for index, is_pooled in selected.items():
        found.setdefault(POOL if is_pooled else records[index].stratum, set()).add(records[index])
    assert sum(map(len, found.values())) == len(selected)
    return found


@pytest.mark.parametrize(
    ("counts", "sizes"),
    [
        ((12, 5, 2, 2, 1), {0: 12, 1: 5, POOL: 5}),
        ((10, 1), {0: 10}),
        ((2, 2, 1), {POOL: 5}),
        ((2, 2), {}),
    ],
)
def test_small_strata_are_pooled(tmp_path: Path, counts: tuple[int, ...], sizes: dict[int, int]) -> None:
    assert {cell: len(each) for cell, each in vote_cells(tmp_path, make_records(*counts)).items()} == sizes


def test_missing_record_excludes_its_group_until_it_returns(tmp_path: Path) -> None:
    records = make_records(20)
    before = vote_cells(tmp_path, records)
    assert len(vote_cells(tmp_path, records[1:])[0]) == 15
    assert vote_cells(tmp_path, records[::-1]) == before


def test_new_records_wait_for_a_full_group_and_duplicates_count_once(tmp_path: Path) -> None:
    before = vote_cells(tmp_path, make_records(10))
    assert vote_cells(tmp_path, make_records(14) * 2) == before
    assert len(vote_cells(tmp_path, make_records(15))[0]) == 15


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("data", [DATA, LABELLED], ids=["strata", "labels"])
def test_no_two_votes_differ_by_fewer_records_than_a_group(tmp_path: Path, seed: int, data: Data) -> None:
    draw, records = random.Random(seed), make_records(30, 12, 6, 4, 3, 1)
    votes = [vote_cells(tmp_path, records, data)]
    for number in range(20):
        changed = records.pop(draw.randrange(len(records)))
        text = changed.messages[0].content
        records += draw.choice(
            [
                [],
                [changed, record(f"new {number}", draw.randrange(8))],
                [record(text + " ", changed.stratum)],
                [record(text if data.labels else f"{text}.", (changed.stratum + 1) % 8)],
            ]
        )
        votes.append(vote_cells(tmp_path, records, data))
    sums = [each for vote in votes for each in (*vote.values(), set().union(*vote.values()))]
    for one, other in combinations([set(), *sums], 2):
        assert not 0 < len(one - other) < MIN_RECORDS
        assert not 0 < len(other - one) < MIN_RECORDS


@pytest.mark.parametrize("min_records", [1, MIN_RECORDS])
def test_limited_vote_takes_the_same_whole_groups_evenly_from_the_strata(
    tmp_path: Path, min_records: int
) -> None:
    records, data = make_records(200, 50, 5), DATA.model_copy(update={"max_vote_examples": 25})
    with consent.open_ledger(tmp_path) as ledger:
        first, second = (select_records(ledger, records, data, min_records) for _ in range(2))
    assert first == second
    assert Counter(records[index].stratum for index in first) == {0: 10, 1: 10, 2: 5}


@pytest.mark.parametrize("limit", range(6, 17))
def test_limit_never_splits_a_group(tmp_path: Path, limit: int) -> None:
    data = DATA.model_copy(update={"max_vote_examples": limit})
    with consent.open_ledger(tmp_path) as ledger:
        selected = select_records(ledger, make_records(20, 20), data, MIN_RECORDS)
    assert len(selected) % MIN_RECORDS == 0
    assert limit <= len(selected) < limit + MIN_RECORDS


def test_limit_leaves_out_no_stratum(tmp_path: Path) -> None:
    records, data = make_records(*[20] * 8), DATA.model_copy(update={"max_vote_examples": 12})
    with consent.open_ledger(tmp_path) as ledger:
        selected = select_records(ledger, records, data, MIN_RECORDS)
    assert Counter(records[index].stratum for index in selected) == dict.fromkeys(range(8), MIN_RECORDS)


@pytest.mark.parametrize("counts", [(36, 1), (36, 4), (10, 10), (4, 1), (7,)])
def test_every_label_counts_and_none_has_its_own_sum(tmp_path: Path, counts: tuple[int, ...]) -> None:
    records = make_records(*counts)
    assert vote_cells(tmp_path, records, LABELLED) == {POOL: set(records)}


def test_limited_vote_takes_a_rare_label_as_often_as_a_common_one(tmp_path: Path) -> None:
    data, taken = LABELLED.model_copy(update={"max_vote_examples": 10}), Counter[int]()
    (tmp_path / consent.KEY_FILE).write_bytes(bytes(32))
    with consent.open_ledger(tmp_path) as ledger:
        for trial in range(60):
            records = [record(f"{trial} {n}", (n < 3) + (n < 8)) for n in range(40)]
            taken.update(records[at].stratum for at in select_records(ledger, records, data, MIN_RECORDS))
    rates = [taken[label] / (60 * count) for label, count in enumerate((32, 5, 3))]
    assert rates == pytest.approx([0.25] * 3, abs=0.1)
