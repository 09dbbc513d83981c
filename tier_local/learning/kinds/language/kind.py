"""The kinds `chat`, `choices` and `text`, which fine-tune a causal language model."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import torch
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.sanitize import sanitize_text
from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import (
    ChatData,
    ChoicesData,
    LanguageData,
    TextData,
    get_json_schema,
    get_label_shares,
    get_strata,
    list_metrics,
)
from contracts.task.defaults import DraftSettings
from contracts.task.label_shares import LORA_B
from contracts.task.training import BUILTIN_TRAINER
from contracts.validation.statistics import SUPPORTED_NUMBERS
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError, Message, Record, RecordReader, sample_evenly
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.base import (
    CacheUse,
    DraftRequest,
    EncodedDataset,
    Exchange,
    ExportOptions,
    Inference,
    Inspection,
    TaskKind,
)
from tier_local.learning.kinds.facts import FactSlots
from tier_local.learning.kinds.features import TOKEN_BINS
from tier_local.learning.kinds.language import generation, public_init, text_metrics
from tier_local.learning.kinds.language.activation_cache import MAX_BYTES
from tier_local.learning.kinds.language.columns import detect_columns, resolve_roles
from tier_local.learning.kinds.language.encoding import Encoder, Example
from tier_local.learning.kinds.language.export import export_model
from tier_local.learning.kinds.language.extraction import (
    Extraction,
    average_scores,
    build_constant_json,
    parse_facts,
)
from tier_local.learning.kinds.language.layouts import ConversationLayout, build_synthetic_conversation
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.kinds.language.objectives import NextTokenObjective
from tier_local.learning.kinds.language.sizing import estimate_cached_token_bytes, estimate_step_cost
from tier_local.learning.kinds.language.suggestions import require_data, suggest_settings
from tier_local.learning.kinds.metrics import compute_risk_metrics, decode_logits, score_logits
from tier_local.learning.models.auto_class import load_config, resolve_auto_class
from tier_local.learning.models.float16 import require_no_overflow
from tier_local.learning.models.language_model import load_model, require_precision
from tier_local.learning.models.model_size import estimate_weight_bytes, get_context_length
from tier_local.learning.models.tokenizer import get_control_tokens, load_tokenizer
from tier_local.learning.training.adapters import create_initial_adapter
from tier_local.learning.training.label_prior import Shift
from tier_local.learning.training.task_model import LOSS, ProgressCallback, Scores, ShardedModel

_TRIAL_VOCABULARY = 1000
_REFERENCE_FACTOR = 4
"""A scored completion may be this many times as long as its reference, or fill `planned_tokens`."""


class CausalLm(TaskKind[Example]):
    """A causal language model. It has its own backward pass, because a batch's logits do not fit in memory.

    Raises:
        InvalidInputError: The base model is no causal language model, or cannot represent the task.
    """

    example_type = Example
    proportions: ClassVar[tuple[str, ...]] = ("accuracy", "exact_match", "truncated", "valid_json")
    data: LanguageData
    model_folder: Path
    _extraction: Extraction | None = None

    def __init__(self, data: LanguageData, model_folder: Path) -> None:
        resolve_auto_class(load_config(model_folder))
        self.model_folder, self.tokenizer = model_folder, load_tokenizer(model_folder)
        self.data, self.encoder = data, Encoder.load(self.tokenizer, data, model_folder)
        if (schema := get_json_schema(data)) is not None:
            self._extraction = Extraction(schema)

    @classmethod
    def require_data(cls, request: DraftRequest) -> None:
        """Look for the prompts, the completions, the images and the patients."""
        require_data(request)

    @classmethod
    def suggest(cls, request: DraftRequest) -> DraftSettings:
        """Choose between `chat`, `choices` and `text`, and fit `max_tokens` to the records."""
        return suggest_settings(request)

    def detect_layout(self, file: RowFile, columns: Mapping[str, str]) -> ConversationLayout:
        """Find the prompt and the completion, or the messages."""
        # One hospital's lists must not be read differently from another's.
        multi_label = False if self._extraction else getattr(self.data, "multi_label", False) or None
        return ConversationLayout.detect(file, self._name_image(columns), multi_label)

    def parse_row(self, layout: ConversationLayout, fields: Mapping[str, Any]) -> tuple[bytes, str | None]:
        """Convert a row to messages, or to a text and its label."""
        conversation = layout.parse_row(fields, extraction=self._extraction)
        line = conversation.to_json_line(self.data)
        if roles := self.data.trainer_roles:
            line = layout.add_trainer_columns(line, fields, roles)
        return line, conversation.patient

    def inspect(self, record: Record) -> Inspection:
        """Count a record's tokens, and compare them with the stock tokenizer's."""
        return self.encoder.inspect(record, self.encoder.encode_untruncated(record))

    def preview(self, layout: ConversationLayout, line: bytes, *, is_synthetic: bool) -> str:
        """Decode a record's tokens, with ⟦ and ⟧ around those in the loss mask."""
        if is_synthetic:
            conversation = build_synthetic_conversation(line, self.data, "options" in layout.columns)
            line = replace(conversation, image=self.encoder.synthetic_image).to_json_line(self.data)
        full = self.encoder.encode_untruncated(record := RecordReader(self.data).record(line))
        example = self.encoder.truncate(record, full)
        windows = [full] if example is None else self.encoder.split(example)
        return "\n\n--- next window ---\n\n".join(map(self._mark_targets, windows))

    def _mark_targets(self, example: Example) -> str:
        row = NextTokenObjective(self.encoder.label_token_ids).training_row(example)
        parts = []
        for is_target, span in groupby(range(row.length), key=lambda index: row.loss_mask[index]):
            tokens = row.input_ids[list(span)].tolist()
            text = self.tokenizer.decode(tokens, clean_up_tokenization_spaces=False)
            parts.append(f"⟦{text}⟧" if is_target else text)
        text, images = "".join(parts), self.encoder.images
        return sanitize_text(text.replace(images.expansion.strip(), "[image]") if images else text)

    def require_fits(self, spec: TaskSpec) -> None:
        """Check the task's prompts and precision, and compare `max_tokens` with the model's context."""
        require_no_overflow(load_config(self.model_folder), spec.base_model.precision)
        require_precision(self.model_folder, spec.base_model.precision)
        labels = getattr(self.data, "completions", ())
        prompts = " ".join([self.data.system or "", getattr(self.data, "prompt", ""), *labels])
        if token := next((each for each in get_control_tokens(self.tokenizer) if each in prompts), None):
            raise InvalidInputError(
                f"data: the task's prompt or a label contains the control token {token!r}, which an "
                "exported model would not read as text; remove it"
            )
        if self.data.image:
            if not isinstance(spec.adapter, Lora) or spec.training.trainer != BUILTIN_TRAINER:
                raise InvalidInputError("data/image: a task with images needs LoRA and the built-in trainer")
            # Fails if an image leaves no room for text.
            self.build_synthetic_example(0)
        context_length = get_context_length(self.model_folder)
        longest = self.data.max_tokens + getattr(spec.adapter, "num_virtual_tokens", 0)
        # Beyond it, models with learned position embeddings fail, and others degrade.
        if context_length is not None and longest > context_length:
            raise InvalidInputError(
                f"data/max_tokens: the task allows {longest} tokens, but the base model's context length is "
                f"{context_length}; lower max_tokens"
            )

    def estimate_cost(self, spec: TaskSpec) -> Mapping[str, float]:
        """Estimate a step on long records from the model's configuration."""
        step = estimate_step_cost(spec, self.model_folder)._asdict()
        weight_bytes = estimate_weight_bytes(self.model_folder, spec.base_model.precision)
        return {"weight_bytes": weight_bytes} | {f"step_{name}": value for name, value in step.items()}

    def encode_record(self, record: Record) -> tuple[Example, int] | None:
        """Apply the chat template, tokenize, and build the loss mask."""
        return self.encoder.encode_record(record)

    def split_example(self, example: Example) -> Sequence[Example]:
        """Return windows of at most `max_tokens`."""
        return self.encoder.split(example)

    def build_synthetic_example(self, stratum: int) -> Example:
        """Return an example of `planned_tokens` tokens."""
        return self.encoder.build_synthetic_example(stratum)

    def build_trial_example(self, length: int, targets: int, stratum: int, seed: int) -> Example:
        """Return random tokens after those of any image."""
        example, images = self.encoder.build_synthetic_example(stratum), self.encoder.images
        start = int(np.flatnonzero(example.input_ids != example.input_ids[-1])[-1]) + 1 if images else 0
        length = max(length, start + 2)
        ordinary = np.setdiff1d(np.arange(_TRIAL_VOCABULARY), list(self.tokenizer.added_tokens_decoder))
        ordinary = ordinary[ordinary < len(self.tokenizer)]
        input_ids = np.random.default_rng(seed).choice(ordinary, length).astype(np.int32)
        input_ids[:start] = example.input_ids[:start]
        first_target = length if self.data.labels else max(1, start, length - max(1, targets))
        return Example(input_ids, np.arange(length) >= first_target, stratum, image=example.image)

    def estimate_cache(self, spec: TaskSpec, length: float) -> CacheUse:
        """Estimate the cached output of the frozen blocks."""
        needed_bytes = length * estimate_cached_token_bytes(spec, self.model_folder)
        return CacheUse(min(1.0, MAX_BYTES / max(1, needed_bytes)), int(min(MAX_BYTES, needed_bytes)))

    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> CausalLmModel:
        """Load the base model, and attach the task's adapter."""
        return CausalLmModel(self.model_folder, spec, self.encoder, compute)

    def load_sharded_model(self, spec: TaskSpec, compute: ComputeOptions) -> ShardedModel[Example]:
        """Load this rank's shard of each frozen block."""
        # Imported late, because only workers need FSDP.
        from tier_local.learning.kinds.language.sharded_model import ShardedCausalLmModel

        return ShardedCausalLmModel(self.model_folder, spec, self.encoder, compute)

    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Load the base model on the CPU, and return a new adapter for it."""
        self.require_fits(draft)
        base = load_model(self.model_folder, draft.base_model.precision, torch.device("cpu"))
        return create_initial_adapter(draft.adapter, base, draft.training.seed)

    def initialize_from_texts(self, draft: TaskSpec, adapter: Tensors, public_texts: Path | None) -> Tensors:
        """Run the texts through the base model, on a GPU if there is one, and fit LoRA's A to them."""
        if not isinstance(draft.adapter, Lora):
            return super().initialize_from_texts(draft, adapter, public_texts)
        if draft.adapter.adapts_head:
            raise InvalidInputError(
                "A cannot be fitted on lm_head; remove that, or public_texts and freeze_a"
            )
        if public_texts is None:
            records = public_init.generate_random_records(
                self.tokenizer, draft.data, draft.adapter.rank, draft.training.seed
            )
            examples = list(map(self.encoder.encode_untruncated, records))
        else:
            whole = self.encode(public_init.read_public_texts(public_texts, draft.data)).examples
            examples = [window for each in whole for window in self.split_example(each)]
        model = self.load_model(draft, ComputeOptions())
        adapter = public_init.initialize_from_texts(model, adapter, examples)
        shares = get_label_shares(draft.data)
        if draft.training.start_at_label_counts and (labels := draft.data.labels):
            shares = (1 / len(labels),) * len(labels)
        if not (draft.is_calibrated and draft.adapter.freeze_a and shares):
            return adapter
        adapter = public_init.start_at_label_shares(model, adapter, examples, shares)
        # A longer label is less likely only until its later tokens are learnt.
        if draft.training.start_at_label_counts and len({*map(len, self.encoder.label_token_ids)}) == 1:
            return public_init.remove_label_bias(model, adapter, examples)
        return adapter

    def fit_label_prior(self, model: CausalLmModel, adapter: Tensors, shares: Sequence[float]) -> Shift:
        """Fit the first column of the last B to random texts. A must have been fitted, and be frozen."""
        return public_init.fit_shift(model, adapter, self._generate_shift_examples(), shares)

    def read_label_prior(self, model: CausalLmModel, adapter: Tensors) -> Sequence[float] | None:
        """Classify those random texts with only the first column of each B."""
        # The other columns learn a label's later tokens.
        if any(len(each) > 1 for each in self.encoder.label_token_ids):
            return None
        columns = {
            name: each * (np.arange(each.shape[1]) == 0)
            for name, each in adapter.items()
            if name.endswith(LORA_B)
        }
        logs_BS = model.classify({**adapter, **columns}, self._generate_shift_examples(), lambda *_: None)
        return list(map(float, logs_BS.mean(axis=0)))

    def _generate_shift_examples(self) -> list[Example]:
        records = public_init.generate_random_records(
            self.tokenizer, self.data, public_init.SHIFT_TEXTS // 2, 0
        )
        return list(map(self.encoder.encode_untruncated, records))

    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write a PEFT adapter or a merged Transformers model, with the chat template used in training."""
        export_model(spec, tensors, self.model_folder, options, folder)

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of the examples' lengths."""
        return {"tokens": TOKEN_BINS.names}

    def assign_bins(self, example: Example) -> Sequence[int]:
        """Return the bin of an example's length."""
        return [TOKEN_BINS.assign(example.length)]

    def infer(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        test: EncodedDataset[Example],
        num_generated: int,
        progress: ProgressCallback,
    ) -> Inference:
        """Return the labels' log-probabilities, or generate the last turn of some conversations."""
        if isinstance(self.data, ChoicesData):
            return _read_labels(self.data, test.records, model.classify(adapter, test.examples, progress))
        losses = model.evaluate({"model": adapter}, test.examples, progress, separately=False)["model"]
        chosen = sample_evenly(
            range(len(test.records)), num_generated if isinstance(self.data, ChatData) else 0
        )
        prompts = {index: self._encode_prompt(test.records[index]) for index in chosen}
        prompts = {
            index: prompt
            for index, prompt in prompts.items()
            if self._is_scored(test.examples[index], prompt)
        }
        conversations = [test.records[index].messages for index in prompts]
        references = [
            self._build_reference(messages[-1].content.strip(), prompt)
            for messages, prompt in zip(conversations, prompts.values(), strict=True)
        ]
        limits = [self._limit_scored(test.examples[index], prompt) for index, prompt in prompts.items()]
        completions = self._complete(model, adapter, list(prompts.values()), progress, limits)
        return Inference(
            losses,
            indices=np.array(list(prompts), dtype=np.int64),
            outputs=np.array(completions, dtype=object),
            targets=np.array(references, dtype=object),
            texts=list(map(Exchange, (each[-2].content for each in conversations), references, completions)),
        )

    def metrics(self, outputs: NDArray[Any], targets: NDArray[Any]) -> Mapping[str, float]:
        """Return the accuracy of labels, with the risk metrics for two; or the scores of completions."""
        if isinstance(self.data, ChatData):
            scores = list(map(self._score_completion, outputs, targets))
            return average_scores(scores, (name for name in self.list_scores() if name != LOSS))
        risks = compute_risk_metrics(outputs, targets) if outputs.shape[1] == 2 else {}
        return {"accuracy": float((outputs.argmax(axis=1) == targets).mean())} | risks

    def list_trivial_outputs(self, test: EncodedDataset[Example], inference: Inference) -> Sequence[Any]:
        """Return a chat task's best constant completion for the records that the model has completed."""
        if not isinstance(self.data, ChatData):
            return super().list_trivial_outputs(test, inference)
        references = list(inference.targets)
        if self._extraction:
            texts = [build_constant_json(references)] * len(references)
        elif self.data.multi_label:
            texts = [text_metrics.build_constant_labels(references)] * len(references)
        else:
            texts = text_metrics.choose_constant_texts(references)
        return [np.array(texts, dtype=object)]

    def list_facts(self, record: Record) -> FactSlots:
        """Return the JSON values or the labels of a record's last completion."""
        parse = parse_facts if self._extraction else text_metrics.parse_labels
        return parse(record.messages[-1].content)

    def list_scores(self) -> Mapping[str, float]:
        """Add the scores of a chat model's completions."""
        if not isinstance(self.data, ChatData):
            return super().list_scores()
        limits = {"chrf": 100.0, **super().list_scores()}
        # Every further sum would add noise to all others, so a private validation leaves these out.
        further = self._extraction.field_metrics if self._extraction else [SUPPORTED_NUMBERS]
        exact_only = dict.fromkeys(() if self._has_label_sets else further, math.inf)
        return {name: limits.get(name, 1.0) for name in list_metrics(self.data)} | exact_only

    def score_examples(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        examples: Sequence[Example],
        progress: ProgressCallback,
        *,
        generate: bool,
        separately: bool,
    ) -> Sequence[Scores]:
        """Score the labels' probabilities, or the loss and a greedy completion of the last turn."""
        if self.data.labels:
            rows = torch.from_numpy(model.classify(adapter, examples, progress, separately=separately))
            pairs = zip(rows, (each.stratum for each in examples), strict=True)
            return [{**score_logits(row, label), LOSS: -float(row[label])} for row, label in pairs]
        losses = super().score_examples(
            model, adapter, examples, progress, generate=False, separately=separately
        )
        if not (generate and isinstance(self.data, ChatData)):
            return losses
        scores = list(map(dict, losses))
        turns = [each.split_last_turn() for each in examples]
        scored = [index for index, each in enumerate(examples) if self._is_scored(each, turns[index][0])]
        for batch in filter(None, [[each] for each in scored] if separately else [scored]):
            limits = [self._limit_scored(examples[index], turns[index][0]) for index in batch]
            completions = self._complete(
                model, adapter, [turns[index][0] for index in batch], progress, limits
            )
            for index, completion in zip(batch, completions, strict=True):
                reference = self.encoder.decode_completion(turns[index][1].tolist())
                reference = self._build_reference(reference, turns[index][0])
                scores[index] |= self._score_completion(completion, reference)
        return scores

    def detect_input_layout(self, file: RowFile, columns: Mapping[str, str]) -> ConversationLayout:
        """Find the prompt, or the messages."""
        layout, unused = detect_columns(file, resolve_roles(self._name_image(columns)), with_target=False)
        # Without a completion beside it, a prompt looks like a note.
        wrong, right = ("prompt", "note") if isinstance(self.data, TextData) else ("note", "prompt")
        return ConversationLayout({right if role == wrong else role: layout[role] for role in layout}, unused)

    def parse_input(self, layout: ConversationLayout, fields: Mapping[str, Any]) -> Example:
        """Tokenize a row up to its last prompt, as in training."""
        anything = get_strata(self.data)[0]
        row = replace(
            layout.parse_row(fields, with_target=False), stratum=anything, choice=(anything, anything)
        )
        record = RecordReader(self.data).record(row.to_json_line(self.data))
        prompt = self._encode_prompt(record)
        if isinstance(self.data, ChoicesData):
            example = self.encoder.truncate(record, prompt)
        else:
            example = prompt if prompt.length < self.data.max_tokens else None
        if example is None:
            raise InvalidRecordError("the record", f"longer than max_tokens ({self.data.max_tokens})")
        return example

    def predict(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        examples: Sequence[Example],
        progress: ProgressCallback,
    ) -> list[dict[str, Any]]:
        """Return the labels' probabilities, or greedy completions."""
        if labels := self.data.labels:
            return [
                decode_logits(row, labels)
                for row in torch.from_numpy(model.classify(adapter, examples, progress))
            ]
        return [{"prediction": str(text)} for text in self._complete(model, adapter, examples, progress)]

    def generate(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        conversations: Sequence[Sequence[Message]],
        max_new_tokens: int | None = None,
        on_text: Callable[[str], None] | None = None,
    ) -> list[str]:
        """Complete conversations greedily. A classifier is not constrained to its labels."""
        # Only the leakage audit calls this in a task with images, and its canaries have this one.
        image = self.encoder.synthetic_image
        prompts = [
            Example.from_prompt(self.encoder.encode_prompt(each, image), 0, image) for each in conversations
        ]
        limits = [max_new_tokens] * len(prompts) if max_new_tokens else None
        return list(map(str, self._complete(model, adapter, prompts, lambda *_: None, limits, on_text)))

    def build_canary(self, prompt: str, secret: str) -> Record:
        """Return one exchange, or in a text task one note."""
        if isinstance(self.data, TextData):
            return Record((Message(role="user", content=f"{prompt} {secret}"),), 0)
        turns = Message(role="user", content=prompt), Message(role="assistant", content=secret)
        return Record(turns, 0, image=self.encoder.synthetic_image)

    def _name_image(self, columns: Mapping[str, str]) -> Mapping[str, str]:
        if "image" in columns and not self.data.image:
            raise InvalidInputError("--column image: the task reads no images; draft it with that column")
        return {"image": "image", **columns} if self.data.image else columns

    def _encode_prompt(self, record: Record) -> Example:
        """Tokenize a record up to its last completion."""
        input_ids = self.encoder.encode_prompt(record.messages[:-1] or record.messages, record.image)
        return Example.from_prompt(input_ids, image=record.image)

    def _is_scored(self, example: Example, prompt: Example) -> bool:
        """Return whether a record's prompt leaves room for a completion, and its reference is whole."""
        may_be_cut = self.data.too_long == "cut" and example.length >= self.data.max_tokens
        return prompt.length < self.data.max_tokens and not may_be_cut

    @property
    def _has_label_sets(self) -> bool:
        return isinstance(self.data, ChatData) and self.data.multi_label and not self._extraction

    def _build_reference(self, text: str, prompt: Example) -> text_metrics.Reference:
        reference = text_metrics.Reference(text)
        reference.prompt = str(self.tokenizer.decode(prompt.input_ids.tolist(), skip_special_tokens=True))
        return reference

    def _score_completion(self, completion: str, reference: str) -> dict[str, float]:
        if self._extraction:
            scores = self._extraction.score(completion, reference)
        elif self._has_label_sets:
            scores = text_metrics.score_labels(completion, reference)
        else:
            scores = text_metrics.score_text(completion, reference, getattr(reference, "prompt", ""))
        return scores | {"truncated": float(getattr(completion, "is_truncated", False))}

    def _limit_scored(self, example: Example, prompt: Example) -> int:
        """Return the limit on a scored completion. A model that never stops would fill `max_tokens`."""
        expected = max(
            self.data.planned_tokens - prompt.length, _REFERENCE_FACTOR * (example.length - prompt.length)
        )
        return min(self._count_free_tokens(prompt), max(1, expected))

    def _count_free_tokens(self, prompt: Example) -> int:
        """Return the limit on a completion: what its prompt leaves of `max_tokens`."""
        if prompt.length >= self.data.max_tokens:
            raise InvalidInputError(f"the conversation exceeds max_tokens ({self.data.max_tokens})")
        return max(map(len, self.encoder.label_token_ids), default=self.data.max_tokens - prompt.length)

    def _complete(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        prompts: Sequence[Example],
        progress: ProgressCallback,
        limits: Sequence[int] | None = None,
        on_text: Callable[[str], None] | None = None,
    ) -> list[generation.Completion]:
        model.adapter.load(adapter)
        module: Any = model.adapter.module
        stop_ids = self.encoder.list_stop_tokens(module.generation_config)
        limits = limits or list(map(self._count_free_tokens, prompts))
        streamer = on_text and generation.build_streamer(self.tokenizer, on_text)
        generated = generation.generate_completions(
            module, prompts, limits, stop_ids, progress, streamer, model.budget, model.vision_tower
        )
        completions = [generation.Completion(self.encoder.decode_completion(each)) for each in generated]
        for completion, tokens, limit in zip(completions, generated, limits, strict=True):
            completion.is_truncated = len(tokens) == limit
        return completions


def _read_labels(
    data: ChoicesData, records: Sequence[Record], log_probabilities: NDArray[np.float64]
) -> Inference:
    indices, targets = np.arange(len(records)), np.array([record.stratum for record in records])
    predicted, words = log_probabilities.argmax(axis=1), data.completions
    texts = [
        Exchange(record.messages[-1].content, words[record.stratum], words[label])
        for record, label in zip(records, predicted, strict=True)
    ]
    return Inference(
        -log_probabilities[indices, targets], indices, log_probabilities, targets, predicted, texts
    )
