"""The weights of the sites' losses in their network's vote: their capped numbers of records."""

from collections.abc import Sequence

import numpy as np

from contracts.aggregation.weights import MIN_SITE_CAP, cap_weights
from contracts.api.rounds import VoterMetric
from contracts.task import TaskSpec
from contracts.task.privacy import MIN_NOISE_MARGIN, DifferentialPrivacy
from contracts.validation.estimates import wilson
from contracts.validation.ratios import get_fixed_trivial
from tier_local.learning.training.scoring import StratumSums
from tier_local.privacy.loss_changes import LossChanges, compute_sum_std


def compute_vote_scales(records: Sequence[int]) -> list[float]:
    """Return the factor, at most 1, that reduces each site's sums and counts to its capped weight.

    A site without records does not count towards the cap.
    """
    weights = iter(cap_weights([count for count in records if count], MIN_SITE_CAP))
    return [next(weights) / count if count else 1.0 for count in records]


def restore_record_count(total: StratumSums, records: Sequence[int]) -> StratumSums:
    """Scale the total of capped sums back to the sites' number of records. No mean changes."""
    weight = sum(cap_weights([count for count in records if count], MIN_SITE_CAP))
    return total.scale(sum(records) / weight) if weight else total


def sum_votes(sums: Sequence[StratumSums]) -> StratumSums:
    """Add up the sites' loss sums for one adapter, each with its capped weight."""
    records = [each.records for each in sums]
    capped = [
        each.clip_metric().scale(factor)
        for each, factor in zip(sums, compute_vote_scales(records), strict=True)
    ]
    return restore_record_count(StratumSums.total(capped), records)


def score_loss_changes(settings: DifferentialPrivacy, votes: Sequence[LossChanges]) -> dict[str, float]:
    """Return each candidate's mean decrease in loss in nats, or 0 if the sites' noise could explain it.

    As in a private update, every patient weighs the same. With a cap, a small hospital of unusually sick
    patients would refuse honest work for its whole network.
    """
    counts_S = np.array([each.patients for each in votes])
    std = compute_sum_std(settings, len(votes[0].sums))
    # No site can state more than the whole clip for each of its patients.
    limits_S = counts_S + MIN_NOISE_MARGIN * std
    scores = {}
    for name in votes[0].sums:
        total = float(np.clip([each.sums[name] for each in votes], -limits_S, limits_S).sum())
        is_clear = abs(total) > MIN_NOISE_MARGIN * std * len(votes) ** 0.5
        mean = float(np.clip(total / counts_S.sum(), -1, 1))
        scores[name] = settings.vote_clip_nats * mean if is_clear else 0.0
    return scores


def compute_heldout_metric(spec: TaskSpec, total: StratumSums) -> VoterMetric | None:
    """Return the task's `heldout_metric` in a result of `sum_votes`; None if nobody measured it.

    The interval is Wilson's. An AUROC is at least as precise as a proportion of the records with the rarer
    label (Birnbaum and Klose, Ann. Math. Statist. 28, 1957), so it gets the interval of that many.
    """
    if (name := spec.heldout_metric) is None or (records := total.classified_records) < 1:
        return None
    mean = total.correct_records / records
    trials = records / 2 if name == "auroc" else records
    # Further digits would only serve as a fingerprint.
    value, low, high = (round(each, 3) for each in (mean, *wilson(mean * trials, trials)))
    return VoterMetric(
        name=name, source="heldout", value=value, low=low, high=high, trivial=get_fixed_trivial(spec.data)
    )
