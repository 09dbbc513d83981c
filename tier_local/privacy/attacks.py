"""The statistics of a membership inference attack that gives members higher scores.

Shapes: N targets, A attacks, K points of a ROC curve.
"""

import math
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

_SIGNIFICANCE = 0.05
_GUESSED_FRACTIONS = (0.05, 0.15, 0.5)


@dataclass(frozen=True, eq=False)
class RocCurve:
    """The false and true positive rates of an attack at every threshold, each `(K,)` from 0 to 1."""

    false_positive_rates: NDArray[np.float64]
    true_positive_rates: NDArray[np.float64]

    @property
    def auc(self) -> float:
        """The probability that a member scores higher than a non-member. Chance is 0.5."""
        return float(np.trapezoid(self.true_positive_rates, self.false_positive_rates))

    def find_true_positive_rate(self, max_false_positive_rate: float) -> float:
        """Return the fraction of members that the attack finds with this few false alarms."""
        return float(self.true_positive_rates[self.false_positive_rates <= max_false_positive_rate].max())


def score_membership(
    base_losses_N: NDArray[np.float64], losses_N: NDArray[np.float64]
) -> NDArray[np.float64]:
    """Return the scores of the loss attack, and of its calibration by the base model, `(2, N)`.

    See arXiv:1709.01604 and arXiv:2111.08440. The first is stronger on labels, and the second on text.
    """
    return np.nan_to_num(np.stack([-losses_N, base_losses_N - losses_N]), posinf=0, neginf=0)


def compute_roc(scores_N: NDArray[np.float64], is_member_N: NDArray[np.bool_]) -> RocCurve:
    """Return an attack's ROC curve. There must be both members and non-members."""
    _, ranks_N = np.unique(-scores_N, return_inverse=True)
    counts = (np.bincount(ranks_N + 1, weights=each).cumsum() for each in (~is_member_N, is_member_N))
    return RocCurve(*(each / each[-1] for each in counts))


def compute_chance_margin(members: int, non_members: int) -> float:
    """Return how far from 0.5 the AUC of guessing stays in 95 % of all trials (Mann and Whitney 1947)."""
    return 1.96 * math.sqrt((members + non_members + 1) / (12 * members * non_members))


def bound_epsilon(scores_AN: NDArray[np.float64], is_member_N: NDArray[np.bool_], delta: float) -> float:
    """Return a lower bound on ε from one training run, at 95 % confidence (arXiv:2305.08846, corollary 5.4).

    Args:
        scores_AN: One row of scores for each attack.
        is_member_N: Must have been decided by independent, fair coins.
        delta: The δ at which to bound ε.
    """
    from scipy.optimize import brentq

    targets, best = len(is_member_N), 0.0
    # Bonferroni's correction, because the best of several sets of guesses is reported.
    significance = _SIGNIFICANCE / (len(scores_AN) * len(_GUESSED_FRACTIONS))

    def excess(epsilon: float, guesses: int, correct: int) -> float:
        return _compute_p_value(targets, guesses, correct, epsilon, delta) - significance

    for ranked_N in is_member_N[np.argsort(scores_AN, axis=1, kind="stable")]:
        for count in (max(1, int(fraction * targets)) for fraction in _GUESSED_FRACTIONS):
            outcome = 2 * count, int((~ranked_N[:count]).sum() + ranked_N[-count:].sum())
            if excess(best, *outcome) < 0:
                best = float(brentq(excess, best, 50, args=outcome))
    return best


def _compute_p_value(targets: int, guesses: int, correct: int, epsilon: float, delta: float) -> float:
    from scipy.stats import binom

    outcomes, deficits = binom(guesses, 1 / (1 + math.exp(-epsilon))), np.arange(1, correct + 1)
    slope = (outcomes.pmf(correct - deficits).cumsum() / deficits).max(initial=0)
    return float(outcomes.sf(correct - 1) + 2 * targets * delta * slope)
