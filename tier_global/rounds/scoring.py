"""Scores a round's proposals for a voter: each one by itself, against the parent.

A proposal's score is ``loss(parent) - loss(parent + score_step * update)`` in micronats. It depends on no
rival proposal, on no weight and not on the number of networks. The node only describes these adapters; its
hospitals compute and evaluate them, normally in one inner job.

A good model can still ruin a mean, so some proposals get further probes, and the lowest gain counts. While a
new model's last layer is zero, a step in that layer alone exposes an update that reverses two layers. A long
update is also mixed with the voter's own, which exposes rescaled layers and noise behind a layer of zeros.
Values that the voter does not train may reach the aggregate undiluted, so the harm of those is subtracted.
Late rounds' updates are short, so a classifier's harm is scaled up to what the tolerance is meant for.

Reveals are public, so BROKEN is decided from a proposal's file alone. If it depended on a loss, a proposer
could build an adapter that overflows on one word and learn from the chain which network has such a patient.
"""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from itertools import chain

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.aggregation import Contribution
from contracts.aggregation.blocks import BLOCK, blocks
from contracts.aggregation.contribution import MAX_WEIGHT
from contracts.aggregation.inner_products import factor_gram_matrix
from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.rounds import ProposalResponse
from contracts.errors import InvalidAdapterError
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.views import ProposalView
from contracts.task import TaskSpec
from contracts.task.parent import Parent, next_parent_slices
from contracts.task.recipe import Recipe, find_untrained_head
from tier_global.rounds.files import RoundFileMissingError, RoundFiles

MICRONATS_PER_NAT = 1_000_000
MAX_MAGNITUDE_RATIO = 2.0**16
"""A proposal is BROKEN if a value exceeds this multiple of max(1, the parent's largest magnitude).

The limit is relative so that an accepted adapter just below it cannot push later honest ones over it.
"""
_OWN_STEP, _MIXED_STEP = 0.5, 0.25
_LONG_UPDATE_RATIO = 2
"""An update is long if its norm exceeds this multiple of the norm of the voter's own."""
_MIN_IMPUTED_RATIO = 0.01
"""Of the norm of the voter's own update. In a large model, rounding always leaves a few values unchanged."""
_LATE_LR_RATIO = 1 / 3
"""Below this share of the peak learning rate, harm is scaled up in proportion."""
_MAX_CHANCE_MICRONATS = 100_000
"""One nat over ten records. A better model rarely loses by more than one nat in total."""
NAN_PENALTY_NATS = SCORE_LIMIT_MICRONATS / MICRONATS_PER_NAT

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
    """One score per proposal, and the losses of the vote's last job, which the attestation may reuse."""

    scores_micronats: tuple[int, ...]
    losses_nats: LossByDigest


@dataclass(frozen=True)
class _Probe:
    """An adapter that contains a proposal, and the one without it: by default, the parent."""

    after: Candidate
    before: Candidate | None = None
    scale: float = 1
    """Converts the gain to the kind's step, for which the tolerance is meant."""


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
        Contribution(each.node, each.adapter_digest, {}, weights[each.adapter_digest]) for each in accepted
    ]


def score_proposals(
    files: RoundFiles,
    spec: TaskSpec,
    parent: Parent,
    entries: Sequence[ProposalEntry],
    voter: str,
    evaluate: EvaluateCandidates,
    round_number: int,
) -> Vote:
    """Score each proposal by how much a step towards it lowers the voter's loss, in micronats.

    Invalid adapters and those with huge values get ``BROKEN_SCORE``. Missing ones get ``UNAVAILABLE_SCORE``,
    as do the usable ones if the parent has no finite loss.

    Args:
        files: The round's files.
        spec: The task spec.
        parent: The round's parent.
        entries: The proposals, in their on-chain order.
        voter: The voter's address. Its own proposal scores 0.
        evaluate: Runs one evaluation job.
        round_number: The round's position in the learning rate schedule, from 1.

    Returns:
        One score per entry, and the last job's losses.

    Raises:
        InnerJobError: The evaluation failed.
    """
    limit = MAX_MAGNITUDE_RATIO * max(1.0, _max_magnitude(parent.adapter))
    readable = {index: entry.contribution for index, entry in enumerate(entries) if entry.contribution}
    usable = {index: each for index, each in readable.items() if _max_magnitude(each.tensors) <= limit}
    probes = _plan_probes(spec, parent, usable, voter)
    imputed = _plan_imputation_probes(spec, parent, usable, voter)
    needed = (
        each for probe in chain(*probes.values(), imputed.values()) for each in (probe.before, probe.after)
    )
    candidates = list({each.digest: each for each in needed if each}.values())
    has_room = not candidates or len(candidates) % MAX_CONTRIBUTIONS > 0
    if usable and has_room:
        # It enters no score. If all proposals are accepted, it saves the attestation a job of its own.
        weights = files.weigh_proposals(spec, [each.digest for each in usable.values()])
        weighted = [replace(each, weight=weights[each.digest]) for each in usable.values()]
        candidates.append(_build_candidate("all", Recipe.from_contributions(weighted), parent))
    jobs = [
        evaluate(candidates[start : start + MAX_CONTRIBUTIONS])
        for start in range(0, max(1, len(candidates)), MAX_CONTRIBUTIONS)
    ]
    # Other hospitals may reply to a second job, so a loss is compared only with the parent's of the same job.
    gains = {
        key: improvement_micronats(job[parent.digest], loss) for job in jobs for key, loss in job.items()
    }

    def compute_gain(probe: _Probe) -> float:
        return probe.scale * (gains[probe.after.digest] - gains[(probe.before or parent).digest])

    def score(index: int, entry: ProposalEntry) -> int:
        if entry.node == voter:
            return 0
        if index not in probes:
            return entry.sentinel_micronats or BROKEN_SCORE
        if not all(math.isfinite(job[parent.digest]) for job in jobs):
            # This voter cannot evaluate at all, for lack of records for example. No proposal is to blame.
            return UNAVAILABLE_SCORE
        lowest = min(map(compute_gain, probes[index]))
        if index in imputed:
            lowest += min(0, compute_gain(imputed[index]))
        if lowest < 0:
            lowest *= compute_harm_scale(spec, round_number)
        return max(round(lowest), -SCORE_LIMIT_MICRONATS)

    return Vote(tuple(score(index, entry) for index, entry in enumerate(entries)), jobs[-1])


def compute_harm_scale(spec: TaskSpec, round_number: int) -> float:
    """Return the factor for a round's negative scores: 1, and more once the learning rate has decayed."""
    schedule, is_classifier = spec.training.schedule, spec.data.labels and not spec.data.tags.generates_text
    # A task without labels has a narrow tolerance already. A language model's honest scores vary as much in
    # late rounds, and so does a private vote's noise.
    if schedule.rounds is None or not is_classifier or spec.has_noisy_losses:
        return 1
    return max(1, _LATE_LR_RATIO / schedule.compute_decay((round_number - 0.5) / schedule.rounds))


def score_aggregate(
    spec: TaskSpec,
    parent: Parent,
    aggregate: Candidate,
    losses_nats: LossByDigest,
    tolerance_micronats: int,
    round_number: int,
) -> int:
    """Return the score to attest: by how much the aggregate lowers the voter's loss, in micronats.

    On a dozen records, a good model can lose to an untrained one by chance, and on the same records it would
    in every round. While the parent is untrained, a small rise within the terms' tolerance scores 0.

    So does any rise within the tolerance where noise hides a round's gain, because every rejection would
    discard that gain: in a private task without a base model, and until the last round of a schedule that
    holds the learning rate.
    """
    score = improvement_micronats(losses_nats[parent.digest], losses_nats[aggregate.digest])
    schedule = spec.training.schedule
    is_rate_held = schedule.shape == "warmup_stable_decay" and round_number < (schedule.rounds or 0)
    is_noisy = is_rate_held or (spec.has_noisy_losses and spec.is_from_scratch)
    if is_noisy and -tolerance_micronats <= score < 0:
        return 0
    if score < 0 and not spec.has_noisy_losses and _is_untrained(spec, parent):
        return 0 if score >= -min(tolerance_micronats, _MAX_CHANCE_MICRONATS) else score
    return score


def _plan_probes(
    spec: TaskSpec, parent: Parent, usable: Mapping[int, Contribution], voter: str
) -> dict[int, list[_Probe]]:
    """Return the probes of the other networks' proposals, by index."""

    def build(name: str, *steps: tuple[Contribution, float], is_head_only: bool = False) -> Candidate:
        digests, sizes = tuple(each.digest for each, _ in steps), tuple(size for _, size in steps)
        return _build_candidate(
            name, Recipe(proposals=digests, steps=sizes, is_head_only=is_head_only), parent
        )

    step, others = spec.data.tags.score_step, {at: each for at, each in usable.items() if each.node != voter}
    probes = {at: [_Probe(build(f"step-{at}", (each, step)))] for at, each in others.items()}
    # In a private vote, the lower of two noisy gains would refuse honest proposals.
    if not spec.has_noisy_losses and _is_untrained(spec, parent):
        for at, each in others.items():
            probes[at].append(_Probe(build(f"head-{at}", (each, step), is_head_only=True)))
    # LoRA's factors hide nothing if only their products are averaged.
    if spec.aggregation.space == "updates":
        return probes
    own = next((each for each in usable.values() if each.node == voter), None)
    max_norm = _LONG_UPDATE_RATIO * _compute_norm(own, parent) if own else math.inf
    for at, each in others.items():
        if own and _compute_norm(each, parent) > max_norm:
            mixed = build(f"mix-{at}", (own, _OWN_STEP), (each, _MIXED_STEP))
            probes[at].append(_Probe(mixed, build("own", (own, _OWN_STEP)), step / _MIXED_STEP))
        elif not own and step != _MIXED_STEP and not spec.has_noisy_losses:
            probes[at].append(_Probe(build(f"mix-{at}", (each, _MIXED_STEP)), scale=step / _MIXED_STEP))
    # A second job would spend the votes that a private task's budget keeps for aborted rounds. So a long
    # update keeps only its mix, whose step exceeds its share of so large a mean. `own` is one more.
    if spec.has_noisy_losses and sum(map(len, probes.values())) + 1 > MAX_CONTRIBUTIONS:
        return {at: each[-1:] for at, each in probes.items()}
    return probes


def _plan_imputation_probes(
    spec: TaskSpec, parent: Parent, usable: Mapping[int, Contribution], voter: str
) -> dict[int, _Probe]:
    """Return, by index, the voter's own proposal with its unchanged values taken from another."""
    own = next((each for each in usable.values() if each.node == voter), None)
    if own is None or not spec.aggregation.imputes:
        return {}
    before = _build_candidate("unimputed", Recipe(proposals=(own.digest,), steps=(1,)), parent)
    min_norm, probes = _MIN_IMPUTED_RATIO * _compute_norm(own, parent), {}
    for at, each in usable.items():
        squared_norm = sum(
            np.square(np.subtract(new[ours == old], old[ours == old], dtype=np.float64)).sum()
            for old, ours, new in blocks([parent.adapter, own.tensors, each.tensors], BLOCK)
        )
        # A voter that changed nothing, for lack of a second label, would only score the proposal twice.
        if math.sqrt(squared_norm) > min_norm > 0:
            recipe = Recipe(proposals=(own.digest, each.digest), weights=(MAX_WEIGHT - 1, 1))
            probes[at] = _Probe(_build_candidate(f"imputed-{at}", recipe, parent), before)
    return probes


def _compute_norm(proposal: Contribution, parent: Parent) -> float:
    return math.sqrt(factor_gram_matrix([proposal.tensors], parent.adapter)[0, 0])


def _is_untrained(spec: TaskSpec, parent: Parent) -> bool:
    is_new = spec.adapter.method == "full" and parent.digest == spec.initial_adapter_digest
    return is_new and bool(find_untrained_head(parent.adapter))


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
