"""Tests for scoring: evaluated candidates, improvements and sentinel scores."""

import math
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import pytest

from contracts.digests import sha256_digest
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from contracts.task.parent import read_parent
from tests.support.global_sim import (
    INITIAL_ADAPTER,
    MANIFEST,
    SPEC,
    SimStore,
    adapter_level,
    loss_nats,
    make_adapter,
)
from tier_global.errors import InnerJobTimeoutError
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.scoring import (
    Candidate,
    ProposalEntry,
    improvement_micronats,
    load_proposal_entry,
    score_proposals,
)
from tier_local.messages import Evaluate, FileReference, JobHeader

NODES = tuple(f"0x{number:040x}" for number in range(1, 17))
PARENT = read_parent(SPEC, sha256_digest(INITIAL_ADAPTER), INITIAL_ADAPTER)


STORED: dict[str, bytes] = {}
FILES: list[RoundFiles] = []


@pytest.fixture(autouse=True)
def _files(tmp_path: Path) -> None:
    STORED.clear()
    FILES[:] = [RoundFiles(tmp_path, SimStore(STORED))]
    FILES[0].write_bytes(INITIAL_ADAPTER)


def entry(node: str, digest: str, data: bytes | None) -> ProposalEntry:
    """Return a proposal, and store the bytes that the hub serves for its digest."""
    STORED.update({} if data is None else {digest: data})
    return load_proposal_entry(FILES[0], SPEC, PARENT, node, digest)


def at_levels(*levels: float) -> list[ProposalEntry]:
    """Return proposals whose loss is 1 − level, unless the level breaks the model."""
    files = [
        MANIFEST.encode({**PARENT.adapter, "layer.a": np.full((2, 3), level, np.float32)}) for level in levels
    ]
    return [entry(NODES[place], sha256_digest(data), data) for place, data in enumerate(files)]


class FakeVoter:
    """A voter with one loss function per permitted job; any further job times out."""

    def __init__(self, *losses: Callable[[bytes], float], node: str = "") -> None:
        self._losses = losses or (loss_nats,) * 4
        self._node = node
        self.jobs: list[list[str]] = []

    def scores(self, entries: Sequence[ProposalEntry]) -> tuple[int, ...]:
        return score_proposals(PARENT, entries, self._node, self._evaluate).scores_micronats

    def _evaluate(self, candidates: Sequence[Candidate]) -> dict[str, float]:
        if len(self.jobs) == len(self._losses):
            raise InnerJobTimeoutError("late")
        loss = self._losses[len(self.jobs)]
        self.jobs.append([each.name for each in candidates])
        # Applies the same limits as a hospital.
        offered = dict.fromkeys(["parent", *self.jobs[-1]], FileReference(owner_cell="", reference=""))
        Evaluate(
            job=JobHeader(kind="evaluate", spec="", parent_digest=PARENT.digest, round_number=1),
            adapters=offered,
        )
        losses = {PARENT.digest: loss(INITIAL_ADAPTER)}
        for each in candidates:
            if each.recipe is not None:
                proposals = {digest: MANIFEST.decode(STORED[digest]) for digest in each.recipe.proposals}
                losses[each.digest] = loss(b"".join(each.recipe.iter_chunks(SPEC, PARENT.adapter, proposals)))
        return losses


def test_normal_vote_evaluates_full_and_leave_one_out_aggregates_in_one_job() -> None:
    voter = FakeVoter()
    assert voter.scores(at_levels(0.1, 0.2, 0.6)) == (-100_000, -50_000, 150_000)
    assert voter.jobs == [["parent", "all", "without-0", "without-1", "without-2"]]


def test_the_only_proposal_is_compared_with_the_parent() -> None:
    voter = FakeVoter()
    assert voter.scores(at_levels(adapter_level(INITIAL_ADAPTER) + 0.25)) == (250_000,)
    assert voter.jobs == [["parent", "all"]]


def test_equal_adapters_count_once_and_add_nothing() -> None:
    assert FakeVoter().scores(at_levels(0.5, 0.5, 0.1)) == (0, 0, -200_000)


def test_own_proposal_is_not_evaluated_or_scored() -> None:
    voter = FakeVoter(node=NODES[0])
    assert voter.scores(at_levels(0.1, 0.5)) == (0, 200_000)
    assert voter.jobs == [["parent", "all", "without-1"]]


def test_unusable_proposals_are_excluded_from_the_aggregates() -> None:
    broken = b"these bytes have a digest, and they are no adapter"
    unusable = [
        entry(NODES[1], sha256_digest(broken), broken),
        entry(NODES[2], "0x" + "77" * 32, make_adapter(3)),
        entry(NODES[3], "0x" + "78" * 32, None),
    ]
    sentinels = (BROKEN_SCORE, UNAVAILABLE_SCORE, UNAVAILABLE_SCORE)
    assert FakeVoter().scores(unusable) == sentinels
    assert FakeVoter().scores(at_levels(0.5) + unusable) == FakeVoter().scores(at_levels(0.5)) + sentinels


@pytest.mark.parametrize("poisons", [(1e30,), (1e30, 2e30), (1e30, -1e30)])
def test_proposals_that_break_the_model_do_not_shield_each_other(poisons: tuple[float, ...]) -> None:
    assert FakeVoter().scores(at_levels(0.1, 0.5, *poisons)) == (
        -200_000,
        200_000,
        *[BROKEN_SCORE] * len(poisons),
    )


def test_a_loss_never_makes_a_proposal_broken() -> None:
    def brittle(data: bytes) -> float:
        return math.nan if adapter_level(data) < -0.1 else loss_nats(data)

    voter = FakeVoter(brittle, brittle, brittle)
    assert voter.scores(at_levels(0.1, 0.2, -0.9, -1)) == (-50_000, 50_000, -8_000_000, -8_000_000)


def test_file_above_the_magnitude_limit_is_broken_without_evaluation() -> None:
    voter = FakeVoter(lambda _: math.nan)
    assert voter.scores(at_levels(0.5, 1e9)) == (UNAVAILABLE_SCORE, BROKEN_SCORE)
    assert voter.jobs == [["parent", "all"]]


def test_a_large_parent_does_not_make_its_honest_children_broken() -> None:
    (large,), children = at_levels(65_000), at_levels(66_000, 67_000)
    parent = read_parent(SPEC, large.digest, STORED[large.digest])

    def evaluate(candidates: Sequence[Candidate]) -> dict[str, float]:
        return {each.digest: 1.0 for each in (parent, *candidates)}

    assert score_proposals(parent, children, "", evaluate).scores_micronats == (0, 0)


@pytest.mark.parametrize("poisons", [(100,), (100, 200)])
def test_a_finite_poison_changes_no_honest_score_and_is_not_broken(poisons: tuple[float, ...]) -> None:
    voter = FakeVoter()
    assert voter.scores(at_levels(0.1, 0.5, *poisons)) == (-200_000, 200_000, *[-8_000_000] * len(poisons))
    assert len(voter.jobs) <= 1 + len(poisons)


def test_complementary_specialists_are_not_mistaken_for_poison() -> None:
    assert FakeVoter().scores(at_levels(-1, 3, 100, 200)) == (2_000_000, 2_000_000, -8_000_000, -8_000_000)


def test_slow_poison_does_not_prevent_the_vote() -> None:
    assert FakeVoter(loss_nats).scores(at_levels(0.1, 0.5, 100))[2] == -8_000_000


FIFTEEN = tuple(place / 32 for place in range(15))


@pytest.mark.parametrize(("last", "node", "jobs"), [(0.9, NODES[0], 1), (0.9, "", 2), (1.01, NODES[0], 1)])
def test_candidates_above_the_hospital_limit_are_split_into_jobs(last: float, node: str, jobs: int) -> None:
    voter, levels = FakeVoter(node=node), (*FIFTEEN, last)
    added = [1e6 * (level - sum(levels) / 16) / 15 for level in levels]
    assert voter.scores(at_levels(*levels))[1:] == pytest.approx(added[1:], abs=1)
    assert len(voter.jobs) == jobs


def test_proposer_cannot_force_extra_jobs_that_make_a_voter_time_out() -> None:
    entries = at_levels(*FIFTEEN, 1.01)
    assert FakeVoter(loss_nats, node=NODES[0]).scores(entries) == FakeVoter(node=NODES[0]).scores(entries)
    assert FakeVoter(lambda _: math.nan).scores(entries) == (UNAVAILABLE_SCORE,) * 16
    with pytest.raises(InnerJobTimeoutError):
        FakeVoter(loss_nats).scores(entries)  # Its 17 aggregates are two jobs, whatever is proposed.


def test_poison_whose_aggregates_have_no_loss_does_not_prevent_the_vote() -> None:
    def overflowing(data: bytes) -> float:
        return math.nan if adapter_level(data) > 1 else loss_nats(data)

    voter = FakeVoter(overflowing, overflowing)
    assert voter.scores(at_levels(0.1, 0.5, 1e4)) == (-200_000, 200_000, -8_000_000)


def test_voter_that_cannot_evaluate_the_parent_marks_nothing_broken() -> None:
    assert FakeVoter(lambda _: math.nan).scores(at_levels(0.5, 2)) == (UNAVAILABLE_SCORE,) * 2
    assert BROKEN_SCORE not in FakeVoter(loss_nats, lambda _: math.nan).scores(at_levels(0.1, 0.5, 100))


@pytest.mark.parametrize(
    ("before_nats", "after_nats", "expected_micronats"),
    [
        (2.0, 1.5, 500_000),
        (1.5, 2.0, -500_000),
        (100.0, 1.0, 8_000_000),
        (1.0, 100.0, -8_000_000),
        (math.nan, 1.0, 8_000_000),
        (1.0, math.nan, -8_000_000),
        (1.0, math.inf, -8_000_000),
        (math.nan, math.nan, 0),
        (0.5**6, 0.0, 15_625),
    ],
)
def test_improvement(before_nats: float, after_nats: float, expected_micronats: int) -> None:
    assert improvement_micronats(before_nats, after_nats) == expected_micronats


def test_ties_round_to_even() -> None:
    # 2⁻⁷ nats are 7812.5 micronats exactly, and 3·2⁻⁷ are 23437.5.
    assert improvement_micronats(2.0**-7, 0.0) == 7_812
    assert improvement_micronats(3 * 2.0**-7, 0.0) == 23_438
    assert improvement_micronats(0.0, 2.0**-7) == -7_812
