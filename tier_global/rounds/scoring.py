"""What a voter's scores are made of: candidate aggregates, losses, and figures in micronats.

A score says what a proposal adds: the loss of the aggregate without it less the loss of the aggregate of
all, in nats per target token. Losses belong to adapters, so they are kept by the digest of the adapter
that was evaluated.

An ordinary vote is one inner job. A poison that ruins the aggregate is in both terms of every other score,
and the difference of two ruined models has any sign. So it is set aside, and the rest is compared again.
A hospital takes the parent and 16 adapters in a job; more are split into several jobs.

Reveals are public, so BROKEN is decided from a proposal's file alone. If it depended on a loss, a proposer
could build an adapter that overflows on one word and read on chain which network has such a patient.
"""

import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction

import numpy as np

from contracts.adapter.manifest import Manifest, Tensors
from contracts.aggregation import Contribution, iter_aggregate
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.rounds import ProposalResponse
from contracts.errors import InvalidAdapterError
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.settlement import aggregation_weights
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.parent import Parent, next_tensors
from tier_global.errors import InnerJobError
from tier_global.rounds.files import RoundFileMissingError, RoundFiles

MICRONATS_PER_NAT = 1_000_000
MAX_MAGNITUDE_RATIO = 2.0**16
"""A proposal is BROKEN if it holds a value above this many times max(1, the parent's largest magnitude).

Relative, so that an accepted adapter just below the bound cannot push the next honest ones over it."""
NAN_PENALTY_NATS = SCORE_LIMIT_MICRONATS / MICRONATS_PER_NAT
DEGRADATION_THRESHOLD_NATS = 0.5
"""A model whose loss is so much above the parent's is ruined: far more than the noise of a round."""

PARENT = "parent"
"""The parent's name in an evaluation."""

LossByDigest = Mapping[str, float]
"""Adapter digest → mean loss in nats per target token; NaN where the model gave none."""

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class ProposalEntry:
    """One proposal as a voter sees it: its tensors, or the sentinel that says why there are none."""

    node: str
    digest: str
    contribution: Contribution | None
    sentinel_micronats: int | None


@dataclass(frozen=True)
class Candidate:
    """A file of the round whose adapter to evaluate, and its name in the evaluation."""

    name: str
    digest: str


@dataclass(frozen=True)
class Vote:
    """One score per entry, and every loss that was measured for them."""

    scores_micronats: tuple[int, ...]
    losses_nats: LossByDigest


Evaluate = Callable[[Sequence[Candidate]], LossByDigest]
"""One inner job: the losses of these candidates and of the parent. Raises InnerJobError."""
_Indices = frozenset[int]
"""Some proposals, by their places among the entries."""


def load_proposal_entry(files: RoundFiles, manifest: Manifest, node: str, digest: str) -> ProposalEntry:
    """Check a proposal's file: usable, UNAVAILABLE (no such bytes) or BROKEN (against the manifest).

    Raises:
        HubError: the hub does not say now whether it has the file.
    """
    try:
        tensors = files.adapter(manifest, digest)
    except RoundFileMissingError as missing:
        log.warning("the adapter of %s: %s", node, missing)
        return ProposalEntry(node, digest, None, UNAVAILABLE_SCORE)
    except InvalidAdapterError:
        return ProposalEntry(node, digest, None, BROKEN_SCORE)
    return ProposalEntry(node, digest, Contribution(node=node, digest=digest, tensors=tensors), None)


def write_next_parent(
    files: RoundFiles, spec: TaskSpec, parent_digest: str, accepted: Sequence[ProposalView | ProposalResponse]
) -> str:
    """Make the next parent's file of the accepted proposals, with the weights of their effects; its digest.

    Raises:
        InvalidAdapterError: one of them breaks the manifest, or the aggregate is not finite.
        HubError: a file is not to be had.
    """
    weights = aggregation_weights([each.effect_micronats or 0 for each in accepted], spec.aggregation)
    contributions = [
        Contribution(
            each.node, each.adapter_digest, files.adapter(spec.manifest, each.adapter_digest), weight
        )
        for each, weight in zip(accepted, weights, strict=True)
    ]
    return files.write_adapter(
        spec.parent_manifest, next_tensors(spec, files.parent(spec, parent_digest), contributions)
    )


def score_proposals(
    files: RoundFiles,
    spec: TaskSpec,
    parent: Parent,
    entries: Sequence[ProposalEntry],
    voter: str,
    evaluate: Evaluate,
) -> Vote:
    """Score ``entries`` in as few inner jobs as will do; the voter's own gets 0.

    Raises:
        InnerJobError: the aggregate of all, or one that leaves a proposal out, was not measured.
    """
    limit = MAX_MAGNITUDE_RATIO * max(1.0, _max_magnitude(parent.adapter))
    readable = {index: entry.contribution for index, entry in enumerate(entries) if entry.contribution}
    usable = {index: each for index, each in readable.items() if _max_magnitude(each.tensors) <= limit}
    comparison = _Comparison(files, spec, parent, usable, voter, evaluate)
    measured = comparison.scores() | dict.fromkeys(readable.keys() - usable.keys(), BROKEN_SCORE)
    return Vote(
        tuple(
            0 if entry.node == voter else entry.sentinel_micronats or measured[index]
            for index, entry in enumerate(entries)
        ),
        comparison.losses_nats,
    )


class _Comparison:
    """Aggregates of the usable proposals and their losses; none is made or evaluated twice."""

    def __init__(
        self,
        files: RoundFiles,
        spec: TaskSpec,
        parent: Parent,
        usable: Mapping[int, Contribution],
        voter: str,
        evaluate: Evaluate,
    ) -> None:
        self._files = files
        self._spec = spec
        self._parent = parent
        self._usable = usable
        self._all = frozenset(usable)
        self._scored = frozenset(index for index in usable if usable[index].node != voter)
        self._evaluate = evaluate
        self._digests: dict[_Indices, str | None] = {frozenset(): parent.digest}
        """None for an aggregate that is not finite."""
        self.losses_nats: dict[str, float] = {}

    def scores(self) -> dict[int, int]:
        """A score by place, at least for each proposal of another node."""
        self._evaluate_subsets(self._all)
        if not math.isfinite(self.losses_nats[self._parent.digest]):
            # This voter measures nothing, for want of records say: no proposal is to blame.
            return dict.fromkeys(self._all, UNAVAILABLE_SCORE)
        found = self._marginal_scores(self._all)
        try:
            poisoned = self._find_poisoned()
            found |= poisoned
            rest = self._all.difference(poisoned)
            self._evaluate_subsets(rest)
            found |= self._marginal_scores(rest)
        except InnerJobError as error:
            # Silence is a fault, and a poison must not be able to cause it by costing time.
            log.warning("the vote keeps the scores that it has; a further job failed: %s", error.detail)
        return found

    def _find_poisoned(self) -> dict[int, int]:
        """What ruins the aggregate of all, with its score."""
        if not self._is_degraded(self._loss(self._all)):
            return {}
        cures = [
            index for index in sorted(self._scored) if not self._is_degraded(self._loss(self._all - {index}))
        ]
        if cures:
            worst = min(cures, key=lambda index: self._loss(self._all - {index}))
            return {worst: self._marginal_scores(self._all)[worst]}
        # Several shield each other: without any one, the others still ruin it.
        self._evaluate_subsets(self._all, alone=self._all)
        alone = {
            index: improvement_micronats(self.losses_nats[self._parent.digest], self.losses_nats[each.digest])
            for index, each in self._usable.items()
            if self._is_degraded(self.losses_nats[each.digest])
        }
        # By itself an honest specialist's adapter can look harmful too, but far less so.
        return {index: score for index, score in alone.items() if 2 * score <= min(alone.values())}

    def _marginal_scores(self, indices: _Indices) -> dict[int, int]:
        return {
            index: improvement_micronats(self._loss(indices - {index}), self._loss(indices))
            for index in indices & self._scored
        }

    def _is_degraded(self, loss_nats: float) -> bool:
        return (
            not math.isfinite(loss_nats)
            or loss_nats > self.losses_nats[self._parent.digest] + DEGRADATION_THRESHOLD_NATS
        )

    def _loss(self, indices: _Indices) -> float:
        digest = self._digests[indices]
        return math.nan if digest is None else self.losses_nats[digest]

    def _evaluate_subsets(self, indices: _Indices, alone: Iterable[int] = ()) -> None:
        """Evaluate what is new of: the aggregate of ``indices``, that without each, and some by themselves."""
        wanted = {"all": indices} | {
            f"without-{index}": indices - {index} for index in sorted(indices & self._scored)
        }
        candidates = {self._parent.digest: Candidate(PARENT, self._parent.digest)}
        for name, subset in wanted.items():
            if subset in self._digests:
                continue
            try:
                digest = self._write_aggregate(subset)
            except InvalidAdapterError:
                self._digests[subset] = None
            else:
                self._digests[subset] = candidates.setdefault(digest, Candidate(name, digest)).digest
        for index in sorted(alone):
            digest = self._usable[index].digest
            candidates.setdefault(digest, Candidate(f"alone-{index}", digest))
        self._run_jobs([each for each in candidates.values() if each.digest not in self.losses_nats])

    def _write_aggregate(self, indices: _Indices) -> str:
        """An aggregate's file, by the task's rule alone: an outer optimiser adds the same to each."""
        contributions = [self._usable[index] for index in sorted(indices)]
        tensors = iter_aggregate(self._spec.aggregation, contributions, parent=self._parent.adapter)
        return self._files.write_adapter(self._spec.manifest, tensors)

    def _run_jobs(self, candidates: Sequence[Candidate]) -> None:
        """Evaluate in this order. The parent is in every job; where it is named, it comes first."""
        while candidates:
            size = MAX_CONTRIBUTIONS + (candidates[0].name == PARENT)
            losses_nats = self._evaluate(candidates[:size])
            can_evaluate = math.isfinite(losses_nats[self._parent.digest])
            if self.losses_nats and not can_evaluate:
                raise InnerJobError("the parent has no finite loss any more")
            self.losses_nats.update(losses_nats)
            candidates = candidates[size:] if can_evaluate else ()


def _max_magnitude(tensors: Tensors) -> float:
    return max(float(np.abs(tensor).max(initial=0.0)) for tensor in tensors.values())


def improvement_micronats(before_nats: float, after_nats: float) -> int:
    """``before − after``: positive is better; clipped to ±8 nats, rounded half-even to micronats.

    A loss that is not finite counts as 8 nats worse than the other; two of them are equal.
    """
    match math.isfinite(before_nats), math.isfinite(after_nats):
        case True, True:
            improvement_nats = before_nats - after_nats
        case True, False:
            improvement_nats = -NAN_PENALTY_NATS
        case False, True:
            improvement_nats = NAN_PENALTY_NATS
        case _:
            improvement_nats = 0.0
    clipped_nats = max(-NAN_PENALTY_NATS, min(NAN_PENALTY_NATS, improvement_nats))
    # A Fraction is the double's exact value: scaling adds no rounding of its own. round() is half-even.
    return round(Fraction(clipped_nats) * MICRONATS_PER_NAT)
