"""How a voter scores a round's proposals: leave-one-out evaluation of the aggregate.

A proposal's score is the loss of the aggregate without it minus the loss of the aggregate of all proposals,
in micronats per target token. The node only describes these aggregates; its hospitals compute them.

A normal vote needs one inner job. A poisoned proposal that degrades the aggregate appears in both terms of
every other score, and the difference between two degraded models is arbitrary. It is therefore excluded, and
the remaining proposals are compared again. One job evaluates the parent and up to 16 adapters; more adapters
are split across jobs.

Reveals are public, so BROKEN is decided from a proposal's file alone. If it depended on a loss, a proposer
could build an adapter that overflows on one word and learn from the chain which network has such a patient.
"""

import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.aggregation import Contribution
from contracts.aggregation.spec import MAX_CONTRIBUTIONS, NoOuterOptimiser
from contracts.api.rounds import ProposalResponse
from contracts.errors import InvalidAdapterError
from contracts.job import PARENT
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.parent import Parent, next_parent_slices
from contracts.task.recipe import Recipe
from tier_global.errors import InnerJobError
from tier_global.rounds.files import RoundFileMissingError, RoundFiles

MICRONATS_PER_NAT = 1_000_000
MAX_MAGNITUDE_RATIO = 2.0**16
"""A proposal is BROKEN if a value exceeds this multiple of max(1, the parent's largest magnitude).

The limit is relative so that an accepted adapter just below it cannot push later honest ones over it.
"""
NAN_PENALTY_NATS = SCORE_LIMIT_MICRONATS / MICRONATS_PER_NAT
DEGRADATION_THRESHOLD_NATS = 0.5
"""A model is degraded if its loss exceeds the parent's by this much, far above a round's noise."""


LossByDigest = Mapping[str, float]
"""Mean loss in nats per target token by ``Candidate.digest``; NaN if the evaluation gave none."""

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class ProposalEntry:
    """A proposal as a voter loaded it: its tensors, or a sentinel score if they are unusable."""

    node: str
    digest: str
    contribution: Contribution | None
    sentinel_micronats: int | None


@dataclass(frozen=True)
class Candidate:
    """An adapter to evaluate.

    Attributes:
        name: Its name in the inner job.
        digest: The digest of its file or, if it has a recipe, the recipe's key.
        recipe: How the hospitals compute it from the proposals. None if they receive its file.
    """

    name: str
    digest: str
    recipe: Recipe | None = None


@dataclass(frozen=True)
class Vote:
    """One score per proposal, and all losses that were evaluated to compute the scores."""

    scores_micronats: tuple[int, ...]
    losses_nats: LossByDigest


Evaluate = Callable[[Sequence[Candidate]], LossByDigest]
"""Runs one inner job and returns the losses of the candidates and the parent; may raise InnerJobError."""
_Indices = frozenset[int]
"""A subset of the proposals, by their indices."""


def load_proposal_entry(
    files: RoundFiles, spec: TaskSpec, parent: Parent, node: str, digest: str
) -> ProposalEntry:
    """Download a proposal's adapter for scoring; a missing or invalid one gets a marker score instead.

    Args:
        files: The round's files.
        spec: The task spec, which gives the format of proposals.
        parent: The round's parent.
        node: The proposer's address.
        digest: The proposal file's digest on chain.

    Returns:
        An entry with tensors; or with ``UNAVAILABLE_SCORE`` if the hub lacks the file, or ``BROKEN_SCORE`` if
        the file is malformed.

    Raises:
        HubError: The download failed, so it is unknown whether the hub has the file.
    """
    try:
        tensors = files.proposal(spec, parent, digest)
    except RoundFileMissingError as missing:
        log.warning("the adapter of %s is unavailable: %s", node, missing)
        return ProposalEntry(node, digest, None, UNAVAILABLE_SCORE)
    except InvalidAdapterError:
        return ProposalEntry(node, digest, None, BROKEN_SCORE)
    return ProposalEntry(node, digest, Contribution(node=node, digest=digest, tensors=tensors), None)


def write_next_parent(
    files: RoundFiles, spec: TaskSpec, parent_digest: str, accepted: Sequence[ProposalView | ProposalResponse]
) -> str:
    """Aggregate the accepted proposals, write the next round's parent adapter, and return its digest.

    Downloads missing adapters, and applies the task's outer optimizer, if any. Uploads nothing.

    Args:
        files: The round's files, to which the result is written.
        spec: The task spec, which gives the aggregation rule and the outer optimizer.
        parent_digest: The digest of this round's parent.
        accepted: The accepted proposals. The rule may weight them by the sizes that their files state.

    Raises:
        InvalidAdapterError: A proposal's tensors do not fit the task, or the aggregate is not finite.
        HubError: A file cannot be downloaded.
    """
    parent = files.parent(spec, parent_digest)
    contributions = [
        replace(each, tensors=files.proposal(spec, parent, each.digest))
        for each in _weigh(files, spec, accepted)
    ]
    return files.write_adapter(spec.parent_manifest, next_parent_slices(spec, parent, contributions))


def describe_next_parent(
    files: RoundFiles, spec: TaskSpec, parent_digest: str, accepted: Sequence[ProposalView], digest: str
) -> Candidate:
    """Return the next round's parent as a candidate to evaluate, which the vote has often evaluated already.

    Args:
        files: The round's files.
        spec: The task spec, which gives the aggregation rule and the outer optimizer.
        parent_digest: The digest of this round's parent.
        accepted: The accepted proposals.
        digest: The result of ``write_next_parent``.
    """
    # Hospitals do not have the outer optimizer's momentum, so they need the file.
    if not isinstance(spec.outer_optimiser, NoOuterOptimiser):
        return Candidate("accepted", digest)
    recipe = Recipe.from_contributions(_weigh(files, spec, accepted))
    return Candidate("accepted", recipe.compute_key(parent_digest), recipe)


def _weigh(
    files: RoundFiles, spec: TaskSpec, accepted: Sequence[ProposalView | ProposalResponse]
) -> list[Contribution]:
    """Return the accepted proposals with their weights, but without tensors."""
    weights = files.weigh_proposals(spec, [each.adapter_digest for each in accepted])
    return [
        Contribution(each.node, each.adapter_digest, {}, weights[each.adapter_digest]) for each in accepted
    ]


def score_proposals(
    parent: Parent,
    entries: Sequence[ProposalEntry],
    voter: str,
    evaluate: Evaluate,
) -> Vote:
    """Score each proposal by how much the voter's loss rises if the aggregate omits it, in micronats.

    Proposals that badly degrade the aggregate are excluded, and the others are scored again without them.
    Invalid adapters and those with huge values get ``BROKEN_SCORE``. Missing ones get ``UNAVAILABLE_SCORE``,
    as do the usable ones if the parent has no finite loss.

    Args:
        parent: The round's parent.
        entries: The proposals, in their on-chain order.
        voter: The voter's address. Its own proposal scores 0.
        evaluate: Runs one evaluation job.

    Returns:
        One score per entry, and every loss that was evaluated.

    Raises:
        InnerJobError: The full aggregate or a leave-one-out aggregate could not be evaluated.
    """
    limit = MAX_MAGNITUDE_RATIO * max(1.0, _max_magnitude(parent.adapter))
    readable = {index: entry.contribution for index, entry in enumerate(entries) if entry.contribution}
    usable = {index: each for index, each in readable.items() if _max_magnitude(each.tensors) <= limit}
    comparison = _Comparison(parent, usable, voter, evaluate)
    scores_by_index = comparison.scores() | dict.fromkeys(readable.keys() - usable.keys(), BROKEN_SCORE)
    return Vote(
        tuple(
            0 if entry.node == voter else entry.sentinel_micronats or scores_by_index[index]
            for index, entry in enumerate(entries)
        ),
        comparison.losses_nats,
    )


class _Comparison:
    """Aggregates of subsets of the usable proposals, each evaluated at most once."""

    def __init__(
        self,
        parent: Parent,
        usable: Mapping[int, Contribution],
        voter: str,
        evaluate: Evaluate,
    ) -> None:
        self._parent = parent
        self._usable = usable
        self._all = frozenset(usable)
        self._scored = frozenset(index for index in usable if usable[index].node != voter)
        self._evaluate = evaluate
        self.losses_nats: dict[str, float] = {}

    def scores(self) -> dict[int, int]:
        """Return scores by index, at least for every proposal of another node."""
        self._evaluate_subsets(self._all)
        if not math.isfinite(self.losses_nats[self._parent.digest]):
            # This voter cannot evaluate at all, for lack of records for example. No proposal is to blame.
            return dict.fromkeys(self._all, UNAVAILABLE_SCORE)
        found = self._marginal_scores(self._all)
        try:
            poisoned = self._find_poisoned()
            found |= poisoned
            rest = self._all.difference(poisoned)
            self._evaluate_subsets(rest)
            found |= self._marginal_scores(rest)
        except InnerJobError as error:
            # Not voting is a fault, and a poisoned proposal must not be able to cause one by costing time.
            log.warning("a follow-up evaluation failed; voting with the scores so far: %s", error.detail)
        return found

    def _find_poisoned(self) -> dict[int, int]:
        """Return the scores, by index, of the proposals that degrade the full aggregate."""
        if not self._is_degraded(self._loss(self._all)):
            return {}
        cures = [
            index for index in sorted(self._scored) if not self._is_degraded(self._loss(self._all - {index}))
        ]
        if cures:
            worst = min(cures, key=lambda index: self._loss(self._all - {index}))
            return {worst: self._marginal_scores(self._all)[worst]}
        # Several poisoned proposals mask each other: removing any single one does not help.
        singles = {
            index: self._build_candidate(f"alone-{index}", Recipe(proposals=(each.digest,)))
            for index, each in self._usable.items()
        }
        self._evaluate_subsets(self._all, singles.values())
        alone = {
            index: improvement_micronats(self.losses_nats[self._parent.digest], self.losses_nats[each.digest])
            for index, each in singles.items()
            if self._is_degraded(self.losses_nats[each.digest])
        }
        # An honest but specialised adapter can also look harmful in isolation, but far less so.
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
        return self.losses_nats[self._describe_subset(indices).digest]

    def _evaluate_subsets(self, indices: _Indices, extra: Iterable[Candidate] = ()) -> None:
        """Evaluate the aggregate of ``indices``, its leave-one-out variants, and each of ``extra``."""
        wanted = {"all": indices} | {
            f"without-{index}": indices - {index} for index in sorted(indices & self._scored)
        }
        candidates = {self._parent.digest: Candidate(PARENT, self._parent.digest)}
        for each in (*(self._describe_subset(subset, name) for name, subset in wanted.items()), *extra):
            candidates.setdefault(each.digest, each)
        self._run_jobs([each for each in candidates.values() if each.digest not in self.losses_nats])

    def _describe_subset(self, indices: _Indices, name: str = "") -> Candidate:
        """Describe a subset's aggregate, without the outer optimizer, which would add the same to each."""
        if not indices:
            return Candidate(PARENT, self._parent.digest)
        return self._build_candidate(
            name, Recipe.from_contributions([self._usable[each] for each in indices])
        )

    def _build_candidate(self, name: str, recipe: Recipe) -> Candidate:
        return Candidate(name, recipe.compute_key(self._parent.digest), recipe)

    def _run_jobs(self, candidates: Sequence[Candidate]) -> None:
        """Evaluate the candidates in order. Every job includes the parent, which must be first if listed."""
        while candidates:
            size = MAX_CONTRIBUTIONS + (candidates[0].name == PARENT)
            losses_nats = self._evaluate(candidates[:size])
            can_evaluate = math.isfinite(losses_nats[self._parent.digest])
            if self.losses_nats and not can_evaluate:
                raise InnerJobError("the parent's loss is no longer finite")
            if self.losses_nats:
                # With differential privacy, all losses of a job share the noise of its parent's loss.
                offset = self.losses_nats[self._parent.digest] - losses_nats[self._parent.digest]
                losses_nats = {digest: loss + offset for digest, loss in losses_nats.items()}
            self.losses_nats.update(losses_nats)
            candidates = candidates[size:] if can_evaluate else ()


def _max_magnitude(tensors: Tensors) -> float:
    return max(float(np.abs(values).max(initial=0.0)) for _, values in iter_named_slices(tensors))


def improvement_micronats(before_nats: float, after_nats: float) -> int:
    """Return ``before - after`` in micronats, clipped to ±8 nats and rounded half to even.

    Positive means better. A non-finite loss counts as 8 nats worse than a finite one, and two non-finite
    losses are equal.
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
    # A Fraction holds the float exactly, so scaling adds no rounding error. round() is half to even.
    return round(Fraction(clipped_nats) * MICRONATS_PER_NAT)
