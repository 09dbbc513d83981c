"""Differentially private votes: the Gaussian mechanism on the held-out patients' losses.

Scores compare adapters, so most of the budget goes to the loss differences to the parent. The parent's own
loss and the number of patients get the rest, and are much less precise.

Shapes: B records, P patients, A adapters (the parent first), V = A + 1 values of a vote.
"""

import math

import numpy as np
from numpy.typing import NDArray

from contracts.task.privacy import DifferentialPrivacy
from tier_local.privacy.noise import sample_gaussian

_COUNT_SHARE, _PARENT_SHARE, _DIFFERENCES_SHARE = 0.1, 0.2, 0.7


def limit_gains(losses_BA: NDArray[np.float64], clip_nats: float) -> NDArray[np.float64]:
    """Return records' losses without the gains whose price, had the outcome been another, would be clipped.

    A candidate that rules out a rare event gains on everyone without it, and pays at most `clip_nats` for
    each event. So it is credited only for lowering the parent's probability of the other outcome by that many
    nats. With two outcomes, no risk then has a lower expected loss than a true one within that range.

    Args:
        losses_BA: The negative log-probability of each record's outcome.
        clip_nats: The limit of a difference to the parent in `release_loss_sums`.
    """
    other_B1 = -np.expm1(-losses_BA[:, :1])
    return np.maximum(losses_BA, -np.log1p(-other_B1 * math.exp(-clip_nats)))


def release_loss_sums(
    losses_PA: NDArray[np.float64], max_loss_nats: float, settings: DifferentialPrivacy
) -> tuple[int, NDArray[np.float64]]:
    """Return the number of patients (at least 1) and each adapter's summed loss `(A,)`, all with noise.

    Args:
        losses_PA: Each patient's mean loss, from 0 to `max_loss_nats`. P may be 0.
        max_loss_nats: The limit of a loss.
        settings: The clip value and the noise multiplier.
    """
    middle, candidates = max_loss_nats / 2, losses_PA.shape[1] - 1
    max_norm = settings.vote_clip_nats * math.sqrt(max(1, candidates))
    # Clipping their norm instead would let one large difference shrink those of the other candidates.
    differences = (losses_PA[:, 1:] - losses_PA[:, :1]).clip(
        -settings.vote_clip_nats, settings.vote_clip_nats
    )
    sums_V = np.array([len(losses_PA), (losses_PA[:, 0] - middle).sum(), *differences.sum(axis=0)])
    # Divided by these scales, one patient's values have an L2 norm of at most 1.
    limits, shares = np.array([1, middle, max_norm]), [_COUNT_SHARE, _PARENT_SHARE, _DIFFERENCES_SHARE]
    scales_V = np.repeat(limits / np.sqrt(shares), [1, 1, candidates])
    count, parent, *others = sums_V + scales_V * sample_gaussian(len(sums_V), settings.vote_noise_multiplier)
    patients = max(1, round(count))
    return patients, parent + middle * patients + np.array([0.0, *others])
