"""The processes among which a `Learner` divides its work. `parallel` has those for several GPUs."""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, TypeVar

from torch import Tensor

from contracts.task import TaskSpec
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training.task_model import ModelLoader, TaskModel

_T = TypeVar("_T")


class Ranks:
    """A single process, which does all of the work.

    Attributes:
        is_first: Whether this process does what must happen only once, such as adding noise.
        can_abandon_passes: Whether it may leave a pass after an error, and continue with another.
    """

    is_first: bool = True
    can_abandon_passes: bool = True

    def load_model(self, kind: ModelLoader[Any], spec: TaskSpec, compute: ComputeOptions) -> TaskModel[Any]:
        """Load this process's copy or part of the model."""
        return kind.load_model(spec, compute)

    def select_share(self, items: Sequence[_T]) -> Sequence[_T]:
        """Return this process's items. The shares differ by at most one."""
        return items

    def sum(self, values: Tensor) -> Tensor:
        """Return the sum of all processes' values, on the device of these."""
        return values

    def sum_gradients(self, parameters: Sequence[Tensor]) -> None:
        """Replace each parameter's gradient with the sum over all processes."""

    def count_padding_passes(self, own_passes: int) -> int:
        """Return how many passes of weight zero this process must add to keep in step with the others."""
        return 0

    def allow_uneven_passes(self) -> AbstractContextManager[None]:
        """Return a context in which the processes may run different numbers of forward passes."""
        return nullcontext()
