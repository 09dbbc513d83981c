"""The weights of the sites' losses in their network's vote: their capped numbers of records."""

from collections.abc import Sequence

from contracts.aggregation.weights import MIN_SITE_CAP, cap_weights
from contracts.api.rounds import VoterMetric
from contracts.task import TaskSpec
from contracts.task.data import get_label_shares
from contracts.validation.estimates import wilson
from tier_local.learning.training.scoring import StratumSums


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


def compute_heldout_metric(spec: TaskSpec, total: StratumSums) -> VoterMetric | None:
    """Return the task's `heldout_metric` in a result of `sum_votes`; None if nobody measured it.

    The interval is Wilson's. An AUROC is at least as precise as a proportion of the records with the rarer
    label (Birnbaum and Klose, Ann. Math. Statist. 28, 1957), so it gets the interval of that many. Their
    number is taken from the task's label shares, which makes the interval too narrow if those are too high.
    """
    if (name := spec.heldout_metric) is None or (records := total.classified_records) < 1:
        return None
    mean = total.correct_records / records
    trials = records * min(get_label_shares(spec.data) or ()) if name == "auroc" else records
    # Further digits would only serve as a fingerprint.
    value, low, high = (round(each, 3) for each in (mean, *wilson(mean * trials, trials)))
    return VoterMetric(name=name, source="heldout", value=value, low=low, high=high)
