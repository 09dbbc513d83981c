"""The interface between the federation and a kind of task.

Code outside this package uses only this interface, and never tests which kind it has.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import Data
from contracts.task.tags import Tags
from tier_local.data.records import Record
from tier_local.errors import InvalidInputError
from tier_local.training.task_model import ExampleT, ModelLoader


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


class TaskKind(ModelLoader[ExampleT]):
    """A kind of task, set up for one task's data section and base model. Get one from `load_kind`.

    To write a kind, subclass `collegium.plugin.ModuleKind`, which implements all of this from four
    short methods.

    Attributes:
        example_type: The class of the examples, which a site's workers rebuild from their fields.
        data: The `data` section of the task spec.
        model_folder: Local folder of the base model; None if the task trains from scratch.
    """

    example_type: type[ExampleT]
    data: Data
    model_folder: Path | None

    @property
    def tags(self) -> Tags:
        """The properties that the hub and the hospitals' policies know too."""
        return self.data.tags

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
