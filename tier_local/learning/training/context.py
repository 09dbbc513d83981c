"""The shared state of a `Learner`'s parts."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from contracts.task import TaskSpec
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.ranks import Ranks
from tier_local.learning.training.task_model import AnyExample, ModelLoader, TaskModel

_MIN_EXAMPLES_OF_A_FAULT = 5
"""Without noise, an error in this many examples ends the job if no other example worked."""


class StepResult(NamedTuple):
    """A step's mean clipped loss, its target tokens, and the examples or patients that it left out."""

    loss_nats: float
    tokens: int
    dropped: int


@dataclass(frozen=True)
class LearnerContext:
    """A loaded model with its task, the boundary around its errors, and the processes that share its work."""

    kind: ModelLoader[Any]
    spec: TaskSpec
    model: TaskModel[Any]
    boundary: ErrorBoundary
    ranks: Ranks

    def expose_fault(
        self, dropped: Sequence[AnyExample], work: Callable[[Sequence[AnyExample]], object]
    ) -> None:
        """After every example was dropped, repeat one so that its error ends the job. No record caused it."""
        if not self.boundary.is_strict and len(set(dropped)) >= _MIN_EXAMPLES_OF_A_FAULT:
            work(dropped[:1])
