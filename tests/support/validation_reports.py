"""Synthetic validation reports of networks."""

import numpy as np

from contracts.api.statistics import DatasetStatistics
from contracts.validation.statistics import (
    CohortStatistics,
    MetricSums,
    NetworkValidation,
    RiskBin,
    ValidationStatistics,
    merge_bins,
)

COHORT = DatasetStatistics(
    sites=3,
    records=6150,
    heldout_records=600,
    test_records=1320,
    excluded={"rejected": 35, "withdrawn": 5},
    patients=6150,
    labels={"no": 5250, "yes": 895},
    features={"age": {"< 50": 1000, "≥ 50": 5100, "missing": 45}, "ward": {"icu": 450, "other": 5700}},
)


def draw_risks(patients: int, seed: int, bias: float = 0.0) -> CohortStatistics:
    """Return outcomes in groups of ten, for a model whose log odds are too high by `bias`."""
    random = np.random.default_rng(seed)
    log_odds = np.sort(random.normal(-2.2, 1.3, patients // 10))
    events = random.binomial(10, 1 / (1 + np.exp(-log_odds))).tolist()
    bins = [
        RiskBin(log_odds=at + bias, events=n, non_events=10 - n)
        for at, n in zip(log_odds, events, strict=True)
    ]
    return CohortStatistics(patients=patients, records=patients, risks=merge_bins(bins))


def sum_metrics(patients: int, **means: float) -> CohortStatistics:
    """Return the statistics of a kind without risks."""
    metrics = {
        name: MetricSums(numerator=mean * patients, denominator=patients, squares=2 * mean**2 * patients)
        for name, mean in means.items()
    }
    return CohortStatistics(patients=patients, records=patients, metrics=metrics)


def build_report(
    task: str, model: str, seed: int = 0, bias: float = 0.0, each: CohortStatistics | None = None
) -> NetworkValidation:
    """Return a report of three hospitals, of which two are named. They report `each`, or else risks."""
    large, small, unnamed = (each or draw_risks(size, size + seed, bias) for size in (800, 20, 500))
    return NetworkValidation(
        task_digest=task,
        model_digest=model,
        statistics=ValidationStatistics(
            sites=3,
            external_sites=1,
            test=CohortStatistics.total([large, small, unnamed]),
            subgroups={"age": {"< 50": unnamed, "≥ 50": CohortStatistics.total([large, small])}},
        ),
        hospitals={"general": large, "rural": small},
        absent_sites={"refused": 1},
        cohort=COHORT,
    )
