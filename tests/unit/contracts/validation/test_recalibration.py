"""The consortium's recalibration, when networks disagree."""

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.validation.results import Validation
from contracts.validation.statistics import CohortStatistics, NetworkValidation, RiskBin, ValidationStatistics


def report(events: int, records: int) -> NetworkValidation:
    """A network in which the model predicts 10% for everybody."""
    cohort = CohortStatistics(risks=(RiskBin(log_odds=-2.2, events=events, non_events=records - events),))
    statistics = ValidationStatistics(sites=1, test=cohort, heldout=cohort)
    return NetworkValidation(task_digest=ZERO_DIGEST, model_digest=ZERO_DIGEST, statistics=statistics)


@pytest.mark.parametrize(("honest_events", "is_applied"), [(20, False), (70, True)])
def test_one_network_cannot_force_what_harms_the_others(honest_events: int, is_applied: bool) -> None:
    reports = dict.fromkeys("ab", report(honest_events, 200)) | {"huge": report(4 * 10**8, 10**9)}
    assert (Validation.combine(reports).recalibration is not None) == is_applied
