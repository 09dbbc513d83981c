"""`torch.compile` for the few functions that a training step repeats."""

from collections.abc import Callable
from importlib.util import find_spec
from typing import Generic, ParamSpec

import torch
from torch import Tensor

from tier_local.common.devices import list_missing_build_tools

_MAX_VARIANTS = 64
"""A block has one for each combination of gradient, adapter, window and shape, and for each model."""

_P = ParamSpec("_P")


def can_compile(device: torch.device) -> bool:
    """Return whether this machine has what Inductor needs to build a GPU's kernels."""
    return device.type == "cuda" and find_spec("triton") is not None and not list_missing_build_tools()


def mark_length(tensor: Tensor, dimension: int) -> Tensor:
    """Let one compiled variant serve every size of a tensor's dimension."""
    torch._dynamo.maybe_mark_dynamic(tensor, dimension)
    return tensor


class CompiledFunction(Generic[_P]):
    """A function that is compiled as one graph at its first call, or runs as it is if that fails.

    A failure must not be raised: in the middle of a job, it would count as the fault of the pass's records.

    Attributes:
        failure: The name of the compiler's error, once there was one.
    """

    def __init__(self, function: Callable[_P, Tensor]) -> None:
        self._function = function
        self._compiled: Callable[_P, Tensor] | None = None
        self.failure: str | None = None

    def __call__(self, *arguments: _P.args, **options: _P.kwargs) -> Tensor:
        """Return the function's result."""
        from torch._dynamo import config, exc

        self._compiled = self._compiled or torch.compile(self._function, fullgraph=True, dynamic=False)
        if self.failure is None:
            try:
                with config.patch(recompile_limit=_MAX_VARIANTS):
                    return self._compiled(*arguments, **options)
            except (exc.TorchDynamoException, exc.FailOnRecompileLimitHit) as error:
                self.failure = type(error).__name__
        return self._function(*arguments, **options)
