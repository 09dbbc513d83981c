"""A voter's rule: one score for each proposal, one limit on an update's length, one check of the aggregate.

A proposal's score is ``loss(parent) - loss(parent + score_step * update)`` in micronats. The node only
describes these adapters; its hospitals compute and evaluate them in one inner job.
``docs/explanation/votes.md`` states the rule.

Reveals are public, so BROKEN is decided from a proposal's file alone. If it depended on a loss, a proposer
could build an adapter that overflows on one word and learn from the chain which network has such a patient.
"""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from statistics import median_high

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.aggregation import Contribution
from contracts.aggregation.contribution import compute_gram_matrix
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.rounds import ProposalResponse
from contracts.errors import InvalidAdapterError
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.label_shares import without_shares
from contracts.task.parent import Parent, next_parent_slices
from contracts.task.recipe import Recipe
from tier_global.rounds.files import RoundFileMissingError, RoundFiles

MICRONATS_PER_NAT = 1_000_000
MAX_MAGNITUDE_RATIO = 2.0**16
"""A proposal is BROKEN if a value exceeds this multiple of max(1, the parent's largest magnitude).

The limit is relative so that an accepted adapter just below it cannot push later honest ones over it.
"""
MAX_LENGTH_RATIO = 4
"""An update that is longer than this multiple of the round's median gets the lowest score.

Weights can predict well and still ruin a mean, but only if they are far from the others. An honest hospital
with 22 times the records of the others reached 2.9.
"""
NAN_PENALTY_NATS = SCORE_LIMIT_MICRONATS / MICRONATS_PER_NAT

LossByDigest = Mapping[str, float]
"""Mean loss in nats per target token by ``Candidate.digest``; NaN if the evaluation gave none.

With noisy votes, the parent has 0, and a candidate minus its score.
"""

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
    """One score per proposal, and the losses of the vote's job, which the attestation may reuse."""

    scores_micronats: tuple[int, ...]
    losses_nats: LossByDigest


EvaluateCandidates = Callable[[Sequence[Candidate]], LossByDigest]
"""Runs one inner job and returns the losses of the candidates and the parent; may raise InnerJobError."""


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

    Downloads missing adapters. Uploads nothing.

    Args:
        files: The round's files, to which the result is written.
        spec: The task spec, which gives the aggregation rule.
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
    return files.write_adapter(spec.manifest, next_parent_slices(spec, parent, contributions))


def describe_next_parent(
    files: RoundFiles, spec: TaskSpec, parent_digest: str, accepted: Sequence[ProposalView]
) -> Candidate:
    """Return the next round's parent as a candidate to evaluate, which the vote has often evaluated already.

    Args:
        files: The round's files.
        spec: The task spec, which gives the aggregation rule.
        parent_digest: The digest of this round's parent.
        accepted: The accepted proposals.
    """
    recipe = Recipe.from_contributions(_weigh(files, spec, accepted))
    return Candidate("accepted", recipe.compute_key(parent_digest), recipe)


def _weigh(
    files: RoundFiles, spec: TaskSpec, accepted: Sequence[ProposalView | ProposalResponse]
) -> list[Contribution]:
    """Return the accepted proposals with their weights, but without tensors."""
    weights = files.weigh_proposals(spec, [each.adapter_digest for each in accepted])
    return [
        Contribution(each.node, each.adapter_digest, {}, *weights[each.adapter_digest]) for each in accepted
    ]


def score_proposals(
    files: RoundFiles,
    spec: TaskSpec,
    parent: Parent,
    entries: Sequence[ProposalEntry],
    voter: str,
    evaluate: EvaluateCandidates,
) -> Vote:
    """Score each proposal by how much a step towards it lowers the voter's loss, in micronats.

    Invalid adapters and those with huge values get ``BROKEN_SCORE``. Missing ones get ``UNAVAILABLE_SCORE``,
    as do the usable ones if the parent has no finite loss. In a task without scores, the usable ones get 0.

    Args:
        files: The round's files.
        spec: The task spec.
        parent: The round's parent.
        entries: The proposals, in their on-chain order.
        voter: The voter's address. Its own proposal scores 0.
        evaluate: Runs one evaluation job.

    Returns:
        One score per entry, and the job's losses.

    Raises:
        InnerJobError: The evaluation failed.
    """
    limit = MAX_MAGNITUDE_RATIO * max(1.0, _max_magnitude(parent.adapter))
    readable = {at: entry.contribution for at, entry in enumerate(entries) if entry.contribution}
    valid = {at: each for at, each in readable.items() if _max_magnitude(each.tensors) <= limit}
    usable = _drop_long_updates(spec, parent, valid)
    steps = {
        at: _build_candidate(f"step-{at}", Recipe(proposals=(each.digest,)), parent)
        for at, each in usable.items()
        if each.node != voter
    }
    candidates = list({each.digest: each for each in steps.values()}.values())
    if usable and spec.has_exact_votes and len(candidates) < MAX_CONTRIBUTIONS:
        # It enters no score. If all of them are accepted, it saves the attestation a job of its own.
        weights = files.weigh_proposals(spec, [each.digest for each in usable.values()])
        weighted = [replace(each, **weights[each.digest]._asdict()) for each in usable.values()]
        candidates.append(_build_candidate("all", Recipe.from_contributions(weighted), parent))
    # A noisy vote spends ε.
    losses_nats = evaluate(candidates) if spec.has_scores and (candidates or not spec.has_noisy_votes) else {}

    def score(at: int, entry: ProposalEntry) -> int:
        if entry.node == voter:
            return 0
        if at not in valid:
            return entry.sentinel_micronats or BROKEN_SCORE
        if at not in usable:
            return -SCORE_LIMIT_MICRONATS
        if not spec.has_scores:
            return 0
        if not math.isfinite(losses_nats[parent.digest]):
            # This voter cannot evaluate at all, for lack of records for example. No proposal is to blame.
            return UNAVAILABLE_SCORE
        return improvement_micronats(losses_nats[parent.digest], losses_nats[steps[at].digest])

    return Vote(tuple(score(at, entry) for at, entry in enumerate(entries)), losses_nats)


def score_aggregate(
    spec: TaskSpec,
    parent: Parent,
    aggregate: Candidate,
    losses_nats: LossByDigest,
    tolerance_micronats: int,
    round_number: int,
) -> int:
    """Return the score to attest: by how much the aggregate lowers the voter's loss, in micronats.

    Until the learning rate begins to fall, a rise within the tolerance scores 0. The loss fluctuates then,
    and a rejection would discard training that later rounds build on. Noisy votes only measure the aggregate.
    """
    if not spec.has_scores or spec.has_noisy_votes:
        return 0
    score = improvement_micronats(losses_nats[parent.digest], losses_nats[aggregate.digest])
    is_tolerated = -tolerance_micronats <= score < 0 and spec.training.schedule.starts_at_peak(round_number)
    return 0 if is_tolerated else score


def _drop_long_updates(
    spec: TaskSpec, parent: Parent, proposals: Mapping[int, Contribution]
) -> dict[int, Contribution]:
    adapters = {at: without_shares(spec, parent.adapter, each.tensors) for at, each in proposals.items()}
    # Rounding can make the square of a tiny update negative.
    lengths = {
        at: math.sqrt(max(0, compute_gram_matrix(spec.aggregation, [each], parent.adapter)[0, 0]))
        for at, each in adapters.items()
    }
    # Of two middle lengths the higher, so that idle networks cannot shut out the others unless they are most.
    limit = MAX_LENGTH_RATIO * median_high(lengths.values() or [0])
    return {at: each for at, each in proposals.items() if lengths[at] <= limit}


def _build_candidate(name: str, recipe: Recipe, parent: Parent) -> Candidate:
    return Candidate(name, recipe.compute_key(parent.digest), recipe)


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
