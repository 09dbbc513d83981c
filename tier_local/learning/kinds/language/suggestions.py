"""Draft settings for a causal language model, from its size and a sample of the data.

From the data they contain only what `tier_local.learning.data.disclosure` allows: a common system prompt,
labels, strata and added tokens, the keys of JSON completions, the labels' rounded frequencies, and a rounded
length.
"""

import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from transformers import PreTrainedTokenizerFast

from contracts.task.data import (
    ChatData,
    ChoicesData,
    LanguageData,
    TextData,
    get_json_schema,
    require_language_data,
)
from contracts.task.defaults import DraftSettings, get_setting, merge_settings
from contracts.task.images import MAX_IMAGE_SIZE, ImageSettings
from contracts.task.privacy import PrivacyUnit
from contracts.task.tags import get_tags
from tier_local.common.errors import InputErrors, InvalidInputError
from tier_local.learning.data.cells import merge_spellings, normalize_label
from tier_local.learning.data.disclosure import (
    MIN_PATIENTS,
    Tally,
    require_enough_patients,
    require_small_delta,
    sum_records,
)
from tier_local.learning.data.identifier_columns import require_known_patients
from tier_local.learning.data.image_scale import propose_scale, propose_size
from tier_local.learning.data.layout import Header, Layout
from tier_local.learning.data.pixels import Pixels
from tier_local.learning.data.records import (
    MAX_RECORD_BYTES,
    InvalidRecordError,
    Message,
    Record,
    RecordReader,
    sample_evenly,
)
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import PATIENT_COLUMNS
from tier_local.learning.data.trainer_columns import infer_column_types
from tier_local.learning.kinds.base import DraftRequest, review_tokens
from tier_local.learning.kinds.features import round_shares
from tier_local.learning.kinds.fields import convert_to_json
from tier_local.learning.kinds.language.chat_templates import split_reasoning
from tier_local.learning.kinds.language.draft_lengths import (
    MIN_COVERAGE,
    LengthOptions,
    TokenizedSample,
    fit_length,
)
from tier_local.learning.kinds.language.earlier_data import continue_data
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.extraction import (
    ANY_JSON,
    Extraction,
    count_null_keys,
    parse_structure,
    propose_schema,
)
from tier_local.learning.kinds.language.label_words import shorten_labels
from tier_local.learning.kinds.language.layouts import Conversation, ConversationLayout
from tier_local.learning.kinds.language.private_recipe import (
    count_needed_patients,
    require_extraction_patients,
    suggest_attention_adapter,
)
from tier_local.learning.kinds.language.untrained_tokens import find_untrained_tokens
from tier_local.learning.kinds.module import parse_options
from tier_local.learning.models.auto_class import is_quantized, load_config, resolve_auto_class
from tier_local.learning.models.model_size import (
    count_parameters,
    find_last_linear_layer,
    get_context_length,
    recommend_learning_rate,
    select_preset,
)
from tier_local.learning.models.tokenizer import load_tokenizer

_MAX_NAMES = 1000
"""Maximum number of labels or strata in a task. High enough to classify ICD codes."""
_MAX_NAME_CHARACTERS = 80
_MAX_SYSTEM_CHARACTERS = 10_000
_MAX_LABELS_IN_PROMPT = 20
_EMBEDDING_PROMPT = 'This text: "{text}" means in one word: "'
"""Makes the last position summarize the text (PromptEOL, arXiv:2307.16645)."""
_COLUMN_NAME = re.compile(r"(?:[^\W\d]++[ :-]{0,2}){1,3}[0-9]{0,2}")
"""Up to three words and a small number: no sentence, date or identifier."""
_FENCED_JSON = re.compile(r"```(json)?\s*[{\[]")
_SAMPLE_RECORDS, _SAMPLE_IMAGES = 2000, 200
_IMAGE_SIZE = 448
"""For a vision tower that takes any size. Qwen-VL makes about 256 tokens of it."""
_FROZEN_A_RATE, _FROZEN_A_TEXT_RATE = 0.005, 0.0005
"""Noise in B reaches the logits of the whole vocabulary, of which a classifier reads only a few."""
_TEMPLATE_TOKENS, _TEMPLATE_RECORDS = 1024, 400
"""Assumed without data. An admin who knows better changes the steps when drafting a task."""
_UNLIMITED_TOKENS = MAX_RECORD_BYTES
"""A `max_tokens` that no record exceeds."""
_PROBE = Record((Message(role="user", content="Why?"), Message(role="assistant", content="So.")), 0)
_ANY_CHAT = ChatData(kind="chat", max_tokens=_UNLIMITED_TOKENS)


@dataclass
class _DatasetStats:
    """Counts over a dataset, used to choose between a chat and a classification task."""

    copies: int = 1
    """As in `DraftRequest`. Every count below includes them."""
    has_label_column: bool = False
    records: Counter[Hashable] = field(default_factory=Counter)
    """By patient."""
    options: int = 0
    multi_turn: int = 0
    reasoning: int = 0
    roles: frozenset[str] = frozenset()
    completions: Tally[str] = field(default_factory=Tally)
    systems: Tally[str] = field(default_factory=Tally)
    strata: Tally[str] = field(default_factory=Tally)
    structured: list[tuple[Any, Hashable]] = field(default_factory=list)
    """The completions that are JSON objects or lists, each with its patient."""
    nulls: list[tuple[None, Hashable]] = field(default_factory=list)
    """Those that are JSON's null."""
    others: int = 0
    """The number of all other completions."""
    fenced: int = 0
    """The number of those that are JSON in a Markdown code block."""
    images: dict[Hashable, Any] = field(default_factory=dict)
    """The cell with each patient's first image."""

    def add(self, conversation: Conversation, patient: Hashable) -> None:
        """Count one record."""
        turns = conversation.turns
        systems = [str(turn["content"]) for turn in turns if turn["role"] == "system"]
        self.records[patient] += 1
        self.images.setdefault(patient, conversation.image)
        self.options += conversation.choice is not None
        self.multi_turn += len(turns) - len(systems) > 2
        self.reasoning += bool(split_reasoning(str(turns[-1]["content"]))[0])
        self.completions.add(
            conversation.choice[0] if conversation.choice else str(turns[-1]["content"]), patient
        )
        self.systems.add("".join(systems), patient)
        for content in (str(turn["content"]) for turn in turns if turn["role"] == "assistant"):
            if (value := parse_structure(content)) is not None:
                self.structured.append((value, patient))
            elif split_reasoning(content)[1] == "null":
                self.nulls.append((None, patient))
            else:
                self.others += 1
                self.fenced += bool(_FENCED_JSON.match(split_reasoning(content)[1]))
        if conversation.stratum is not None:
            self.strata.add(conversation.stratum, patient)

    @property
    def structured_share(self) -> float:
        """The share of JSON objects and lists among the completions that are not null."""
        return len(self.structured) / max(1, len(self.structured) + self.others)

    @property
    def is_extraction(self) -> bool:
        """Whether the task gets a schema."""
        return self.structured_share >= MIN_COVERAGE

    @property
    def has_facts(self) -> bool:
        """Whether completions are JSON or sets of labels, for which an empty one is an easy answer."""
        return self.is_extraction or "labels" in self.roles

    def labels(self) -> tuple[str, ...] | None:
        """Return the sorted labels if the dataset looks like a classification task, otherwise None."""
        if self.reasoning or self.has_facts:
            return None
        is_system_shared = self.systems.count_patients().keys() == {self.system} == self.systems.find_shared()
        if self.multi_turn or not is_system_shared or len(self.system) > _MAX_SYSTEM_CHARACTERS:
            return None
        counts = merge_spellings(self.completions.count_rows())
        recurring = sum(count for count in counts.values() if count > self.copies)
        if not (self.has_label_column or self.options or 2 * recurring > counts.total()):
            # Each invented completion has enough copies, so only the rows themselves tell labels from text.
            return None
        return _select_names(self.completions.find_shared(), counts, counts.total())

    @property
    def system(self) -> str:
        """The system message of the first record."""
        return next(iter(self.systems.count_patients()))


def suggest_settings(request: DraftRequest) -> DraftSettings:
    """Return the keys of a draft that suit the model and the data.

    Raises:
        InvalidInputError: There is no causal language model, or the files have no usable record. Or
            many of a classifier's texts do not fit, and the user has not chosen `too_long`.
    """
    if (model := request.model_folder) is None or "kind" in request.settings["data"]:
        raise InvalidInputError(
            "a causal language model needs --model, and no --kind: its kind follows from "
            "the columns. For any other model, pass --kind, such as --kind tabular-classification"
        )
    resolve_auto_class(config := load_config(model))
    preset = select_preset(count_parameters(model))
    layouts, errors = _detect_layouts(request) if request.files else ({}, InputErrors())
    errors.raise_if_any()
    stats, rejected = _count_records(layouts, request)
    if layouts:
        require_enough_patients(len(stats.records), rejected)
    if adapts_attention := _should_adapt_attention(request, stats):
        request = replace(request, freeze_a=False)
    settings = {
        **(_fit_records(request, model, layouts, stats) if layouts else _assume_chats(model, request.warn)),
        "columns": request.columns,
        "base_model": {"precision": "nf4" if is_quantized(config) else preset.precision},
        "training": {"gradient_checkpointing": preset.gradient_checkpointing},
    }
    writes = get_tags(get_setting(settings, "data.kind")).learns_free_text
    single_pass = writes and not request.is_private
    rate = recommend_learning_rate(model, single_pass=single_pass)
    settings = merge_settings(
        settings, {"training": {"learning_rate": rate, "single_pass": single_pass or None}}
    )
    if request.blocks is not None:
        return merge_settings(settings, _adapt_top_blocks(model, request.blocks, rate))
    if adapts_attention:
        return merge_settings(settings, suggest_attention_adapter(model))
    if not request.freeze_a:
        return settings
    if request.is_private and stats.has_facts:
        raise InvalidInputError(
            "with a frozen A, only the last layer is trained, from which a private extraction or set of "
            "labels learns to find nothing; omit --freeze-a, --public-texts and --start-from"
        )
    block, name, inputs = find_last_linear_layer(model)
    adapter = {"rank": min(256, inputs // 2), "target_modules": [name], "layers_to_transform": [block]}
    rate = _FROZEN_A_RATE if get_setting(settings, "data.labels") else _FROZEN_A_TEXT_RATE
    return merge_settings(
        settings, {"adapter": adapter | {"freeze_a": True}, "training": {"learning_rate": rate}}
    )


def require_data(request: DraftRequest) -> None:
    """Raise `InvalidInputError` with all faults of the files and the options that need no base model."""
    layouts, errors = _detect_layouts(request)
    options = dict(request.settings["data"].get("options", {}))
    stats, rejected = _count_records(layouts, request)
    if layouts:
        with errors.collect():
            require_enough_patients(len(stats.records), rejected)
    if request.is_private and not request.is_invented:
        with errors.collect():
            unit: PrivacyUnit = "patient" if "patient" in stats.roles else "record"
            require_small_delta(request.delta, len(stats.records) // max(1, request.sites), unit)
    if request.epsilon is not None and stats.has_facts:
        with errors.collect():
            require_extraction_patients(request.patients or len(stats.records), request.epsilon)
    if stats.records and "image" in stats.roles:
        with errors.collect():
            next(_decode_images(stats))
    if stats.records and get_setting(request.settings, "data.system"):
        with errors.collect():
            _require_system_is_used(stats, request.warn)
    if "image" in stats.roles or not layouts:
        options = {key: value for key, value in options.items() if key not in ImageSettings.model_fields}
    with errors.collect():
        parse_options(LengthOptions, options)
    errors.raise_if_any()


def _require_system_is_used(stats: _DatasetStats, warn: Callable[[str], None]) -> None:
    if "note" in stats.roles:
        raise InvalidInputError("raw text has no prompts, so omit --system")
    counts = stats.systems.count_rows()
    if not counts[""]:
        raise InvalidInputError("the records have a system message of their own, so omit --system")
    if own := counts.total() - counts[""]:
        warn(f"{own / counts.total():.0%} of the records keep their own system message instead of --system")


def _detect_layouts(request: DraftRequest) -> tuple[dict[RowFile, ConversationLayout], InputErrors]:
    """Return the roles of the files' columns, unless a file lacks some, and all that a draft misses."""
    layouts, known, errors = {}, dict[RowFile, Layout](), InputErrors()
    for file in request.files:
        try:
            known[file] = layouts[file] = ConversationLayout.detect(file, request.columns)
        except InvalidInputError as error:
            header = Header(file)
            # The first line of a file without a header is a record.
            are_names = all(_COLUMN_NAME.fullmatch(name) for name in header.names)
            listed = InvalidInputError(f"{error}. Its columns are {', '.join(header.names)}")
            errors.append(listed if are_names else error)
            patient = request.columns.get("patient") or header.find(PATIENT_COLUMNS)
            known[file] = Layout({"patient": (patient,)} if patient else {})
    with errors.collect():
        require_known_patients(known, one_row_per_person=request.one_row_per_person)
    return layouts if len(layouts) == len(known) else {}, errors


def _should_adapt_attention(request: DraftRequest, stats: _DatasetStats) -> bool:
    """Return whether a private task writes, and has the patients for more than the last layer."""
    if request.epsilon is None or request.has_own_adapter or not stats.records:
        return False
    has_patients = (request.patients or len(stats.records)) >= count_needed_patients(request.epsilon)
    return stats.has_facts or (has_patients and stats.labels() is None)


def _adapt_top_blocks(model: Path, count: int, rate: float) -> DraftSettings:
    total = load_config(model).get_text_config().num_hidden_layers
    if type(count) is not int or not 1 <= count <= total:
        raise InvalidInputError(f"--blocks must be from 1 to the model's {total}, not {count!r}")
    # Every adapted block adds to the effect of a step. The cube root fits SmolLM2's rates for 2 to 30 blocks.
    rate *= (total / count) ** (1 / 3)
    return {
        "adapter": {"layers_to_transform": list(range(total - count, total))},
        "training": {"learning_rate": float(f"{rate:.2g}")},
    }


def _assume_chats(model: Path, warn: Callable[[str], None]) -> DraftSettings:
    data = {
        "kind": "chat",
        "max_tokens": min(_TEMPLATE_TOKENS, get_context_length(model) or _TEMPLATE_TOKENS),
    }
    tokenizer = load_tokenizer(model)
    try:
        Encoder(tokenizer, _ANY_CHAT).encode_untruncated(_PROBE)
    except InvalidInputError as error:
        data["template"] = "plain"
        _warn_of_unusable_template(tokenizer, error, warn)
    return {"hospital_size": _TEMPLATE_RECORDS, "data": data}


def _warn_of_unusable_template(
    tokenizer: PreTrainedTokenizerFast, error: InvalidInputError, warn: Callable[[str], None]
) -> None:
    if tokenizer.chat_template is not None:
        warn(f'the draft sets data.template to "plain", because the model\'s own template failed: {error}')


def _count_records(
    layouts: Mapping[RowFile, ConversationLayout], request: DraftRequest, extraction: Extraction | None = None
) -> tuple[_DatasetStats, Counter[str]]:
    """Return the counts over the rows that can be parsed, and the number of the others by reason."""
    roles = frozenset(role for layout in layouts.values() for role in layout.columns)
    targets = {name.casefold() for each in layouts.values() for name in each.columns.get("completion", ())}
    has_label_column = "label" in request.columns or "label" in targets
    stats, rejected = _DatasetStats(request.copies, has_label_column, roles=roles), Counter[str]()
    for number, conversation in enumerate(_conversations(layouts, rejected, extraction)):
        for copy in range(request.copies):
            stats.add(conversation, (conversation.patient or number, copy))
    if stats.is_extraction and extraction is None:
        # Under a schema, a null is a completion too.
        return _count_records(layouts, request, ANY_JSON)
    return stats, rejected


def _fit_records(
    request: DraftRequest, model: Path, layouts: Mapping[RowFile, ConversationLayout], stats: _DatasetStats
) -> DraftSettings:
    tokenizer = load_tokenizer(model)
    options = dict(request.settings["data"].get("options", {}))
    earlier = require_language_data(request.earlier_task.data) if request.earlier_task else None
    image = _propose_images(stats, options, model, request.warn, earlier) if "image" in stats.roles else None
    data = _build_data_spec(stats, get_setting(request.settings, "data.system"), image)
    if isinstance(data, ChoicesData) and _should_embed(request, data, layouts):
        data = data.model_copy(update={"template": "raw", "prompt": _EMBEDDING_PROMPT})
    if earlier is not None:
        data = continue_data(earlier, data, partial(_accepts_sample, stats, layouts))
    learnt = (request.earlier_task and request.earlier_task.data.labels) or ()
    try:
        sample = _sample_records(stats, shorten_labels(Encoder.load(tokenizer, data, model), learnt), layouts)
    except InvalidInputError as error:
        if image:
            raise
        if stats.reasoning and tokenizer.chat_template is not None:
            raise InvalidInputError(f"the base model cannot learn the records' reasoning: {error}") from error
        plain = Encoder(tokenizer, data.model_copy(update={"template": "plain"}))
        sample = _sample_records(stats, shorten_labels(plain, learnt), layouts)
        _warn_of_unusable_template(tokenizer, error, request.warn)
    for warning in review_tokens(sample.inspections):
        request.warn(warning)
    for warning in _review_json(stats, data):
        request.warn(warning)
    for reason, count in sample.rejected.items():
        request.warn(f"at least {count} record(s) would be rejected: {reason}")
    data = sample.encoder.data
    section = {"kind": data.kind, **data.model_dump(exclude_defaults=True)}
    # The user's options become keys of their own.
    section |= fit_length(
        request, parse_options(LengthOptions, options), sample, get_context_length(model), earlier
    )
    section["options"] = None
    if isinstance(data, ChoicesData):
        section["prompt"] = data.prompt
        if max(map(len, sample.encoder.label_token_ids)) > 1:
            request.warn("some labels take several tokens, so a server can choose another one than `predict`")
        if len(set(map(normalize_label, data.labels))) < len(data.labels):
            request.warn("some labels differ only in case; merge any that mean the same, in the prompt too")
    elif (
        not stats.is_extraction
        and 1 < len(stats.completions.count_patients()) <= stats.records.total() / stats.copies / 3
    ):
        request.warn(
            "the completions recur, but this is no classification task: that needs single exchanges with one "
            f"system prompt, and labels that {MIN_PATIENTS} patients share and that hold no identifier"
        )
    if request.has_own_trainer:
        file, layout = next(iter(layouts.items()))
        section["trainer_roles"] = layout.trainer_roles
        section["trainer_types"] = infer_column_types(file, layout.trainer_roles) or None
    untrained = find_untrained_tokens(model, sample.added_tokens)
    return {
        "hospital_size": sum_records(stats.records),
        "patients": len(stats.records),
        "data": section,
        "adapter": {"trainable_token_indices": untrained or None},
    }


def _should_embed(
    request: DraftRequest, data: ChoicesData, layouts: Mapping[RowFile, ConversationLayout]
) -> bool:
    """Return whether a classifier should get a summary of each text, instead of a chat about it.

    An adapter in the last layer cannot change what the model attends to. It reads only the last position,
    which in a chat says little about the text. Questions and instructions still need the chat.
    """
    earlier = request.earlier_task
    is_wanted = request.freeze_a if earlier is None else earlier.data.template == "raw"
    return is_wanted and not data.system and all(each.has_bare_texts for each in layouts.values())


def _accepts_sample(
    stats: _DatasetStats, layouts: Mapping[RowFile, ConversationLayout], data: LanguageData
) -> bool:
    """Return whether a `data` section can read nearly all records, whatever their lengths and images."""
    data, rejected, accepted = data.model_copy(update={"image": None}), Counter[str](), 0
    reader, schema = RecordReader(data), get_json_schema(data)
    conversations = _conversations(layouts, rejected, None if schema is None else Extraction(schema))
    for conversation in conversations:
        with suppress(InvalidRecordError, InvalidInputError):
            reader.record(conversation.to_json_line(data))
            accepted += 1
    return accepted * stats.copies >= MIN_COVERAGE * stats.records.total()


def _review_json(stats: _DatasetStats, data: LanguageData) -> Iterator[str]:
    """Yield warnings about JSON completions that may not be learnt as the user expects."""
    if stats.fenced:
        yield (
            f"{stats.fenced // stats.copies} completion(s) are in a Markdown code block, so they do not "
            "count as JSON; remove the backticks"
        )
    if (schema := get_json_schema(data)) is None:
        if stats.structured_share > 1 - MIN_COVERAGE:
            yield (
                f"{stats.structured_share:.0%} of the completions are JSON objects or lists, but a schema "
                f"needs {MIN_COVERAGE:.0%}, so all are scored as text; correct the others, or set "
                "data.json_schema"
            )
    elif stats.nulls and Extraction(schema).allows_null:
        yield (
            f"{len(stats.nulls) // stats.copies} completion(s) are learnt as null; if they are only "
            'missing, remove "null" from the type in data.json_schema'
        )
    if count := count_null_keys(stats.structured):
        yield (
            f"{count} key(s) are learnt as null in many completions, but fewer than {MIN_PATIENTS} patients "
            "have a value for them; if the export of a table added them, they may name a patient: remove them"
        )


def _propose_images(
    stats: _DatasetStats,
    options: dict[str, Any],
    model: Path,
    warn: Callable[[str], None],
    earlier: LanguageData | None,
) -> ImageSettings:
    """Choose the window and the size. The user's choices are taken out of `options`."""
    given = {key: options.pop(key) for key in ImageSettings.model_fields if key in options}
    if earlier is not None and earlier.image:
        return parse_options(ImageSettings, earlier.image.model_dump(mode="json", exclude_unset=True) | given)
    files, sizes = zip(*_decode_images(stats), strict=True)
    # A larger image would only be scaled down again.
    native = getattr(getattr(load_config(model), "vision_config", None), "image_size", _IMAGE_SIZE)
    size = propose_size(sizes, min(native, MAX_IMAGE_SIZE))
    return parse_options(ImageSettings, {"image_size": size} | propose_scale(files, given, warn))


def _decode_images(stats: _DatasetStats) -> Iterator[tuple[Any, int]]:
    """Yield sampled images, each with its longer side. Raises `InvalidInputError` if none is readable."""
    cells, rejected = sample_evenly(list(stats.images.values()), _SAMPLE_IMAGES), Counter[str]()
    for cell in cells:
        try:
            pixels = Pixels.decode("image", file := convert_to_json(cell))
        except InvalidRecordError as error:
            rejected[str(error)] += 1
            continue
        yield file, max(pixels.values.shape[:2])
    if rejected.total() == len(cells):
        raise InvalidInputError(f"no image is usable; most common reason: {rejected.most_common(1)[0][0]}")


def _sample_records(
    stats: _DatasetStats, encoder: Encoder, layouts: Mapping[RowFile, ConversationLayout]
) -> TokenizedSample:
    """Tokenize a sample of the records."""
    reader = RecordReader(data := encoder.data)
    longest, rejected, used = dict[Hashable, tuple[int, int]](), Counter[str](), Tally[int]()
    examples, inspections = [], []
    extraction = None if (schema := get_json_schema(data)) is None else Extraction(schema)
    stride, added = (
        stats.records.total() // stats.copies // _SAMPLE_RECORDS + 1,
        set(encoder.tokenizer.added_tokens_decoder),
    )
    for number, conversation in enumerate(_conversations(layouts, rejected, extraction)):
        patient = conversation.patient or number
        # One patient's many records must not crowd the others out of the sample.
        if number % stride and (patient in longest or len(longest) >= MIN_PATIENTS):
            continue
        try:
            record = reader.record(conversation.to_json_line(data))
            example = encoder.encode_untruncated(record)
        except (InvalidRecordError, InvalidInputError) as error:
            rejected[str(error)] += 1
            continue
        examples.append(example)
        inspections.append(encoder.inspect(record, example))
        prompt_length = int(example.loss_mask.argmax()) if example.loss_mask.any() else example.length
        longest[patient] = max(longest.get(patient, (0, 0)), (encoder.count_tokens(example), prompt_length))
        for token, copy in product(added.intersection(example.input_ids.tolist()), range(stats.copies)):
            used.add(token, (patient, copy))
    require_enough_patients(len(lengths := [*longest.values()] * stats.copies), rejected)
    return TokenizedSample(encoder, examples, lengths, used.find_shared(), inspections, rejected)


def _conversations(
    layouts: Mapping[RowFile, ConversationLayout], rejected: Counter[str], extraction: Extraction | None
) -> Iterator[Conversation]:
    """Yield the rows that can be parsed, and count the others by reason in `rejected`."""
    for file, layout in layouts.items():
        for row in layout.read(file):
            try:
                conversation = layout.parse_row(row.require_fields(), extraction=extraction)
                # Reject text that cannot be encoded; it could not be written to the draft either.
                conversation.to_json_line(_ANY_CHAT)
            except InvalidRecordError as error:
                rejected[str(error)] += 1
                continue
            yield conversation


def _select_names(shared: set[str], names: Counter[str], records: int) -> tuple[str, ...] | None:
    """Return the sorted names that a draft may copy, if they cover nearly all records."""
    common = sorted(name for name in shared.intersection(names) if 0 < len(name) <= _MAX_NAME_CHARACTERS)
    covered = sum(names[name] for name in common)
    return tuple(common) if 2 <= len(common) <= _MAX_NAMES and covered >= MIN_COVERAGE * records else None


def _build_data_spec(stats: _DatasetStats, system: str | None, image: ImageSettings | None) -> LanguageData:
    """Build the spec's `data` section, without a token limit."""
    if "note" in stats.roles:
        return TextData(kind="text", max_tokens=_UNLIMITED_TOKENS)
    labels = stats.labels()
    if labels is None:
        return ChatData(
            kind="chat",
            system=system,
            image=image,
            max_tokens=_UNLIMITED_TOKENS,
            strata=_select_names(
                stats.strata.find_shared(), stats.strata.count_rows(), sum_records(stats.records)
            ),
            reasoning=stats.reasoning > 0,
            multi_label="labels" in stats.roles,
            json_schema=propose_schema([*stats.structured, *stats.nulls], is_lenient=stats.copies > 1)
            if stats.is_extraction
            else None,
        )
    hint, counts = "", merge_spellings(stats.completions.count_rows())
    if stats.options:
        hint = "\n\nAnswer with the letter of one option."
    elif len(labels) <= _MAX_LABELS_IN_PROMPT and not any("{text}" in label for label in labels):
        # The prompt must contain "{text}" exactly once.
        hint = f"\n\nAnswer with one of: {', '.join(labels)}."
    return ChoicesData(
        kind="choices",
        image=image,
        max_tokens=_UNLIMITED_TOKENS,
        system=system or stats.system or None,
        prompt="{text}" + (hint if stats.roles & {"prompt", "messages"} else hint.lstrip()),
        labels=labels,
        expected_shares=round_shares({label: counts[label] for label in labels}),
    )
