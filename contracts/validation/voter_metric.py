"""The metric of a round's model at one network, for the task's curve."""

from collections.abc import Sequence
from typing import Literal

from contracts.api.rounds import VoterMetric
from contracts.task.data import Data
from contracts.validation.pooling import Pool
from contracts.validation.ratios import compute_baselines, divide_sums, get_round_metric
from contracts.validation.results import CohortResult
from contracts.validation.statistics import CohortStatistics, writes_facts


def compute_voter_metric(data: Data, cohorts: Sequence[CohortStatistics]) -> VoterMetric | None:
    """Return the metric of a network's held-out patients, from the noisy sums of its hospitals.

    The interval also covers the noise on `trivial`, so that the two can be compared. If the noise hides the
    metric, the interval is its whole range. An AUROC or a C-index compares patients of the same hospital.

    Args:
        data: The task's data section.
        cohorts: Each hospital's result of `measure_privately`. They may have any values. As in a
            validation, one that most others contradict is left out.

    Returns:
        None if no hospital reports the metric with noise.
    """
    name = get_round_metric(data)
    reports = {
        str(number): CohortStatistics.model_construct(metrics={name: sums})
        for number, each in enumerate(cohorts)
        if (sums := each.metrics.get(name)) and sums.denominator_variance
    }
    return build_voter_metric(data, Pool(reports, name, for_round=True).total, "heldout")


def build_voter_metric(
    data: Data, cohort: CohortStatistics, source: Literal["probes", "heldout"]
) -> VoterMetric | None:
    """Return the first metric of a cohort, with its trivial result; None if there is none."""
    if cohort.risks:
        result = CohortResult.compute(cohort)
        metrics, trivial = result.metrics, result.baselines
    else:
        metrics = divide_sums(cohort, for_round=True)
        trivial = compute_baselines(cohort, metrics, data)
    if writes_facts(data) and "f1" not in metrics:
        return None
    for name, each in metrics.items():
        interval = each.model_dump(include={"value", "low", "high"})
        return VoterMetric(
            name=name, source=source, trivial=trivial.get(name), has_noise=cohort.has_noise, **interval
        )
    return None
