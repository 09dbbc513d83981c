"""The choice among the checkpoints and learning rates of local training."""

import numpy as np
import pytest

from tier_local.learning.training.local import average_checkpoints, search_learning_rate

CHECKPOINTS = [{"w": np.float32([value])} for value in (0, 1, 100)]


@pytest.mark.parametrize("scale", [1, 0.001])
@pytest.mark.parametrize(("examples", "low", "high"), [(10, 0.5, 0.75), (10_000, 0.99, 1)])
def test_a_small_lead_decides_only_with_many_examples(
    examples: int, low: float, high: float, scale: float
) -> None:
    targets_B = np.tile([0.05, 1.05], examples // 2)
    mean = average_checkpoints(
        CHECKPOINTS, lambda found: np.array([scale * (each["w"] - targets_B) ** 2 for each in found])
    )["w"]
    assert mean.dtype == np.float32
    assert low < mean[0] <= high


@pytest.mark.parametrize(("best", "found", "runs"), [(1, 1, 3), (0.25, 0.25, 4), (4, 4, 5), (1000, 32, 7)])
def test_the_search_for_a_learning_rate_follows_the_loss(best: float, found: float, runs: int) -> None:
    tried = []
    assert search_learning_rate(lambda rate: tried.append(rate) or abs(rate - best), 1) == found
    assert len(tried) == runs


def test_checkpoints_with_a_barrier_between_them_are_not_averaged() -> None:
    losses = {0: [1, 1], 1: [0.45, 1.45]}
    best = average_checkpoints(
        CHECKPOINTS, lambda found: np.array([losses.get(each["w"][0], [3, 3]) for each in found])
    )
    assert best is CHECKPOINTS[1]
