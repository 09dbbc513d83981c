"""The ``privacy`` section: a task's differential privacy guarantee, and the noise that achieves it."""

import math
from operator import not_
from typing import Annotated, Literal

from pydantic import Field

from contracts.spec_model import SpecModel

MIN_DELTA = 1e-10
MAX_DELTA_SUM = 0.1
"""The limit of δ × patients. At 1, a task could publish a patient's records and still keep its guarantee."""
MIN_NOISE, MAX_NOISE = 0.3, 1e5
SPARE_ROUNDS = 1
"""Budget that a task with shared noise keeps for repeated steps. Other tasks replay their updates instead."""
VOTE_JOBS = 2
"""The jobs of a voter in one round: the vote, and the check of the aggregate."""
MIN_NOISE_MARGIN = 2.5
"""A noisy score counts only beyond this many standard deviations, which noise alone reaches in 1.2%."""

PrivacyUnit = Literal["patient", "record"]
"""Neighboring data sets differ by all records of one patient, or by one record and its copies."""
TargetEpsilon = Annotated[float, Field(ge=0.1, le=50)]
TargetDelta = Annotated[float, Field(ge=MIN_DELTA, le=1e-3)]
NoiseMultiplier = Annotated[float, Field(ge=MIN_NOISE, le=MAX_NOISE)]


def fit_delta(units: int) -> float:
    """Return the largest power of ten that is a small enough δ for this many patients or records."""
    return max(MIN_DELTA, float(f"1e-{math.ceil(math.log10(round(units / MAX_DELTA_SUM)))}"))


def find_delta_violation(delta: float, units: int, unit: PrivacyUnit) -> str | None:
    """Return an explanation if δ is too large for a hospital with this many patients or records."""
    if units <= round(MAX_DELTA_SUM / delta):
        return None
    return (
        f"δ = {delta:g} is too large for {units:,} {unit}s: δ × {unit}s may be at most {MAX_DELTA_SUM:g}, "
        f"as with δ = {fit_delta(units):g}"
    )


def compute_gaussian_noise(epsilon: float, delta: float) -> float:
    """Return the noise multiplier at which one release spends all of ε (arXiv:1805.06530)."""

    def cdf(x: float) -> float:
        return math.erfc(-x / math.sqrt(2)) / 2

    low, high = 1e-3, MAX_NOISE
    while high > 1.001 * low:
        std = math.sqrt(low * high)
        spent = cdf(0.5 / std - epsilon * std) - math.exp(epsilon) * cdf(-0.5 / std - epsilon * std)
        low, high = (low, std) if spent <= delta else (std, high)
    return high


class DifferentialPrivacy(SpecModel):
    """DP-SGD (arXiv:1607.00133) for training, and the Gaussian mechanism for all other results.

    The clip norm is ``training.max_grad_norm``. Each hospital recomputes ε from these settings, and refuses a
    task that would exceed ``epsilon``. A noise multiplier is a standard deviation divided by the sensitivity.

    Attributes:
        unit: The unit of privacy.
        epsilon: The ε of the whole task, at each hospital.
        delta: Its δ. A hospital refuses the task if δ × its patients exceeds 0.1.
        sample_rate: The probability with which a step includes each patient.
        noise_multiplier: The noise of a step.
        max_steps: The steps that a hospital takes in all rounds together.
        max_records_per_patient: Records that a step samples of a patient. It affects time, not ε.
        vote_noise_multiplier: The noise of a job on held-out patients. That of a validation follows from it.
        max_votes: The jobs on held-out patients that a hospital takes part in. A round has two: the vote, and
            the new model's metric. With 0, voters need probe records to score.
        vote_clip_nats: The limit on a held-out patient's change in loss, as a root mean square over the
            proposals. A vote's noise is in proportion to it.
        statistics_noise_multiplier: The noise of a statistics job.
        max_statistics: The statistics jobs that a hospital takes part in.
        max_validations: The validation jobs that a hospital takes part in.
        hospital_size: The patients that the task expects at a typical hospital: the draft's, rounded up. It
            decides which metrics a validation shows. Without it, a validation shows all.
        label_noise_multiplier: The noise of a hospital's count of its training patients by label, which it
            draws once per task. A mix of labels, stated or counted, and weights by size need it.
        calibrated: Keep a classifier's probabilities right. With a new head or a frozen
            A, it starts at the labels' mix. A patient's gradient gets the clip norm times the error
            of their prediction. Plain clipping shortens the gradients of rare labels most. This does not
            affect ε. A survival model's error is its martingale residual, weighted by the survival.
            A regression or a forecast instead clips its intercept separately, which keeps its mean right.
            The error of a completion or of a text's tags is 1 − exp(−0.3 × its loss), in which the tag `O`
            weighs a quarter. That keeps an extraction or a tagger from finding nothing.
    """

    unit: PrivacyUnit
    epsilon: TargetEpsilon
    delta: TargetDelta
    sample_rate: Annotated[float, Field(ge=1e-5, le=1)]
    noise_multiplier: NoiseMultiplier
    max_steps: Annotated[int, Field(ge=1, le=100_000)]
    max_records_per_patient: Annotated[int, Field(ge=1, le=4096)] = 8
    vote_noise_multiplier: NoiseMultiplier
    max_votes: Annotated[int, Field(ge=0, le=10_000)] = 0
    vote_clip_nats: Annotated[float, Field(ge=0.001, le=8)] = 1.0
    statistics_noise_multiplier: NoiseMultiplier
    max_statistics: Annotated[int, Field(ge=0, le=100)]
    max_validations: Annotated[int, Field(ge=0, le=100)] = Field(0, exclude_if=not_)
    hospital_size: Annotated[int, Field(ge=1, le=10**9)] | None = Field(None, exclude_if=not_)
    label_noise_multiplier: NoiseMultiplier | None = Field(None, exclude_if=not_)
    calibrated: bool = Field(False, exclude_if=not_)

    @property
    def validation_noise_multiplier(self) -> float:
        """The noise of a validation's test results: `vote_noise_multiplier`, unless there are `max_votes`.

        Validations then get the votes' budget too. Without sampling, n releases cost as much as one with
        1/√n of their noise (arXiv:1905.02383).
        """
        share = self.max_validations / max(1, self.max_votes + self.max_validations)
        return self.vote_noise_multiplier * math.sqrt(share)

    def compute_statistics_stds(self, features: int) -> tuple[float, float]:
        """Return the noise on a site's counts of patients and outcomes, and on those of each feature's bins.

        A record adds 1 to the total, to that of its part, to its outcome, and to one bin of each feature. The
        first three get at least half of the budget, however many features there are.
        """
        std = self.statistics_noise_multiplier * math.sqrt(3 + min(features, 3))
        return std, std * math.sqrt(max(1, features / 3))
