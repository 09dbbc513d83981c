"""Tests for scoring: evaluated candidates, improvements and sentinel scores."""

import math
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import pytest

from contracts.aggregation.spec import WeightedMean
from contracts.digests import sha256_digest
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from contracts.task.privacy import DifferentialPrivacy
from tests.support.global_sim import (
    INITIAL_ADAPTER,
    MANIFEST,
    SPEC,
    SimStore,
    adapter_level,
    loss_nats,
    make_adapter,
)
from tier_global.rounds.files import RoundFiles
from tier_global.rounds.scoring import (
    Candidate,
    ProposalEntry,
    improvement_micronats,
    load_proposal_entry,
    score_aggregate,
    score_proposals,
)
from tier_local.messages import Evaluate, FileReference, JobHeader

NODES = tuple(f"0x{number:040x}" for number in range(1, 17))
PARENT = read_parent(SPEC, sha256_digest(INITIAL_ADAPTER), INITIAL_ADAPTER)
PRIVACY = DifferentialPrivacy.model_construct()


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


def encode(hidden: float, head: float) -> bytes:
    """Return the file of a model with two constant layers."""
    return MANIFEST.encode(
        {"layer.a": np.full((2, 3), hidden, np.float32), "layer.b": np.full(4, head, np.float16)}
    )


class FakeVoter:
    """A voter with a loss function instead of hospitals."""

    def __init__(self, loss: Callable[[bytes], float] = loss_nats, node: str = "") -> None:
        self._loss = loss
        self._node = node
        self.jobs: list[list[str]] = []

    def scores(self, entries: Sequence[ProposalEntry], spec: TaskSpec = SPEC) -> tuple[int, ...]:
        return score_proposals(FILES[0], spec, PARENT, entries, self._node, self._evaluate).scores_micronats

    def _evaluate(self, candidates: Sequence[Candidate]) -> dict[str, float]:
        loss = self._loss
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


def test_score_is_the_gain_of_a_fixed_step() -> None:
    start = adapter_level(INITIAL_ADAPTER)
    scores = FakeVoter().scores(at_levels(start + 0.4, start, start - 0.2))
    assert scores == pytest.approx(
        (400_000 * SPEC.data.tags.score_step, 0, -200_000 * SPEC.data.tags.score_step), abs=1
    )


@pytest.mark.parametrize("others", [(0.9,), (0.5, 0.5), (100, -100), (1e30, 6e4)])
def test_no_minority_changes_the_score_of_another(others: tuple[float, ...]) -> None:
    levels = (0.3, 0.4, 0.5)
    assert FakeVoter().scores(at_levels(*levels, *others))[:3] == FakeVoter().scores(at_levels(*levels))


def test_an_update_far_longer_than_the_median_is_refused_without_evaluation() -> None:
    voter, start = FakeVoter(), PARENT.adapter
    files = [
        MANIFEST.encode({**start, "layer.a": start["layer.a"] + np.float32(gain)})
        for gain in (0, 0.1, 0.1, 0.39, 0.41, 0.1)
    ]
    scores = voter.scores([entry(NODES[at], sha256_digest(data), data) for at, data in enumerate(files)])
    assert scores[3] > 0 > scores[4] == -SCORE_LIMIT_MICRONATS
    assert "step-4" not in voter.jobs[0]


def test_a_private_task_without_probes_evaluates_nothing_and_still_limits_length() -> None:
    voter, spec = FakeVoter(), SPEC.model_copy(update={"privacy": PRIVACY})
    assert voter.scores(at_levels(0.5, -0.5, 100, 1e9), spec) == (0, 0, -SCORE_LIMIT_MICRONATS, BROKEN_SCORE)
    assert voter.jobs == []
    assert score_aggregate(spec, PARENT, Candidate("accepted", "key"), {}, 1, 1) == 0


@pytest.mark.parametrize(
    ("shape", "round_number", "loss", "expected"),
    [
        ("warmup_stable_decay", 4, 0.9, 100_000),
        ("warmup_stable_decay", 4, 1.05, 0),
        ("warmup_stable_decay", 4, 1.2, -200_000),
        ("warmup_stable_decay", 4, math.nan, -8_000_000),
        ("warmup_stable_decay", 5, 1.05, -50_000),
        ("cosine", 1, 1.05, 0),
        ("cosine", 2, 1.05, -50_000),
    ],
)
def test_a_rise_within_the_tolerance_passes_until_the_learning_rate_falls(
    shape: str, round_number: int, loss: float, expected: int
) -> None:
    schedule = SPEC.training.schedule.model_copy(update={"shape": shape, "rounds": 5})
    spec = SPEC.model_copy(update={"training": SPEC.training.model_copy(update={"schedule": schedule})})
    aggregate, losses = Candidate("accepted", "key"), {PARENT.digest: 1, "key": loss}
    assert score_aggregate(spec, PARENT, aggregate, losses, 100_000, round_number) == expected


def test_opposite_noise_scores_below_zero() -> None:
    assert max(FakeVoter().scores(at_levels(0.5, 100, -100))[1:]) < -1_000_000


@pytest.mark.parametrize("node", [NODES[0], ""])
def test_the_largest_vote_is_one_job(node: str) -> None:
    voter = FakeVoter(node=node)
    voter.scores(at_levels(*range(16, 32)))
    assert list(map(len, voter.jobs)) == [16]


@pytest.mark.parametrize(
    ("start", "attack"),
    [
        ((1, 1, 0, 0), (90, -50, 0, 0)),
        ((1, 1, 1, 1), (1e3, 1e3, 1e-3, 1e-3)),
        ((2, -2, 2, -2), (-2, 2, -2, 2)),
    ],
    ids=["noise behind zeros", "rescaled layers", "permuted units"],
)
def test_weights_that_predict_as_the_parent_but_ruin_a_mean_score_below_zero(
    start: tuple[float, ...], attack: tuple[float, ...]
) -> None:
    def encode(weights: Sequence[float]) -> bytes:
        return MANIFEST.encode({**PARENT.adapter, "layer.b": np.array(weights, np.float16)})

    def predict(data: bytes) -> float:
        hidden, head = MANIFEST.decode(data)["layer.b"].astype(float).reshape(2, 2)
        return float(hidden @ head)

    spec = SPEC.model_copy(update={"data": SPEC.data.model_copy(update={"kind": "forecasting"})})
    parent = read_parent(SPEC, sha256_digest(encode(start)), encode(start))
    files = [encode((*start[:2], start[2] + gain, start[3])) for gain in (0.2, 0.5)] + [encode(attack)]
    entries = [entry(NODES[at], sha256_digest(data), data) for at, data in enumerate(files)]
    proposals = {key: MANIFEST.decode(data) for key, data in STORED.items()}

    def evaluate(candidates: Sequence[Candidate]) -> dict[str, float]:
        models = {
            each.digest: b"".join(each.recipe.iter_chunks(spec, parent.adapter, proposals))
            for each in candidates
            if each.recipe
        }
        target = predict(encode(start)) + 1
        return {parent.digest: 1.0} | {key: abs(predict(data) - target) for key, data in models.items()}

    _, honest, attacker = score_proposals(
        FILES[0], spec, parent, entries, NODES[0], evaluate
    ).scores_micronats
    assert attacker < -250_000 < 0 < honest


def test_the_only_network_with_a_label_cannot_raise_it_by_shifting_all_logits() -> None:
    def encode(*logits: float) -> bytes:
        return MANIFEST.encode({**PARENT.adapter, "layer.b": np.array(logits, np.float16)})

    def compute_loss(data: bytes) -> float:
        logits = MANIFEST.decode(data)["layer.b"].astype(float)
        return float(np.logaddexp.reduce(logits) - logits[0])

    spec = SPEC.model_copy(update={"aggregation": WeightedMean(rule="weighted_mean")})
    parent = read_parent(SPEC, sha256_digest(initial := encode(0, 0, 0, 0)), initial)
    files = [encode(1, -1, -1, 0), encode(1, -1, -1, 0.25), encode(9, 7, 7, 8.25)]
    entries = [entry(NODES[at], sha256_digest(data), data) for at, data in enumerate(files)]
    proposals = {key: MANIFEST.decode(data) for key, data in STORED.items()}

    def evaluate(candidates: Sequence[Candidate]) -> dict[str, float]:
        return {parent.digest: compute_loss(initial)} | {
            each.digest: compute_loss(b"".join(each.recipe.iter_chunks(spec, parent.adapter, proposals)))
            for each in candidates
            if each.recipe
        }

    vote = score_proposals(FILES[0], spec, parent, entries, NODES[0], evaluate)
    _, honest, attacker = vote.scores_micronats
    assert attacker < -1_000_000 < 0 < honest


def test_own_proposal_is_not_scored() -> None:
    voter = FakeVoter(node=NODES[0])
    assert voter.scores(at_levels(0.4, 0.5))[0] == 0
    assert voter.jobs == [["step-1", "all"]]


def test_unusable_proposals_get_sentinels() -> None:
    broken = b"these bytes have a digest, and they are no adapter"
    unusable = [
        entry(NODES[1], sha256_digest(broken), broken),
        entry(NODES[2], "0x" + "77" * 32, make_adapter(3)),
        entry(NODES[3], "0x" + "78" * 32, None),
    ]
    sentinels = (BROKEN_SCORE, UNAVAILABLE_SCORE, UNAVAILABLE_SCORE)
    assert FakeVoter().scores(unusable) == sentinels
    assert FakeVoter().scores(at_levels(0.5) + unusable) == FakeVoter().scores(at_levels(0.5)) + sentinels


def test_a_loss_never_makes_a_proposal_broken() -> None:
    def brittle(data: bytes) -> float:
        return math.nan if adapter_level(data) < -0.1 else loss_nats(data)

    assert FakeVoter(brittle).scores(at_levels(0.1, -9)) == (*FakeVoter().scores(at_levels(0.1)), -8_000_000)


def test_file_above_the_magnitude_limit_is_broken_without_evaluation() -> None:
    voter = FakeVoter(lambda _: math.nan)
    assert voter.scores(at_levels(0.5, 1e9)) == (UNAVAILABLE_SCORE, BROKEN_SCORE)
    assert voter.jobs == [["step-0", "all"]]


def test_a_large_parent_does_not_make_its_honest_children_broken() -> None:
    (large,), children = at_levels(65_000), at_levels(66_000, 67_000)
    parent = read_parent(SPEC, large.digest, STORED[large.digest])

    def evaluate(candidates: Sequence[Candidate]) -> dict[str, float]:
        return {each.digest: 1.0 for each in (parent, *candidates)}

    assert score_proposals(FILES[0], SPEC, parent, children, "", evaluate).scores_micronats == (0, 0)


def test_voter_that_cannot_evaluate_the_parent_marks_nothing_broken() -> None:
    assert FakeVoter(lambda _: math.nan).scores(at_levels(0.5, 2)) == (UNAVAILABLE_SCORE,) * 2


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
