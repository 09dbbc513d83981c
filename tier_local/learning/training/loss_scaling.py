"""Dynamic loss scaling, which keeps small gradients from underflowing in float16 (arXiv:1710.03740)."""

from collections.abc import Callable, Mapping, Sequence

import torch
from torch import Tensor

_MAX_FLOAT16_SCALE = 2.0**15
"""The largest power of two in float16. A logit's gradient is at most the scale."""
_BACKOFF_DIVISOR = 8
GROWTH_INTERVAL = 100
"""Gradients without an overflow after which the scale doubles."""


class LossScaler:
    """Computes gradients from a scaled loss, and lowers the scale when they overflow.

    Unlike `torch.amp.GradScaler`, it repeats a step that overflowed instead of skipping it. A round may have
    so few steps that finding the scale would use them all.

    Args:
        parameters: The trainable float32 parameters.
        dtype: The dtype of the model's activations. Only float16 is scaled.
    """

    def __init__(self, parameters: Sequence[Tensor], dtype: torch.dtype) -> None:
        self._parameters = parameters
        self._max_scale = _MAX_FLOAT16_SCALE if dtype == torch.float16 else 1.0
        self.reset()

    def reset(self) -> None:
        """Return to the initial scale, so that a training run does not depend on earlier ones."""
        self._scale, self._successes = self._max_scale, 0

    def state_dict(self) -> dict[str, float]:
        """Return the current loss scale and the number of gradients since it changed, for a checkpoint."""
        return {"scale": self._scale, "successes": self._successes}

    def load_state_dict(self, state: Mapping[str, float]) -> None:
        """Restore the loss scale from the result of `state_dict`."""
        self._scale, self._successes = state["scale"], int(state["successes"])

    def compute_gradients(self, backward: Callable[[float], Tensor]) -> Tensor:
        """Run `backward` with loss scaling, leave the unscaled gradients in `.grad`, and return its losses.

        Earlier gradients are discarded. If the new ones overflow, the pass is repeated at a lower scale.

        Gradients that are not finite at any scale are left for the caller to detect, and do not change the
        scale: one diverging example must not cost the others their precision.

        Args:
            backward: Backpropagates the loss times the given scale, and returns the unscaled losses.
        """
        scale = self._scale
        while True:
            for parameter in self._parameters:
                parameter.grad = None
            losses = backward(scale)
            if self._max_scale == 1:
                return losses
            gradients = [each.grad.div_(scale) for each in self._parameters if each.grad is not None]
            if torch.nn.utils.get_total_norm(gradients).isfinite():
                self._accept(scale)
                return losses
            if scale == 1 or not losses.isfinite().all():
                return losses
            scale = max(1.0, scale / _BACKOFF_DIVISOR)

    def _accept(self, scale: float) -> None:
        self._successes = self._successes + 1 if scale == self._scale else 1
        self._scale = min(2 * scale, self._max_scale) if self._successes % GROWTH_INTERVAL == 0 else scale
