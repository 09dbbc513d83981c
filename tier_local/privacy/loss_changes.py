"""A noisy vote: by how much each candidate lowers the held-out patients' loss, as one Gaussian release.

A loss is several nats, so the noise that would hide it also hides any harm. A patient's *change* in loss is
far smaller, and so is its noise.

Shapes: C candidates, P patients.
"""

import math
from collections.abc import Callable, Sequence
from typing import Annotated, Self

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict, Field

from contracts.task.privacy import DifferentialPrivacy
from tier_local.privacy.noise import Patients, sample_gaussian, sample_patients

MAX_VOTING_PATIENTS = 1000
"""A larger hospital takes a sample of about this size. More would cost time, and change no vote."""
_COUNT_SHARE = 1 / 16
"""The share of the release that counts the patients. The count only scales the result."""


class LossChanges(BaseModel):
    """One site's noisy sums.

    Attributes:
        patients: The noisy number of patients in the sums.
        sums: For each candidate, the patients' decreases in loss, in units of `privacy.vote_clip_nats`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    patients: Annotated[int, Field(ge=1, le=MAX_VOTING_PATIENTS)]
    sums: dict[str, Annotated[float, Field(gt=-1e12, lt=1e12)]]

    @classmethod
    def release(
        cls,
        settings: DifferentialPrivacy,
        names: Sequence[str],
        patients: Patients,
        measure: Callable[[Sequence[int]], NDArray[np.float64]],
    ) -> Self:
        """Count the patients and sum their clipped changes, at the cost of one job of `max_votes`.

        Args:
            settings: The task's privacy settings.
            names: The candidates.
            patients: The indices of each patient's examples, of which a random one counts.
            measure: Returns some examples' finite decreases in loss, `(C, P)`. None may affect another's.
        """
        count_std = settings.vote_noise_multiplier / math.sqrt(_COUNT_SHARE)
        count = max(1, round(len(patients) + float(sample_gaussian(1, count_std)[0])))
        chosen = [index for (index,) in sample_patients(patients, min(1, MAX_VOTING_PATIENTS / count), 1)]
        sums_C = sample_gaussian(len(names), compute_sum_std(settings, len(names)))
        if chosen and names:
            changes_CP = measure(chosen) / settings.vote_clip_nats
            sums_C += (changes_CP / np.sqrt(np.square(changes_CP).mean(axis=0)).clip(min=1)).sum(axis=1)
        sums = dict(zip(names, sums_C.round(2).tolist(), strict=True))
        return cls(patients=min(count, MAX_VOTING_PATIENTS), sums=sums)


def compute_sum_std(settings: DifferentialPrivacy, candidates: int) -> float:
    """Return the noise on each sum. A patient's terms have a root mean square of at most 1."""
    return settings.vote_noise_multiplier * math.sqrt(candidates / (1 - _COUNT_SHARE))
