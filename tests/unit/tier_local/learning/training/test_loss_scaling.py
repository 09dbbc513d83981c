"""Loss scaling, on a loss whose gradient passes through float16."""

import numpy as np
import pytest
import torch

from tier_local.learning.training.loss_scaling import GROWTH_INTERVAL, LossScaler


class Model:
    """One weight, with the loss `slope * weight`."""

    def __init__(self, dtype: torch.dtype = torch.float16) -> None:
        self.weight, self.dtype = torch.ones(1, requires_grad=True), dtype
        self.scaler = LossScaler([self.weight], dtype)
        self.scales: list[float] = []

    def compute_gradient(self, slope: float) -> float:
        def backward(scale: float) -> torch.Tensor:
            self.scales.append(scale)
            (self.weight.to(self.dtype).float() * slope * scale).backward()
            return torch.tensor([slope], dtype=torch.float64)

        self.scaler.compute_gradients(backward)
        assert self.weight.grad is not None
        return self.weight.grad.item()


@pytest.mark.parametrize("slope", [2.0**-30, 1.0, 2.0**15])
def test_gradients_neither_underflow_nor_overflow(slope: float) -> None:
    assert Model().compute_gradient(slope) == slope


def test_lowered_scale_is_kept_then_grows_and_can_be_reset() -> None:
    model = Model()
    model.compute_gradient(4)
    initial, lowered = model.scales
    for _ in range(GROWTH_INTERVAL):
        model.compute_gradient(4)
    model.scaler.reset()
    model.compute_gradient(1)
    assert model.scales == [initial, *[lowered] * GROWTH_INTERVAL, 2 * lowered, initial]


@pytest.mark.parametrize("slope", [1e6, np.nan])
def test_diverging_gradient_stays_visible_and_keeps_the_scale(slope: float) -> None:
    model = Model()
    assert not np.isfinite(model.compute_gradient(slope))
    model.compute_gradient(1)
    assert model.scales[-1] == model.scales[0]


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_other_dtypes_are_not_scaled(dtype: torch.dtype) -> None:
    model = Model(dtype)
    assert (model.compute_gradient(2), model.scales) == (2, [1])
