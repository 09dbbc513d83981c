"""The interface between the federation and a kind of task. `tier_local.kinds` has the implementations.

Jobs, workers and the training loop use only these classes, so they work for any model.

Shapes: B examples.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tier_local.devices import AttnImplementation
from tier_local.errors import InvalidInputError
from tier_local.training.records import Record

if TYPE_CHECKING:
    import torch

    from tier_local.training.adapters import AttachedAdapter

ProgressCallback = Callable[[int, int], None]
"""Called with `(done, total)` after every step or batch and before every micro-batch. May raise."""


class AnyExample(Protocol):
    """One record in the form that a model takes: a dataclass of arrays and numbers, compared by identity."""

    @property
    def stratum(self) -> int:
        """Index of the record's stratum, which in a classification task is its label."""

    @property
    def length(self) -> int:
        """The size by which examples are sorted into batches, to reduce padding."""

    def to_bytes(self) -> bytes:
        """Serialize the example with a length prefix, for hashing a dataset."""


ExampleT = TypeVar("ExampleT", bound=AnyExample)


@dataclass(frozen=True)
class EncodedDataset(Generic[ExampleT]):
    """The examples of a dataset, the records they came from, and the number skipped as too long."""

    examples: list[ExampleT]
    records: list[Record]
    completion_lengths: list[int]
    """Completion tokens of each record, before truncation; 0 if the model writes no text."""
    too_long: int

    def filter(self, permitted: Sequence[bool]) -> EncodedDataset[ExampleT]:
        """Return a copy with only the examples whose flag in `permitted` is true.

        The number of dropped examples is added to the copy's `too_long` count.
        """
        kept = [index for index, is_permitted in enumerate(permitted) if is_permitted]
        return EncodedDataset(
            examples=[self.examples[index] for index in kept],
            records=[self.records[index] for index in kept],
            completion_lengths=[self.completion_lengths[index] for index in kept],
            too_long=self.too_long + len(self.examples) - len(kept),
        )


@dataclass(frozen=True, eq=False)
class PerExampleMetrics:
    """One adapter's results for each example, in input order.

    Attributes:
        losses_nats: Unclipped loss, float64 `(B,)`. May be NaN or infinite.
        is_correct: Whether the most likely label, or every most likely token, is the target; bool `(B,)`.
    """

    losses_nats: NDArray[np.float64]
    is_correct: NDArray[np.bool_]


@dataclass(frozen=True)
class ExportOptions:
    """Settings for exporting a trained model.

    Attributes:
        base: Where other machines find the base model: a Hugging Face Hub id or a path. None exports a
            complete model, into which the adapter is merged.
        revision: The commit of `base` on the Hub.
        rounds: Number of training rounds, for the model card.
    """

    base: str | None = None
    revision: str | None = None
    rounds: int | None = None


class TaskModel(ABC, Generic[ExampleT]):
    """A task's model on one device, which computes each example's negative log-likelihood.

    Attributes:
        adapter: The weights that the task trains.
        dtype: The dtype of the activations.
        per_example_layers: Linear layers that hold all trainable weights, and from which DP-SGD may take
            per-example gradients in a shared pass. Empty unless the model is known never to mix its rows.
    """

    adapter: AttachedAdapter
    dtype: torch.dtype
    per_example_layers: Sequence[torch.nn.Module] = ()

    def separate_rows(self) -> AbstractContextManager[None]:
        """Return a context in which `per_example_layers` get one row for each example."""
        return nullcontext()

    def prepare_training(
        self, examples: Sequence[ExampleT], needed: Sequence[int], round_steps: int
    ) -> list[ExampleT]:
        """Return examples in the form that `backward` takes.

        Args:
            examples: All of the site's training examples.
            needed: The indices of those to return.
            round_steps: The steps of the whole round, which decide whether a cache is worthwhile.
        """
        return [examples[index] for index in needed]

    def count_targets(self, batch: Sequence[ExampleT]) -> int:
        """Return the number of terms in a batch's summed loss: its examples, or their target tokens."""
        return len(batch)

    @abstractmethod
    def backward(self, batch: Sequence[ExampleT], weights_B: NDArray[np.float64]) -> NDArray[np.float64]:
        """Accumulate the gradient of the weighted sum of losses; return each example's mean loss in nats."""

    @abstractmethod
    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[ExampleT],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, PerExampleMetrics]:
        """Return each adapter's loss for every example. See `Learner.evaluate_per_example`."""


class TaskKind(ABC, Generic[ExampleT]):
    """A kind of task, set up for one task's data section and base model. Get one from `load_kind`.

    To write a kind, subclass `tier_local.kinds.module.ModuleKind`, which implements all of this from four
    short methods.

    Attributes:
        example_type: The class of the examples, which a site's workers rebuild from their fields.
        model_folder: Local folder of the base model; None if the task trains from scratch.
    """

    example_type: type[ExampleT]
    model_folder: Path | None

    @abstractmethod
    def encode(
        self,
        records: Sequence[Record],
        check_cancelled: Callable[[], None] = lambda: None,
        on_unusable: Callable[[str], None] | None = None,
    ) -> EncodedDataset[ExampleT]:
        """Convert records to examples.

        Args:
            records: Records of the task.
            check_cancelled: Called before each record; may raise to abort.
            on_unusable: If given, unusable records are skipped, and this is called with each reason.

        Raises:
            InvalidInputError: Only without `on_unusable`: a record is unusable.
        """

    @abstractmethod
    def load_model(
        self, spec: TaskSpec, device: torch.device, attn_implementation: AttnImplementation | None
    ) -> TaskModel[ExampleT]:
        """Load the model onto a device. Raises `InvalidInputError` if it does not fit the task."""

    @abstractmethod
    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Return the float32 tensors from which the first round starts. Raises `InvalidInputError`."""

    @abstractmethod
    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write a trained model and its model card into an existing folder. Raises `InvalidInputError`."""

    def initialize_from_texts(self, draft: TaskSpec, adapter: Tensors, public_texts: Path) -> Tensors:
        """Fit an initial adapter's LoRA A matrices to a file of public texts. Raises `InvalidInputError`."""
        raise InvalidInputError("public texts can initialize only LoRA on a causal language model")

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the names of each feature's histogram bins, for statistics. They depend on no record."""
        return {}

    def assign_bins(self, example: ExampleT) -> Sequence[int]:
        """Return the index of the example's bin for each feature of `list_bins`."""
        return ()


AnyKind = TaskKind[Any]
