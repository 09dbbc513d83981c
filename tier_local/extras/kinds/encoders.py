"""The kinds for text encoders such as BERT and ESM: sequence labels, token labels and frozen embeddings.

Shapes: B examples, T tokens, H hidden size.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import Field
from torch import Tensor, nn
from transformers import AutoTokenizer

from contracts.spec_model import SpecModel
from contracts.task import TaskSpec
from contracts.task.adapter import Adapter
from contracts.task.data import ModuleData, ShortName
from contracts.task.defaults import get_setting
from contracts.task.peft_config import PEFT_CONFIG_FILE
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.frozen_blocks import FrozenBlockCache
from tier_local.extras.kinds.pretrained import (
    attach_to_encoder,
    load_encoder,
    load_exported_encoder,
    save_encoder,
)
from tier_local.learning.data.cells import parse_list, parse_text
from tier_local.learning.data.disclosure import list_shared
from tier_local.learning.data.records import InvalidRecordError, Record
from tier_local.learning.kinds.base import DraftRequest, ExportOptions, Inspection
from tier_local.learning.kinds.export_check import ExportMismatchError
from tier_local.learning.kinds.facts import score_facts
from tier_local.learning.kinds.features import TOKEN_BINS, fit_max_tokens
from tier_local.learning.kinds.fields import FieldLayout
from tier_local.learning.kinds.language.private_recipe import count_needed_patients
from tier_local.learning.kinds.layers import PROBABILITIES, HiddenSizes, Mlp, save_onnx
from tier_local.learning.kinds.metrics import compute_entity_metrics, count_entities
from tier_local.learning.kinds.module import (
    IGNORE_INDEX,
    ArrayExample,
    Classifier,
    DraftDefaults,
    Fields,
    ModuleKind,
    ModuleModel,
)
from tier_local.learning.kinds.sample import Sample
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.model_files import copy_companion_files
from tier_local.learning.models.model_size import get_context_length
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.task_model import FACTS_ERROR_PER_NAT, Scores

_TEXT_COLUMNS = ("text", "sentence", "sequence", "note_text")
_CALL = """tokenizer = transformers.AutoTokenizer.from_pretrained(".")
logits = model(**tokenizer("Your text", truncation={truncation}, return_tensors="pt")).logits
probabilities = logits.softmax(dim=-1)"""
_PROBE = "Is 38.5 °C a Fever? "
_DEFAULT_TOKENS = 2046
_RESERVED_POSITIONS = 2
"""RoBERTa and ESM number their positions from 2."""
_OUTSIDE, _OUTSIDE_WEIGHT = "O", 0.25
"""Noise leaves a private tagger so unsure that at equal weights, this tag is nearly always the likeliest."""
_MIN_ENTITY_PATIENTS = 1000
"""At ε = 8."""
_RECORDS_PER_STEP = 8
"""Of one patient, in a drafted task."""


class TextOptions(SpecModel):
    """The maximum length of an example, and whether a longer record is left out or truncated."""

    max_tokens: Annotated[int, Field(ge=3, le=1 << 16)]
    too_long: Literal["skip", "cut"] = "skip"


class TagOptions(TextOptions):
    """Adds the tags that a word can have, such as `O`, `B-Disease` and `I-Disease`."""

    tags: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)]


class EmbeddingOptions(TextOptions):
    """Adds the hidden layers of the MLP."""

    hidden_sizes: HiddenSizes = (128,)


_OptionsT = TypeVar("_OptionsT", bound=TextOptions)


class _TextEncoder(ModuleKind[_OptionsT]):
    base_model = "required"
    model_folder: Path
    _tokenizer_options: ClassVar[Mapping[str, bool]] = {}

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        if self.options.max_tokens > (limit := _get_token_limit(self.model_folder)):
            raise InvalidInputError(f"data/options: max_tokens can be at most {limit} for this base model")
        self._tokenizer = self._load_tokenizer(self.model_folder)
        self._tokenizer.model_max_length = self.options.max_tokens
        self._vocab_size = getattr(load_config(self.model_folder), "vocab_size", len(self._tokenizer))

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Choose a length that fits the base model, and more than the default if the texts need it."""
        assert model_folder is not None
        tokenizer, lengths = cls._load_tokenizer(model_folder), []
        for row in rows:
            with suppress(InvalidRecordError):
                lengths.append(len(tokenizer(cls._read_text(row, data.inputs[0]), verbose=False).input_ids))
        return {
            "max_tokens": min(max(_DEFAULT_TOKENS, fit_max_tokens(lengths)), _get_token_limit(model_folder))
        }

    @classmethod
    def _load_tokenizer(cls, model_folder: Path) -> Any:
        try:
            return AutoTokenizer.from_pretrained(
                model_folder, local_files_only=True, trust_remote_code=False, **cls._tokenizer_options
            )
        except Exception as error:  # `tokenizers` raises plain Exception.
            raise InvalidInputError(f"the base model's tokenizer cannot be read: {error}") from error

    @staticmethod
    def _read_text(fields: Fields, column: str) -> str:
        return parse_text(column, fields[column])

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of the examples' lengths."""
        return {"tokens": TOKEN_BINS.names}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bin of an example's length."""
        return [TOKEN_BINS.assign(example.length)]

    def inspect(self, record: Record) -> Inspection:
        """Add how much of a truncated text is cut off."""
        found = super().inspect(record)
        if self.options.too_long != "cut":
            return found
        text = self._read_text(record.fields or {}, self.data.inputs[0])
        tokens = len(self._tokenizer(text, verbose=False).input_ids)
        return replace(found, cut_share=max(0, 1 - self.options.max_tokens / max(1, tokens)))

    def _synthesize_tokens(self) -> list[int]:
        length = self.options.max_tokens
        input_ids: list[int] = self._tokenizer("x " * length, truncation=True, max_length=length).input_ids
        return input_ids

    def _tokenize(self, text: str | list[str]) -> Any:
        if not text:
            raise InvalidRecordError(self.data.inputs[0], "empty")
        tokens = self._tokenizer(
            text,
            is_split_into_words=isinstance(text, list),
            truncation=self.options.too_long == "cut",
            verbose=False,
        )
        if len(tokens.input_ids) > self.options.max_tokens:
            reason = (
                f"longer than max_tokens ({self.options.max_tokens}); raise that option if the model allows, "
                "or truncate with --option too_long=cut"
            )
            raise InvalidRecordError(self.data.inputs[0], reason)
        if max(tokens.input_ids, default=0) >= self._vocab_size:
            # On a GPU the lookup would be a fatal CUDA error, which would end the whole job.
            raise InvalidRecordError(
                self.data.inputs[0], "the base model has no embedding for one of its tokens"
            )
        return tokens


class _FineTuned(_TextEncoder[_OptionsT]):
    _auto_class: ClassVar[str]

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        self._cache = FrozenBlockCache()

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return the logits for padded token ids."""
        is_token_BT = inputs != IGNORE_INDEX
        input_ids_BT = inputs.where(is_token_BT, self._tokenizer.pad_token_id or 0)
        with self._cache.skip_blocks(model, [row[row != IGNORE_INDEX] for row in inputs]):
            logits: Tensor = model(input_ids=input_ids_BT, attention_mask=is_token_BT.long()).logits
        return logits

    def attach(self, model: nn.Module, adapter: Adapter) -> AttachedAdapter:
        """Train LoRA matrices and the head, or all weights."""
        return attach_to_encoder(model, adapter, self.data.kind)

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Export for PEFT or Transformers."""
        self._tokenizer.save_pretrained(folder)
        call = _CALL.format(truncation=self.options.too_long == "cut")
        usage = save_encoder(model, self._auto_class, call, options, folder)
        if not (folder / PEFT_CONFIG_FILE).exists():
            copy_companion_files(self.model_folder, folder)
        return usage

    def load_export(self, options: ExportOptions, folder: Path) -> nn.Module:
        """Compare the exported tokenizer with the trainer's, and load the model."""
        tokenizer = AutoTokenizer.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
        text = " ".join([_PROBE, *self._tokenizer.get_added_vocab(), _PROBE * self.options.max_tokens])
        if tokenizer(text, truncation=True).input_ids != self._tokenizer(text, truncation=True).input_ids:
            raise ExportMismatchError(folder, "its token ids")
        labels = self.options.tags if isinstance(self.options, TagOptions) else self.data.labels or ()
        return load_exported_encoder(folder, self._auto_class, self.model_folder, labels)


class _SequenceClassifier(_TextEncoder[_OptionsT], Classifier[_OptionsT]):
    def parse(self, fields: Fields) -> tuple[list[int], int]:
        """Return the token ids, and the label's index."""
        (column,) = self.data.inputs
        return self._tokenize(parse_text(column, fields[column])).input_ids, self.parse_label(fields)

    def synthesize(self, label: int) -> tuple[list[int], int]:
        """Return a text of the greatest length."""
        return self._synthesize_tokens(), label


class TextClassification(_FineTuned[TextOptions], _SequenceClassifier[TextOptions]):
    """Predicts one label for a text."""

    options_type = TextOptions
    defaults = DraftDefaults(
        inputs=_TEXT_COLUMNS, learning_rate=5e-4, batch_size=16, epochs=1.0, use_lora=True
    )
    _auto_class = "AutoModelForSequenceClassification"

    def build_model(self) -> nn.Module:
        """Return the base model with a new classification head."""
        return load_encoder(self.model_folder, self._auto_class, self.labels)


class TokenClassification(_FineTuned[TagOptions]):
    """Predicts one tag for each word, from its first token, as in named-entity recognition."""

    options_type = TagOptions
    defaults = DraftDefaults(
        inputs=("words", "tokens"),
        target=("tags", "ner_tags", "labels"),
        learning_rate=1.5e-3,
        batch_size=10,
        epochs=1.0,
        use_lora=True,
    )
    _auto_class = "AutoModelForTokenClassification"
    # Byte-level tokenizers need this for text that is already split into words.
    _tokenizer_options: ClassVar[Mapping[str, bool]] = {"add_prefix_space": True}

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Also collect the tags that enough patients have."""
        by_patient = []
        for row in rows:
            with suppress(InvalidRecordError):
                by_patient.append(_parse_words(row, data.target))
        tags = list_shared(by_patient)
        if tags and all(map(str.isdecimal, tags)) and "tags" not in data.options:
            raise InvalidInputError(
                'the tags are numbers; name them in order: --option \'tags=["O", "B-X"]\''
            )
        return {**super().calibrate(data, rows, model_folder), "tags": tags}

    @classmethod
    def require_data(cls, request: DraftRequest) -> None:
        """Also refuse a private task in which too few patients have an entity."""
        quiet = replace(request, warn=lambda _: None)
        sample = Sample(quiet, cls.defaults.inputs, cls.defaults.target, has_labels=False)
        if request.epsilon is not None:
            _require_entities(sample, request.patients or sample.patients, request.epsilon)

    @staticmethod
    def _read_text(fields: Fields, column: str) -> str:
        return " ".join(_parse_words(fields, column))

    def parse(self, fields: Fields) -> tuple[list[int], list[int]]:
        """Return the token ids, and for each word's first token the index of its tag."""
        words, tags = (_parse_words(fields, column) for column in self.data.columns)
        by_name = {tag: index for index, tag in enumerate(self.options.tags)}
        known = {str(index): index for index in by_name.values()} | by_name
        if len(tags) != len(words) or not known.keys() >= set(tags):
            raise InvalidRecordError(self.data.target, "every word needs one of the task's tags")
        tokens = self._tokenize(words)
        targets, previous = [], None
        for word in tokens.word_ids():
            targets.append(IGNORE_INDEX if word in (None, previous) else known[tags[word]])
            previous = word
        if max(targets) < 0:
            raise InvalidRecordError(self.data.inputs[0], "empty")
        return tokens.input_ids, targets

    def synthesize(self, label: int) -> tuple[list[int], list[int]]:
        """Return a text of the greatest length, in which every token has the first tag."""
        input_ids = self._synthesize_tokens()
        return input_ids, [0] * len(input_ids)

    def build_model(self) -> nn.Module:
        """Return the base model with a new tagging head."""
        return load_encoder(self.model_folder, self._auto_class, self.options.tags)

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> ModuleModel:
        """In a calibrated task, let DP-SGD scale each gradient by its error, and favor entities."""
        model = super().load_model(spec, compute)
        if spec.is_calibrated:
            model.training_loss, model.error_per_nat = self._compute_weighted_loss, FACTS_ERROR_PER_NAT
        return model

    def _compute_weighted_loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        # A sum, so that a missed entity is as large an error in a long text as in a short one.
        weights = outputs.new_tensor([_OUTSIDE_WEIGHT if tag == _OUTSIDE else 1 for tag in self.options.tags])
        losses = nn.functional.cross_entropy(
            outputs.flatten(0, 1), targets.flatten(), weights, reduction="none"
        )
        return losses.view_as(targets).sum(dim=1)

    def count_labels(self, examples: Sequence[ArrayExample]) -> NDArray[np.int64]:
        """Count the words with each tag."""
        tags = np.concatenate([each.target for each in examples])
        return np.bincount(tags[tags != IGNORE_INDEX], minlength=len(self.options.tags))

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return the mean cross-entropy per word."""
        losses = nn.functional.cross_entropy(outputs.flatten(0, 1), targets.flatten(), reduction="none")
        return losses.view_as(targets).sum(dim=1) / (targets != IGNORE_INDEX).sum(dim=1)

    def metrics(self, outputs: Tensor, targets: Tensor) -> Mapping[str, float]:
        """Return F1, precision and recall of whole entities."""
        return compute_entity_metrics(outputs.argmax(dim=2), targets, self.options.tags)

    def list_scores(self) -> Mapping[str, float]:
        """Add the F1 of the entities."""
        return {"f1": 1.0, **super().list_scores()}

    def score(self, outputs: Tensor, example: ArrayExample) -> Scores:
        """Return the F1 of one record's entities, if it has or gets any, with its weight."""
        targets = torch.tensor(example.target)[None]
        predicted = outputs[None, : targets.shape[1]].argmax(dim=2).where(targets >= 0, targets)
        return {"f1": np.nan} | score_facts(*count_entities(predicted, targets, self.options.tags))

    def fill_target(self, fields: Fields) -> Fields:
        """Give every word the first tag."""
        words = _parse_words(fields, self.data.inputs[0])
        return {**fields, self.data.target: [self.options.tags[0]] * len(words)}

    def decode(self, outputs: Tensor, example: ArrayExample) -> Fields:
        """Return the tag of each word."""
        indices = outputs[np.flatnonzero(example.target != IGNORE_INDEX)].argmax(dim=1)
        return {"prediction": [self.options.tags[index] for index in indices]}

    def parse_input(self, layout: FieldLayout, fields: Fields) -> ArrayExample:
        """Refuse a row whose tags would not line up with its words."""
        example = super().parse_input(layout, fields)
        (column,) = self.data.inputs
        if (example.target != IGNORE_INDEX).sum() != len(_parse_words(fields, column)):
            raise InvalidRecordError(column, "a word is empty, or lies beyond max_tokens")
        return example

    def estimate_baseline(self, examples: Sequence[ArrayExample]) -> float:
        """Return the loss of predicting the tags' frequencies."""
        tags = np.concatenate([each.target[each.target >= 0] for each in examples])
        return float(-np.log(np.bincount(tags)[tags] / len(tags)).mean())

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of the examples' lengths, and of whether they have each tag."""
        return {**super().list_bins(), **{f"has {tag}": ("no", "yes") for tag in self.options.tags}}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bin of an example's length, and whether it has each tag."""
        has_tags = (int(index in example.target) for index in range(len(self.options.tags)))
        return [*super().assign_bins(example), *has_tags]


class EmbeddingModel(nn.Module):
    """An MLP on a frozen encoder's mean hidden state, which is computed once for each text."""

    def __init__(self, encoder: Any, hidden_sizes: Sequence[int], labels: int) -> None:
        super().__init__()
        self.encoder = encoder.requires_grad_(False)
        size = encoder.config.hidden_size
        self.head = nn.Sequential(nn.LayerNorm(size), Mlp(size, hidden_sizes, labels))
        self._embeddings: dict[bytes, Tensor] = {}

    def forward(self, input_ids_BT: Tensor) -> Tensor:
        """Return the logits for padded token ids."""
        logits: Tensor = self.head(
            torch.stack([self._embed(row[row != IGNORE_INDEX]) for row in input_ids_BT])
        )
        return logits

    def _embed(self, input_ids_T: Tensor) -> Tensor:
        # One text at a time, so that rounding does not depend on which others were cached.
        if (key := input_ids_T.cpu().numpy().tobytes()) not in self._embeddings:
            self._embeddings[key] = self.encoder(input_ids=input_ids_T[None]).last_hidden_state[0].mean(dim=0)
        return self._embeddings[key]


class EmbeddingClassification(_SequenceClassifier[EmbeddingOptions]):
    """Predicts one label for a text from frozen embeddings. Only the MLP is trained and exchanged."""

    options_type = EmbeddingOptions
    defaults = DraftDefaults(inputs=_TEXT_COLUMNS)

    def build_model(self) -> nn.Module:
        """Return the frozen base model with a new MLP."""
        encoder = load_encoder(self.model_folder, "AutoModel")
        return EmbeddingModel(encoder, self.options.hidden_sizes, len(self.labels))

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Export the MLP to ONNX."""
        description = (
            "`inputs` is the mean of the unchanged base model's `last_hidden_state` over a text's tokens, "
            f"of which there are at most {self.options.max_tokens}."
        )
        size = load_config(self.model_folder).hidden_size
        return save_onnx(model.get_submodule("head"), [size], description, folder, PROBABILITIES)

    def load_export(self, options: ExportOptions, folder: Path) -> nn.Module:
        """Put the exported MLP on the base model."""
        model = self.build_model()
        model.head = super().load_export(options, folder)
        return model


def _require_entities(sample: Sample, patients: int, epsilon: float) -> None:
    """Raise `InvalidInputError` if the noise would leave a tagger with little or nothing to find."""
    tags = get_setting(sample.section, "options.tags")
    outside, has_entity = {_OUTSIDE}, []
    if isinstance(tags, list | tuple) and _OUTSIDE in tags:
        outside.add(str(tags.index(_OUTSIDE)))
    for row in sample.rows:
        with suppress(InvalidRecordError):
            has_entity.append(not outside.issuperset(_parse_words(row, sample.section["target"])))
    if not any(has_entity):
        # The draft fails later, for lack of usable records or of a second tag.
        return
    # The sample has one record of each patient.
    share = 1 - (1 - float(np.mean(has_entity))) ** min(_RECORDS_PER_STEP, sample.records / sample.patients)
    if share * patients < (needed := count_needed_patients(epsilon, _MIN_ENTITY_PATIENTS)):
        raise InvalidInputError(
            f"with differential privacy at ε = {epsilon:g}, a tagger needs about {needed:,} patients with an "
            f"entity in all hospitals together. That takes about {math.ceil(needed / share):,} patients like "
            f"these, but there are {patients:,}, from whom the model would learn to find too little. If the "
            "hospitals have more than this sample, state their number with --patients. Otherwise add "
            "hospitals, or pass --no-private (in Python, private=False)"
        )


def _get_token_limit(folder: Path) -> int:
    positions = get_context_length(folder)
    return _DEFAULT_TOKENS if positions is None else positions - _RESERVED_POSITIONS


def _parse_words(fields: Fields, column: str) -> list[str]:
    return [parse_text(column, each) for each in parse_list(column, fields[column])]
