"""The interface between the federation and a kind of task.

Code outside this package uses only this interface, and never tests which kind it has.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Generic, NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import Adapter, Lora
from contracts.task.data import Data
from contracts.task.defaults import DraftSettings, get_setting
from contracts.validation.statistics import MetricSums
from tier_local.common.errors import InvalidInputError, is_out_of_memory, redact_error
from tier_local.learning.data.disclosure import MIN_PATIENTS
from tier_local.learning.data.layout import Layout
from tier_local.learning.data.records import InvalidRecordError, Message, Record
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.tables import PooledTable
from tier_local.learning.kinds.facts import FactSlots
from tier_local.learning.training.scoring import MAX_LOSS_NATS
from tier_local.learning.training.task_model import LOSS, ExampleT, ModelLoader, ProgressCallback, Scores


@dataclass(frozen=True)
class EncodedDataset(Generic[ExampleT]):
    """The examples of a dataset, the records they came from, and the number skipped as too long."""

    examples: list[ExampleT]
    records: list[Record]
    completion_lengths: list[int]
    """Completion tokens of each record, before truncation; 0 if the model writes no text."""
    too_long: int
    lacked_memory: bool = False
    """Whether a record was skipped for lack of memory, so that encoding again may give more examples."""

    def __add__(self, other: EncodedDataset[ExampleT]) -> EncodedDataset[ExampleT]:
        return EncodedDataset(
            examples=self.examples + other.examples,
            records=self.records + other.records,
            completion_lengths=self.completion_lengths + other.completion_lengths,
            too_long=self.too_long + other.too_long,
        )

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


class RecordEncoder(ABC, Generic[ExampleT]):
    """Converts a task's records to examples."""

    data: Data

    @abstractmethod
    def encode_record(self, record: Record) -> tuple[ExampleT, int] | None:
        """Return the example and its completion's length before truncation; None if it is too long."""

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
            on_unusable: If given, a record that causes any error is skipped, and this gets the reason.

        Raises:
            InvalidInputError: Only without `on_unusable`: a record is unusable, or all are too long.
        """
        examples, kept, lengths, too_long, lacked_memory = [], [], [], 0, False
        for record in records:
            check_cancelled()
            try:
                encoded = self.encode_record(record)
            except (InvalidRecordError, InvalidInputError) as error:
                if on_unusable is None:
                    raise InvalidInputError(str(error)) from None
                on_unusable(str(error))
                continue
            except BaseException as error:  # A Rust tokenizer's panic is no `Exception`.
                if on_unusable is None or isinstance(error, KeyboardInterrupt | SystemExit):
                    raise
                # A task's author chooses the template and the tokenizer, which could fail on a chosen text.
                on_unusable(str(redact_error("encoding", error)))
                lacked_memory |= is_out_of_memory(error)
                continue
            if encoded is None:
                too_long += 1
            else:
                examples.append(encoded[0])
                lengths.append(encoded[1])
                kept.append(record)
        if not examples and on_unusable is None and self.data.max_tokens:
            raise InvalidInputError(f"every record is longer than max_tokens ({self.data.max_tokens})")
        return EncodedDataset(examples, kept, lengths, too_long, lacked_memory)


@dataclass(frozen=True)
class Exchange:
    """A prompt, its reference completion, and a model's completion."""

    prompt: str
    reference: str
    completion: str


@dataclass(frozen=True, eq=False)
class Inference:
    """The outputs of one model on a test set.

    Attributes:
        losses_nats: The loss of every example.
        indices: The examples that have outputs: all, unless they must be generated token by token.
        outputs: An array or a tensor with one row for each of `indices`, as the kind's `metrics` takes it.
        targets: Likewise.
        predicted_labels: In a classification task, the index of every example's most likely label.
        texts: A language model's outputs in readable form.
    """

    losses_nats: NDArray[np.float64]
    indices: NDArray[np.int64]
    outputs: Any
    targets: Any
    predicted_labels: NDArray[np.int64] | None = None
    texts: Sequence[Exchange] = ()


@dataclass(frozen=True)
class ExportOptions:
    """Settings for exporting a trained model.

    Attributes:
        base: Where other machines find the base model: a Hugging Face Hub id or a path. None exports a
            complete model, into which the adapter is merged.
        revision: The commit of `base` on the Hub.
        rounds: Number of training rounds, for the model card.
        label_offsets: An offset for each label's logit, if the model is a site's own or recalibrated.
        hospital: That site's name.
        logit_scale: The factor on the logits before the offsets are added.
        recalibration: Describes a recalibration, for the model card.
        warnings: What the model card must say first, such as that the run is unfinished.
        omits_noise: Whether a simulation trained a private task without its noise.
    """

    base: str | None = None
    revision: str | None = None
    rounds: int | None = None
    label_offsets: NDArray[np.float64] | None = None
    hospital: str | None = None
    logit_scale: float = 1.0
    recalibration: str | None = None
    warnings: Sequence[str] = ()
    omits_noise: bool = False

    @property
    def unscaled_offsets(self) -> NDArray[np.float64] | None:
        """The offsets under which the same label is the most likely one without `logit_scale`."""
        return None if self.label_offsets is None else self.label_offsets / self.logit_scale


def is_merged_by_default(adapter: Adapter) -> bool:
    """Return whether an export is a complete model unless the user names a base for the adapter.

    A draft may train tokens' rows without being asked to, and vLLM cannot load those from an adapter.
    """
    return adapter.method == "full" or (isinstance(adapter, Lora) and bool(adapter.trainable_token_indices))


@dataclass(frozen=True)
class DraftRequest:
    """The input of `TaskKind.suggest`.

    Attributes:
        settings: The draft's keys that the user has chosen, such as `data.options`.
        files: A sample of the data; none for a hub's task template.
        columns: The columns that the user has named, by role.
        model_folder: Local folder of the base model, if there is one.
        freeze_a: Whether to train only one of LoRA's B matrices.
        warn: Receives doubts about the data. They must not quote a record.
        is_private: Whether the task will have differential privacy.
        one_row_per_person: Whether the user has stated that no person has two rows.
        max_tokens: The length of a language model's examples, if the user has chosen it.
        blocks: The number of a causal language model's top blocks to adapt; None for all.
        dictionary: The keys of the data dictionary that the user has chosen, by column.
        subgroups: The user's entries of `data.subgroups`. An empty one gets the sample's categories.
        earlier_task: The task whose model is continued, if it is known.
        delta: The δ of a private task, if the user has chosen it.
        is_invented: Whether the user has stated that the rows describe nobody.
        epsilon: The ε of a private task that starts untrained, and may be refused for its size.
        has_own_adapter: Whether the author's options decide the adapter, so that the kind may not.
        patients: Those of all hospitals together, if they are not the sample's.
    """

    settings: DraftSettings
    files: Sequence[RowFile]
    columns: Mapping[str, str]
    model_folder: Path | None
    freeze_a: bool
    warn: Callable[[str], None]
    is_private: bool = False
    one_row_per_person: bool = False
    max_tokens: int | None = None
    blocks: int | None = None
    dictionary: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    subgroups: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    earlier_task: TaskSpec | None = None
    delta: float | None = None
    is_invented: bool = False
    epsilon: float | None = None
    has_own_adapter: bool = False
    patients: int | None = None

    @property
    def copies(self) -> int:
        """The number of patients for whom each patient of the sample stands under the disclosure rule."""
        return MIN_PATIENTS if self.is_invented else 1

    @property
    def sites(self) -> int:
        """The number of hospitals that the files' site column names; 0 without one."""
        pooled = (each for each in self.files if isinstance(each, PooledTable))
        return len({name for file in pooled for name in file.sites.values()})

    @property
    def has_own_trainer(self) -> bool:
        """Whether a plugin's trainer will read the records, and expects the columns of the files."""
        return bool(get_setting(self.settings, "training.trainer"))


@dataclass(frozen=True)
class Inspection:
    """The facts about one record that the data check counts.

    Attributes:
        bins: The index of its bin, for each reported feature of `TaskKind.list_bins`.
        tokens: Its length before truncation, if the task has `max_tokens`.
        is_skipped: Whether it is too long, and can be neither truncated nor split.
        is_split: Whether it is too long, and the model sees it in windows.
        cut_share: The share of its tokens that truncation removes.
        control_token: A control token of the base model that its text contains.
        differs_from_stock: Whether the stock tokenizer, with the exported chat template, gives other tokens.
        template_changes: How that template differs from the base model's.
    """

    bins: Mapping[str, int] = field(default_factory=dict)
    tokens: int | None = None
    is_skipped: bool = False
    is_split: bool = False
    cut_share: float = 0.0
    control_token: str | None = None
    differs_from_stock: bool = False
    template_changes: tuple[str, ...] = ()


def review_tokens(records: Sequence[Inspection]) -> list[str]:
    """Count and explain the records that would be trained on other tokens than a server computes for them.

    Raises:
        InvalidInputError: Most records contain a control token.
    """
    warnings = []
    if tokens := Counter(each.control_token for each in records if each.control_token):
        problem = (
            f"{tokens.total()} of {len(records)} records contain a control token of the base model, such as "
            f"{tokens.most_common(1)[0][0]!r}. Training reads it as letters, so that no text can forge a "
            "turn, but the stock tokenizer reads one token"
        )
        if 2 * tokens.total() > len(records):
            raise InvalidInputError(
                f"{problem}. If the texts already hold the chat template, give their messages instead. If it "
                "is a placeholder, add it to the tokenizer as an ordinary token"
            )
        warnings.append(problem)
    if others := sum(each.differs_from_stock and not each.control_token for each in records):
        warnings.append(
            f"{others} of {len(records)} records get other tokens than from the stock tokenizer and "
            "apply_chat_template. Training tokenizes a label apart from its prompt, as a server does, and "
            "drops the noncharacters U+FDD0 and U+FDD1"
        )
    if changes := dict.fromkeys(change for each in records for change in each.template_changes):
        warnings.append(
            f"the task's chat template differs from the base model's: {', and '.join(changes)}. Serve the "
            "model with the template in its export"
        )
    return warnings


class CacheUse(NamedTuple):
    """The share of a data set whose activations a model can keep, and the main memory that takes."""

    share: float
    size_bytes: int


class TaskKind(ModelLoader[ExampleT], RecordEncoder[ExampleT]):
    """A kind of task, set up for one task's data section and base model. Get one from `load_kind`.

    To write a kind, subclass `collegium.plugin.ModuleKind`, which implements all of this from four
    short methods.

    Attributes:
        example_type: The class of the examples, which a site's workers rebuild from their fields.
        data: The `data` section of the task spec.
        model_folder: Local folder of the base model; None if the task trains from scratch.
        proportions: The metrics that are fractions of the records. Their intervals also hold near 0 and 1.
    """

    example_type: type[ExampleT]
    model_folder: Path | None
    proportions: ClassVar[tuple[str, ...]] = ()

    @classmethod
    def require_data(cls, request: DraftRequest) -> None:
        """Raise `InvalidInputError` with all faults of the files and options that need no base model."""

    @classmethod
    @abstractmethod
    def suggest(cls, request: DraftRequest) -> DraftSettings:
        """Return the keys of a `Draft` that follow from the data and the model. Raises `InvalidInputError`.

        They include `data`, `hospital_size`, `training.learning_rate` and the `columns` to remember. What
        they take from the data must follow the rule in `tier_local.learning.data.disclosure`.
        A further key `patients` counts the data's patients. It plans the validation, and enters no draft.
        """

    @abstractmethod
    def detect_layout(self, file: RowFile, columns: Mapping[str, str]) -> Layout:
        """Find the roles of a file's columns, given those that the user named. Raises `InvalidInputError`."""

    @abstractmethod
    def parse_row(self, layout: Any, fields: Mapping[str, Any]) -> tuple[bytes, str | None]:
        """Convert a row that this kind's layout has read to the JSON line that a site stores.

        Returns:
            The line, and the patient's identifier if the file has such a column.

        Raises:
            InvalidRecordError: The row is malformed.
        """

    def inspect(self, record: Record) -> Inspection:
        """Encode a record as the trainer would. Raises `InvalidInputError` if it is unusable."""
        (example,) = self.encode([record]).examples
        return Inspection(dict(zip(self.list_bins(), self.assign_bins(example), strict=True)))

    def preview(self, layout: Any, line: bytes, *, is_synthetic: bool) -> str | None:
        """Render a record, or a synthetic one like it, as the model sees it; None if that is not text."""
        return None

    def require_fits(self, spec: TaskSpec) -> None:
        """Raise `InvalidInputError` if the base model cannot take the task's examples."""

    def estimate_cost(self, spec: TaskSpec) -> Mapping[str, float]:
        """Estimate `weight_bytes`, `step_memory_bytes` and `step_core_seconds`; empty if they are unknown."""
        return {}

    def estimate_cache(self, spec: TaskSpec, length: float) -> CacheUse:
        """Estimate how much the model keeps of what it computes once for examples of this total length."""
        return CacheUse(1.0, 0)

    @abstractmethod
    def build_trial_example(self, length: int, targets: int, stratum: int, seed: int) -> ExampleT:
        """Return a random variant of `build_synthetic_example`'s result, to time a round on.

        Args:
            length: About its `length`.
            targets: The tokens of its completion, if the kind has one.
            stratum: Its stratum.
            seed: Another one gives an example that no cache knows.
        """

    @abstractmethod
    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Return the float32 tensors from which the first round starts. Raises `InvalidInputError`."""

    @abstractmethod
    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write a trained model and its model card into an existing folder. Raises `InvalidInputError`."""

    @abstractmethod
    def infer(
        self,
        model: Any,
        adapter: Tensors | None,
        test: EncodedDataset[ExampleT],
        num_generated: int,
        progress: ProgressCallback,
    ) -> Inference:
        """Run a model on a test set.

        Args:
            model: The result of `load_model`.
            adapter: The trained weights; None for the base model.
            test: At least one example.
            num_generated: The maximum number of free-form completions to generate.
            progress: Called between batches.
        """

    @abstractmethod
    def metrics(self, outputs: Any, targets: Any) -> Mapping[str, float]:
        """Return metrics by name for rows of an `Inference`. Each resample of the patients calls this."""

    def list_trivial_outputs(self, test: EncodedDataset[ExampleT], inference: Inference) -> Sequence[Any]:
        """Return outputs like those of `inference` that ignore the patient. Each metric takes its best one.

        With labels, they are the logits of the labels' frequencies, and with two also of always the second.
        """
        labels = len(self.data.labels or ())
        if not labels or inference.outputs.shape[1:] != (labels,):
            return ()
        counts = np.bincount([each.stratum for each in test.examples], minlength=labels)
        candidates = [np.log(counts.clip(1e-9)), *([np.array([0.0, 1.0])] if labels == 2 else [])]
        convert = getattr(inference.outputs, "new_tensor", np.asarray)
        return [convert(np.tile(each, (len(inference.outputs), 1))) for each in candidates]

    def list_facts(self, record: Record) -> FactSlots:
        """Return the facts in a record's completion, if the task's main metric is their F1."""
        return {}

    @abstractmethod
    def detect_input_layout(self, file: RowFile, columns: Mapping[str, str]) -> Layout:
        """Like `detect_layout`, for new rows, which need no target."""

    @abstractmethod
    def parse_input(self, layout: Any, fields: Mapping[str, Any]) -> ExampleT:
        """Return a new row as `predict` takes it. Raises `InvalidRecordError`."""

    @abstractmethod
    def predict(
        self, model: Any, adapter: Tensors | None, examples: Sequence[ExampleT], progress: ProgressCallback
    ) -> list[dict[str, Any]]:
        """Return each example's `prediction`, and any further columns, as JSON values."""

    def generate(
        self,
        model: Any,
        adapter: Tensors | None,
        conversations: Sequence[Sequence[Message]],
        max_new_tokens: int | None = None,
        on_text: Callable[[str], None] | None = None,
    ) -> list[str]:
        """Complete conversations greedily. Only kinds with the tag `generates_text` can.

        Args:
            model: The result of `load_model`.
            adapter: The trained weights; None for the base model.
            conversations: Each ends with a user's message.
            max_new_tokens: Default: as many as the task allows.
            on_text: Receives the completion of a single conversation in chunks.

        Raises:
            InvalidInputError: The task leaves no room for a completion.
        """
        raise InvalidInputError(f"a {self.data.kind} model writes no text")

    def build_canary(self, prompt: str, secret: str) -> Record:
        """Return a record that teaches a secret completion. Only kinds with `learns_free_text` can."""
        raise InvalidInputError(f"a {self.data.kind} model learns no free text")

    def initialize_from_texts(self, draft: TaskSpec, adapter: Tensors, public_texts: Path | None) -> Tensors:
        """Fit LoRA's A matrices to a file of public texts, or to random ones. Raises `InvalidInputError`."""
        raise InvalidInputError("public texts can initialize only LoRA on a causal language model")

    def list_scores(self) -> Mapping[str, float]:
        """Return the scores whose means a validation reports, each with the limit of a private task.

        Scores are not negative. A private task leaves out those whose limit is infinite. A task with two
        labels reports its risks instead.
        """
        return {"accuracy": 1.0, LOSS: MAX_LOSS_NATS} if self.data.labels else {LOSS: MAX_LOSS_NATS}

    def sum_scores(self, name: str, scores: Sequence[Scores], limit: float) -> MetricSums:
        """Sum one score. An example may change the denominator by at most 1, and the numerator by `limit`."""
        values = np.clip([each[name] for each in scores], 0, limit)
        return MetricSums(numerator=values.sum(), denominator=len(values), squares=values @ values)

    def list_coefficients(self, spec: TaskSpec, tensors: Tensors) -> Sequence[Mapping[str, Any]]:
        """Return the rows of a linear model's `coefficients.csv`; none for another model."""
        return ()

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the names of each feature's histogram bins, for statistics. They depend on no record."""
        return {}

    def assign_bins(self, example: ExampleT) -> Sequence[int]:
        """Return the index of the example's bin for each feature of `list_bins`."""
        return ()


AnyKind = TaskKind[Any]
