"""Generation of a draft task spec from a base model and a sample of the data.

The draft is TOML, so that comments can explain each value. From the data it contains only a shared system
prompt and the names of labels and strata, and only names that several records share: a value that occurs once
could be a patient's name.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import numpy as np

from contracts.protocol.early_stopping import DRAFT_EARLY_STOPPING
from contracts.task.base_model import Source
from contracts.task.data import ChatData, ChoicesData, LanguageData, TextData
from contracts.task.training import MAX_FREE_TEXT_RATE
from tier_local.data.records import InvalidRecordError
from tier_local.data.row_files import RowFile
from tier_local.errors import InvalidInputError
from tier_local.kinds.language.chat_templates import split_reasoning
from tier_local.kinds.language.layouts import Conversation, Layout, normalize_label
from tier_local.kinds.language.untrained_tokens import find_untrained_tokens
from tier_local.models.auto_class import load_config, resolve_auto_class
from tier_local.models.model_size import (
    count_parameters,
    get_context_length,
    select_preset,
    suggest_micro_batch_size,
)
from tier_local.tasks.check import UNLIMITED_TOKENS, DataChecker

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_MIN_RECORDS = 3
"""Records that a label or stratum needs to appear in the draft."""
_RARE_SPELLING = 0.1
"""A label's spelling is merged into the most common one if it is less frequent than this ratio."""
_MAX_NAMES = 1000
"""Maximum number of labels or strata in a task. High enough to classify ICD codes."""
_MAX_NAME_CHARACTERS = 80
_MAX_SYSTEM_CHARACTERS = 10_000
_MAX_LABELS_IN_PROMPT = 20
_SAMPLE_RECORDS = 2000
_TOKENS_STEP = 64
_MAX_COMPLETION_TOKENS = 1024
"""Completion tokens that a draft leaves room for. Memory grows with length; the rest is truncated."""
_MIN_COVERAGE = 0.9
_MIN_BATCH_SIZE, _MAX_BATCH_SIZE = 10, 16
"""With a smaller batch, an update would mix so few examples that hospitals are warned about the task."""
_MIN_INNER_STEPS = 10
_MAX_INNER_ROUNDS = 10
_MAX_STEPS = 1000
_MIN_VOTE_EXAMPLES, _MAX_VOTE_EXAMPLES = 64, 1024

STRATUM_WEIGHTS_COMMENT = """\
# In training and in votes, "equal" gives every label or stratum the same weight, however rare it is.
# "already_equal" learns faster if they are about equally frequent over all hospitals anyway.
# "examples" gives every example the same weight, which keeps predicted probabilities calibrated."""

_ANY_CHAT = ChatData(kind="chat", max_tokens=UNLIMITED_TOKENS)


@dataclass
class _DatasetStats:
    """Counts over a dataset, used to choose between a chat and a classification task."""

    records: int = 0
    options: int = 0
    multi_turn: int = 0
    reasoning: int = 0
    roles: frozenset[str] = frozenset()
    completions: Counter[str] = field(default_factory=Counter)
    systems: Counter[str] = field(default_factory=Counter)
    strata: Counter[str] = field(default_factory=Counter)

    def add(self, conversation: Conversation) -> None:
        """Count one record."""
        turns = conversation.turns
        systems = [str(turn["content"]) for turn in turns if turn["role"] == "system"]
        self.records += 1
        self.options += conversation.choice is not None
        self.multi_turn += len(turns) - len(systems) > 2
        self.reasoning += bool(split_reasoning(str(turns[-1]["content"]))[0])
        self.completions[conversation.choice[0] if conversation.choice else str(turns[-1]["content"])] += 1
        self.systems["".join(systems)] += 1
        if conversation.stratum is not None:
            self.strata[conversation.stratum] += 1

    def labels(self) -> tuple[str, ...] | None:
        """Return the sorted labels if the dataset looks like a classification task, otherwise None."""
        if self.reasoning or "labels" in self.roles:
            return None
        if self.multi_turn or len(self.systems) > 1 or len(self.system) > _MAX_SYSTEM_CHARACTERS:
            return None
        return _frequent_names(merge_spellings(self.completions), self.records)

    @property
    def system(self) -> str:
        """The system message of the first record."""
        return next(iter(self.systems))


def build_draft(
    source: Source, model: Path, tokenizer: PreTrainedTokenizerFast, layouts: Mapping[RowFile, Layout]
) -> str:
    """Return a draft task spec, as TOML, with settings that suit the model and the data.

    Reads the files to choose between a chat and a classification task, and to pick `max_tokens`. Label names,
    stratum names and a shared system prompt are copied from the data into the draft.

    Args:
        source: The base model's source, as the draft will name it.
        model: Local folder of the base model.
        tokenizer: The base model's tokenizer.
        layouts: The data files, each with its column layout.

    Raises:
        InvalidInputError: The files have no usable record.
    """
    resolve_auto_class(load_config(model))
    roles = frozenset(role for layout in layouts.values() for role in layout.columns)
    stats, rejected = _DatasetStats(roles=roles), Counter[str]()
    for conversation in _conversations(layouts, rejected):
        stats.add(conversation)
    if not stats.records:
        raise InvalidInputError(f"no record is usable for training{_most_common_reason(rejected)}")
    try:
        data, lengths, used = _sample_lengths(stats, "model", tokenizer, layouts)
    except InvalidInputError as error:
        if stats.reasoning and tokenizer.chat_template is not None:
            raise InvalidInputError(f"the base model cannot learn the records' reasoning: {error}") from error
        data, lengths, used = _sample_lengths(stats, "plain", tokenizer, layouts)
    tokens, prompt_lengths = np.array(lengths).T
    needed = np.minimum(tokens, prompt_lengths + _MAX_COMPLETION_TOKENS)
    max_tokens = min(
        _round_up_tokens(np.percentile(needed, 99)), get_context_length(model) or UNLIMITED_TOKENS
    )
    return render_draft(
        source,
        data,
        count_parameters(model),
        max_tokens,
        fitting=float(np.mean(tokens <= max_tokens)),
        records=stats.records,
        untrained_tokens=find_untrained_tokens(model, used & tokenizer.added_tokens_decoder.keys()),
    )


def _sample_lengths(
    stats: _DatasetStats,
    template: Literal["model", "plain"],
    tokenizer: PreTrainedTokenizerFast,
    layouts: Mapping[RowFile, Layout],
) -> tuple[LanguageData, list[tuple[int, int]], set[int]]:
    """Build the `data` section; also return a sample's (total, prompt) lengths and its common token ids."""
    data = _build_data_spec(stats, template)
    checker = DataChecker(data, tokenizer)
    lengths, rejected, used = [], Counter[str](), Counter[int]()
    for conversation in islice(_conversations(layouts), 0, None, stats.records // _SAMPLE_RECORDS + 1):
        try:
            lengths.append(checker.count_tokens(line := conversation.to_json_line(data)))
            used.update(set(checker.list_token_ids(line)))
        except (InvalidRecordError, InvalidInputError) as error:
            rejected[str(error)] += 1
    if not lengths:
        raise InvalidInputError(f"no record is usable for training{_most_common_reason(rejected)}")
    return data, lengths, {token for token, count in used.items() if count >= _MIN_RECORDS}


def _conversations(
    layouts: Mapping[RowFile, Layout], rejected: Counter[str] | None = None
) -> Iterator[Conversation]:
    """Yield the rows that can be parsed, and count the others by reason in `rejected`."""
    for file, layout in layouts.items():
        for row in file.rows():
            try:
                conversation = layout.parse_row(row.require_fields())
                # Reject text that cannot be encoded; it could not be written to the draft either.
                conversation.to_json_line(_ANY_CHAT)
            except InvalidRecordError as error:
                if rejected is not None:
                    rejected[str(error)] += 1
                continue
            yield conversation


def _most_common_reason(rejected: Counter[str]) -> str:
    """Format the most frequent rejection reason as a suffix for an error message."""
    return f"; most common reason: {rejected.most_common(1)[0][0]}" if rejected else ""


def _frequent_names(names: Counter[str], records: int) -> tuple[str, ...] | None:
    """Return the sorted names that several records share, if they cover nearly all records."""
    common = sorted(
        name
        for name, count in names.items()
        if count >= _MIN_RECORDS and name and len(name) <= _MAX_NAME_CHARACTERS
    )
    covered = sum(names[name] for name in common)
    return tuple(common) if 2 <= len(common) <= _MAX_NAMES and covered >= _MIN_COVERAGE * records else None


def merge_spellings(completions: Counter[str]) -> Counter[str]:
    """Merge rare spellings into the common one. Frequent ones stay: "Aa" and "aa" can be genotypes."""
    merged = Counter[str]()
    common: dict[str, str] = {}
    for completion, count in completions.most_common():
        spelling = common.setdefault(normalize_label(completion), completion)
        merged[spelling if count < _RARE_SPELLING * completions[spelling] else completion] += count
    return merged


def _round_up_tokens(tokens: float) -> int:
    return math.ceil(tokens / _TOKENS_STEP) * _TOKENS_STEP


def _build_data_spec(stats: _DatasetStats, template: Literal["model", "plain"]) -> LanguageData:
    """Build the spec's `data` section, without a token limit."""
    if "note" in stats.roles:
        return TextData(kind="text", max_tokens=UNLIMITED_TOKENS)
    labels = stats.labels()
    if labels is None:
        return ChatData(
            kind="chat",
            template=template,
            max_tokens=UNLIMITED_TOKENS,
            strata=_frequent_names(stats.strata, stats.records),
            reasoning=stats.reasoning > 0,
            multi_label="labels" in stats.roles,
        )
    hint, counts = "", [stats.completions[label] for label in labels]
    if stats.options:
        hint = "\n\nAnswer with the letter of one option."
    elif len(labels) <= _MAX_LABELS_IN_PROMPT and not any("{text}" in label for label in labels):
        # The prompt must contain "{text}" exactly once.
        hint = f"\n\nAnswer with one of: {', '.join(labels)}."
    return ChoicesData(
        kind="choices",
        template=template,
        max_tokens=UNLIMITED_TOKENS,
        system=stats.system or None,
        prompt="{text}" + hint,
        labels=labels,
        stratum_weights="already_equal" if 2 * min(counts) >= max(counts) else "equal",
    )


def render_draft(
    source: Source,
    data: LanguageData,
    parameters: int,
    max_tokens: int,
    fitting: float,
    records: int,
    untrained_tokens: Sequence[int] = (),
) -> str:
    """Render a draft task spec as commented TOML.

    Args:
        source: The base model's source.
        data: The `data` section; its `max_tokens` and `too_long` are ignored.
        parameters: The base model's parameter count, which selects the defaults.
        max_tokens: The maximum sequence length.
        fitting: Fraction of the records that fit into `max_tokens`.
        records: Records at a typical hospital, which set the amount of training and voting.
        untrained_tokens: Ids of the tokens whose embeddings the task must train.
    """
    preset = select_preset(parameters)
    # With little data, smaller batches leave room for more inner rounds, which lower the loss.
    batch_size = int(
        np.clip(records // (_MAX_INNER_ROUNDS * _MIN_INNER_STEPS), _MIN_BATCH_SIZE, _MAX_BATCH_SIZE)
    )
    epoch_steps = math.ceil(records / batch_size)
    # Leave room for hospitals that are larger than the sample.
    max_steps = int(np.clip(2 * epoch_steps, _MIN_INNER_STEPS, _MAX_STEPS))
    inner_rounds = int(np.clip(epoch_steps // _MIN_INNER_STEPS, 1, _MAX_INNER_ROUNDS))
    # Training on an example costs three forward passes, and a vote about a dozen per proposer.
    vote_examples = int(np.clip(records // 5, _MIN_VOTE_EXAMPLES, _MAX_VOTE_EXAMPLES))
    rate, rate_comment = preset.learning_rate, "larger models need lower rates"
    if not isinstance(data, ChoicesData):
        rate, rate_comment = min(rate, MAX_FREE_TEXT_RATE), "higher rates memorize more of the records"
    completion = data.labels[0] if isinstance(data, ChoicesData) else "Its completion."
    return f"""\
# A draft task spec. Edit it as needed; the task spec reference describes every key.
# Every participating network can read this file.
schema = "collegium.task/2"
# Lowercase letters, digits and "-".
name = "my-task"
# Shown to each network before it approves: one sentence, and a synthetic example (never real patient data).
# purpose = "Suggests the ward for a new patient."
# example = {{ text = "A synthetic text.", completion = {to_toml(completion)} }}

[base_model]
source = {to_toml(source.model_dump())}
# "bfloat16" and "float16" need half the memory of "float32"; "nf4" (with collegium[nf4]) an eighth,
# except for embeddings and the experts of a mixture-of-experts model.
precision = "{preset.precision}"

[adapter]
# Other methods: rslora, dora, ia3, prompt_tuning, p_tuning, prefix_tuning and full.
# A higher rank has more capacity and a proportionally larger file. Keep alpha at twice the rank.
method = "lora"
rank = 16
alpha = 32
target_modules = "all_linear"
layers_to_transform = "all"
# Tokens whose rows in the embeddings and the output head are trained too, or "all". Listed here are the added
# tokens that the records need and the base model has not learnt. Any needs aggregation.space = "factors".
{"" if untrained_tokens else "# "}trainable_token_indices = {to_toml(untrained_tokens)}

[data]
{_data_lines(data)}
# {math.floor(100 * fitting)}% of the records fit into this length. Longer sequences need more memory.
# Longer records are truncated ("cut") or left out ("skip").
max_tokens = {max_tokens}
too_long = {to_toml("cut" if data.kind != "choices" or fitting < _MIN_COVERAGE else "skip")}
{STRATUM_WEIGHTS_COMMENT}
stratum_weights = {to_toml(data.stratum_weights)}
# A stratum is ignored if the whole network has fewer records in it.
min_stratum_records = 2
# Held-out examples that each hospital evaluates in a vote.
max_vote_examples = {vote_examples}

[training]
# A typical value for {parameters:,} parameters; {rate_comment}.
learning_rate = {rate}
# Each round, a hospital makes `epochs` passes over its examples, in at most `steps` optimizer steps.
# Delete `epochs` to make every hospital take exactly `steps`.
epochs = 1.0
steps = {max_steps}
# How often per round a network averages its hospitals' adapters, and the fewest steps in between.
inner_rounds = {inner_rounds}
min_inner_steps = {_MIN_INNER_STEPS}
# Average gradients at every step instead; needs inner_rounds = 1. A network's server may recover records
# from gradients, so each hospital's policy must set share_gradients.
gradient_averaging = false
batch_size = {batch_size}
# Examples per forward pass. To save memory, lower it or enable gradient_checkpointing.
# `collegium task init-adapter` estimates the memory and time of a step.
micro_batch_size = {suggest_micro_batch_size(max_tokens)}
gradient_checkpointing = {to_toml(preset.gradient_checkpointing)}
seed = 1

[training.schedule]
# A short warmup in every inner round, and a decay to 10% of the peak over this many rounds.
restart_warmup_steps = 3
shape = "cosine"
rounds = 5

[early_stopping]
# Stop once this many rounds in a row each lowered the voters' validation loss by less than the minimum
# (in millionths of a nat). Delete this section to always play all rounds.
rounds = {DRAFT_EARLY_STOPPING.rounds}
min_improvement_micronats = {DRAFT_EARLY_STOPPING.min_improvement_micronats}

[aggregation]
# "updates" averages the LoRA weight updates (B @ A), and "factors" A and B separately.
rule = "mean"
space = "{"factors" if untrained_tokens else "updates"}"

[compression]
# Send other networks the quantized change of the adapter: about 1/31 of a LoRA file. "none" sends all of it.
method = "quantized_delta"
"""


def _data_lines(data: LanguageData) -> str:
    if isinstance(data, TextData):
        return '# "text" continues pre-training on the whole of each note.\nkind = "text"'
    lines = [f"kind = {to_toml(data.kind)}"]
    if isinstance(data, ChatData):
        lines.insert(
            0, '# "chat" trains the model to generate completions; "choices" trains it to pick a label.'
        )
    else:
        lines.insert(
            0, '# "choices" trains the model to pick a label; "chat" trains it to generate completions.'
        )
    if data.template == "plain":
        lines.append("# The base model has no usable chat template, so messages are joined with newlines.")
    lines.append(f"template = {to_toml(data.template)}")
    if isinstance(data, ChatData) and data.reasoning:
        lines += ["# Also learn the reasoning before each completion.", "reasoning = true"]
    if isinstance(data, ChatData) and data.multi_label:
        lines += ["# Each completion is a sorted set of labels.", "multi_label = true"]
    if data.system is not None:
        lines.append(f"system = {to_toml(data.system)}")
    if isinstance(data, ChoicesData):
        lines += [
            "# The prompt; {text} is replaced by the record's text.",
            f"prompt = {to_toml(data.prompt)}",
        ]
        if len(set(map(normalize_label, data.labels))) < len(data.labels):
            lines.append(
                "# Some labels differ only in case. Merge any that mean the same, in the prompt too."
            )
        lines.append(f"labels = {to_toml(data.labels)}")
        lines += [
            "# If a label is not a natural word, map it to one that the model should predict instead:",
            f'# label_words = {{ {to_toml(data.labels[0])} = "another word" }}',
        ]
    elif data.strata is not None:
        lines += [
            "# Subsets of the records whose losses are reported separately.",
            f"strata = {to_toml(data.strata)}",
        ]
    return "\n".join(lines)


def to_toml(value: object) -> str:
    """Format JSON data as one line of TOML."""
    if isinstance(value, dict):
        return "{ " + ", ".join(to_toml_pair(*pair) for pair in value.items()) + " }"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(to_toml, value))}]"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def to_toml_pair(key: str, value: object) -> str:
    """Format `key = value`, quoting the key if necessary."""
    return f"{key if key.isascii() and key.isidentifier() else to_toml(key)} = {to_toml(value)}"
