"""A site's evaluation of adapters for a vote, on its held-out records or on the task's probe records."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import fmean

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.api.rounds import VoterMetric
from contracts.digests import sha256_digest
from contracts.job import PARENT
from contracts.task.data import get_strata, predicts_risk
from contracts.task.label_shares import LABEL_SHARES, MIN_SHARE
from contracts.task.probes import Probes
from contracts.validation.risks import RiskTable
from contracts.validation.statistics import count_round_completions
from contracts.validation.voter_metric import build_voter_metric
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError, RecordReader
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.label_prior import compute_shares, move_shares
from tier_local.learning.training.scoring import MAX_LOSS_NATS, StratumSums, clip_losses
from tier_local.learning.training.task_model import LOG_ODDS, AnyExample, ProgressCallback
from tier_local.messages import FileReference, NoisyVoteReply
from tier_local.privacy.loss_changes import LossChanges
from tier_local.site.adapters import SiteAdapters
from tier_local.site.model import SiteModel
from tier_local.site.permit import Permit, TaskPermit
from tier_local.site.policy.budgets import round_down_count
from tier_local.site.records import SiteDataset
from tier_local.site.results import NoisyVote
from tier_local.site.validation import (
    ScoredRecord,
    measure_privately,
    score_examples,
    summarize_in_groups,
)
from tier_local.transfers import fetch_file


def sum_losses(
    permit: TaskPermit,
    model: SiteModel,
    adapters: Mapping[str, Tensors],
    examples: Sequence[AnyExample],
    progress: ProgressCallback,
    is_pooled: Sequence[bool] | None = None,
) -> dict[str, StratumSums]:
    """Return each adapter's summed losses; see `Learner.evaluate`. The parent must come first."""
    assert model.learner is not None
    if not examples:
        # Report empty sums instead of refusing, so that the network can vote with its other hospitals.
        return dict.fromkeys(adapters, StratumSums.zeros(len(get_strata(permit.spec.data))))
    if permit.spec.training.averages_label_shares:
        counts_S = np.bincount(
            [each.stratum for each in examples], minlength=len(get_strata(permit.spec.data))
        )
        shares = compute_shares(counts_S.astype(np.float64))
        adapters = {name: move_shares(each, shares) for name, each in adapters.items()}
    # From the vote's own records. The training records' counts could be read from the losses, and would show
    # the label of each patient who joins or withdraws.
    boundary = ErrorBoundary()
    adjusted = with_offsets(examples, compute_offsets(model.kind, examples, boundary=boundary))
    permit.site.log_skipped(boundary.pop_causes())
    return model.learner.evaluate(adapters, adjusted, progress, is_pooled)


def vote_with_noise(
    permit: TaskPermit,
    model: SiteModel,
    adapters: SiteAdapters,
    aggregate: str | None,
    heldout: SiteDataset,
    progress: ProgressCallback,
) -> NoisyVote:
    """Measure the adapter named `aggregate`, or else compare all candidates with the parent."""
    spec, learner, patients = permit.spec, model.learner, permit.mechanism.group(heldout)
    assert learner is not None
    assert patients is not None
    if aggregate is not None:
        if (alias := adapters.aliases[aggregate]) is None:
            raise InvalidInputError("the aggregate is not finite")
        metric = measure_privately(spec, model.kind, learner, adapters.distinct[alias], heldout, progress)
        return NoisyVote(NoisyVoteReply(metric=metric))
    names, distinct = [name for name in adapters.aliases if name != PARENT], adapters.distinct
    if spec.training.averages_label_shares:
        # A site that has not trained yet has counted nothing.
        shares = permit.mechanism.read_shares() or distinct[PARENT][LABEL_SHARES].clip(MIN_SHARE, 1).tolist()
        distinct = {name: move_shares(each, shares) for name, each in distinct.items()}
    offsets_S = _derive_vote_offsets(permit, model, distinct[PARENT])

    def measure(indices: Sequence[int]) -> NDArray[np.float64]:
        examples = permit.mechanism.add_stored_offsets([heldout.examples[index] for index in indices])
        examples = with_offsets(examples, offsets_S)
        found = learner.evaluate_per_example(distinct, examples, progress, separately=True)
        losses = {None: MAX_LOSS_NATS} | {name: clip_losses(each) for name, each in found.items()}
        return np.array([losses[PARENT] - losses[adapters.aliases[name]] for name in names])

    return NoisyVote(
        NoisyVoteReply(changes=LossChanges.release(spec.require_privacy(), names, patients, measure))
    )


def _derive_vote_offsets(permit: TaskPermit, model: SiteModel, parent: Tensors) -> NDArray[np.float64] | None:
    """Return the offsets from the mix that the parent's bias holds to the site's, for more than two labels.

    An honest update leans towards its own network's labels. With the offsets, that changes the site's loss
    only to second order. The initial adapter holds no mix yet, and a step towards one must count as a gain.
    """
    spec, learner = permit.spec, model.learner
    if not (learner and spec.training.start_at_label_counts and len(spec.data.labels or ()) > 2):
        return None
    shares = permit.mechanism.read_shares()
    is_untrained = permit.request.job.parent_digest == spec.initial_adapter_digest
    if is_untrained or shares is None or (logs_S := learner.read_label_prior(parent)) is None:
        return None
    return np.asarray(np.log(shares) - logs_S)


def add_heldout_metric(
    permit: TaskPermit,
    sums: StratumSums,
    model: SiteModel,
    adapter: Tensors,
    examples: Sequence[AnyExample],
    progress: ProgressCallback,
) -> StratumSums:
    """Add to a classifier's loss sums its accuracy on the same examples, or with two labels its AUROC.

    As in a validation, it gets no label offsets, which would flatter it at a hospital with few labels. An
    AUROC is the mean rank of either label's records, so each needs the policy's `min_group_records`. It
    weighs as twice the rounded number of the rarer label's records.
    """
    assert model.learner is not None
    is_risk, events = predicts_risk(model.kind.data), [each.stratum == 1 for each in examples]
    if is_risk:
        rarer = min(events.count(True), events.count(False))
        weight = 2 * round_down_count(rarer, permit.read_policy().min_group_records)
    else:
        weight = len(examples) if "accuracy" in model.kind.list_scores() else 0
    if not weight:
        return sums
    results = model.learner.score(adapter, examples, lambda _, total: progress(total, total), False)
    if is_risk:
        table = RiskTable.from_records([each.get(LOG_ODDS, 0) for each in results], events)
        mean = table.compute_discrimination()["auroc"].value
    else:
        mean = fmean(min(max(0, each.get("accuracy", 0)), 1) for each in results)
    return replace(sums, classified_records=weight, correct_records=round(mean * weight))


def load_probes(permit: Permit, model: SiteModel, probes: Probes, file: FileReference | None) -> SiteDataset:
    """Download and tokenize a task's probe records.

    Raises:
        InvalidInputError: The request lacks them, or they are not the task's, or do not fit it.
    """
    if file is None:
        raise InvalidInputError("the request lacks the task's probe records")
    data = bytes(fetch_file(permit, file, probes.size_bytes, permit.site.work_folder))
    if sha256_digest(data) != probes.digest:
        raise InvalidInputError(f"the probe records do not have the digest {probes.digest}")
    try:
        records = list(map(RecordReader(permit.spec.data).record, data.splitlines()))
    except InvalidRecordError as error:
        raise InvalidInputError(f"a probe record does not fit the task: {error}") from None
    return model.kind.encode(records, permit.check)


def compute_probe_metric(
    model: SiteModel, adapter: Tensors, probes: SiteDataset, progress: ProgressCallback
) -> VoterMetric | None:
    """Return the metric of the task's curve with its trivial result; None if the records are too few."""
    assert model.learner is not None
    data = model.kind.data
    # By hash, because only the first may get a completion, and files are often sorted.
    order = sorted(
        range(len(probes.records)), key=lambda at: sha256_digest(probes.records[at].identity.encode())
    )
    examples = [probes.examples[at] for at in order]
    results = score_examples(data, model.learner, adapter, examples, progress, count_round_completions(data))
    cohort = [
        ScoredRecord(at.to_bytes(4), probes.records[at].stratum, {}, scores, probes.records[at])
        for at, scores in zip(order, results, strict=True)
    ]
    return build_voter_metric(data, summarize_in_groups(model.kind, cohort, 1).test, "probes")
