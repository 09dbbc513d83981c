"""The data section of a task spec: the kind of task, and how records become examples."""

import json
from abc import abstractmethod
from collections.abc import Mapping
from operator import not_
from typing import Annotated, ClassVar, Literal, Self, get_args

import rfc8785
from pydantic import (
    Discriminator,
    Field,
    JsonValue,
    StringConstraints,
    Tag,
    ValidationInfo,
    field_validator,
    model_validator,
)

from contracts.errors import InvalidTaskSpecError
from contracts.sanitize import join_names, quote, quote_all
from contracts.spec_model import SpecModel
from contracts.task.dictionary import MAX_GROUPS, MAX_SUBGROUP_COLUMNS, Column, Subgroup
from contracts.task.dictionary import ShortName as ShortName
from contracts.task.images import ImageSettings
from contracts.task.tags import BUILTIN_TAGS, Tags, get_tags

KindName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9_.\-]{0,63}$")]
_Text = Annotated[str, StringConstraints(max_length=10_000, pattern=r"\S")]
StratumWeights = Literal["equal", "examples"]
LabelShares = dict[ShortName, Annotated[float, Field(ge=1e-9, le=1)]]
ColumnType = Literal["integer", "number", "boolean", "list"]
TrainerRole = Literal[
    "messages",
    "prompt",
    "completion",
    "context",
    "options",
    "input",
    "history",
    "system",
    "labels",
    "note",
    "reasoning",
]

LANGUAGE_KINDS = ("chat", "choices", "text")
EXTRACTION_METRICS = ("f1", "valid_json", "precision", "recall", "exact_match")
HELD_OUT_SHARE = 0.1
"""The share of a hospital's patients that registration sets aside for votes."""
TEST_SHARES = (0.1, 0.2, 0.3, 0.4, 0.5)
"""Whole tenths, so that the test parts of two tasks cannot differ by a chosen few patients."""


class _Data(SpecModel):
    """Options shared by all task kinds.

    Every data section also has ``labels``, ``columns``, ``template``, ``max_tokens`` and ``trainer_roles``,
    which are None or empty where they do not apply.

    Attributes:
        stratum_weights: The mix of labels or strata for which the shared model is trained: that of the sites'
            ``examples``, as a draft with labels chooses, ``equal``, or each label's share.
        expected_shares: The labels' frequencies in the draft's sample. They only plan the validation, and
            choose a table's model and the votes' tolerance. No prediction assumes them.
        min_stratum_records: A loss that weighs strata equally ignores one with fewer records.
        max_vote_examples: Held-out examples that a site evaluates in a vote; None means all of them.
        test_share: The share of a hospital's patients that registration sets aside for testing.
        trainer_types: The type in which a plugin's trainer gets a column, even if a site stores it as text.
    """

    kind: str
    stratum_weights: StratumWeights | LabelShares = "equal"
    expected_shares: LabelShares | None = Field(None, exclude_if=not_)
    min_stratum_records: Annotated[int, Field(ge=1, le=10_000)] = 1
    max_vote_examples: Annotated[int, Field(ge=1, le=10_000_000)] | None = None
    test_share: float = Field(TEST_SHARES[0], json_schema_extra={"enum": list(TEST_SHARES)})
    trainer_types: dict[ShortName, ColumnType] = Field(default={}, max_length=2001)
    layout_keys: ClassVar[tuple[str, ...]] = ()
    """The keys in which two tasks must agree to exchange adapters."""

    @property
    def tags(self) -> Tags:
        """The properties of the task's kind."""
        return get_tags(self.kind)

    @property
    def can_chat(self) -> bool:
        """Whether the model completes a conversation that holds nothing but text."""
        return False

    @property
    def record_encoding(self) -> object:
        """What two tasks of built-in kinds must have in common to read the same stored records."""
        return self.tags.record_format

    @property
    def loss_weights(self) -> StratumWeights:
        """Whether strata or examples weigh the same in training and votes. Labels get offsets instead."""
        return "examples"

    @field_validator("test_share")
    @classmethod
    def _check_test_share(cls, share: float) -> float:
        if share not in TEST_SHARES:
            raise ValueError(f"must be one of {', '.join(map(str, TEST_SHARES))}")
        return share

    @model_validator(mode="after")
    def _check_shares(self) -> Self:
        labels = getattr(self, "labels", None)
        if isinstance(shares := self.stratum_weights, dict):
            if not labels:
                raise ValueError('without labels, stratum_weights must be "equal" or "examples"')
            if odd := sorted(shares.keys() ^ set(labels)):
                raise ValueError(f"stratum_weights needs one share for each label: add or remove {odd[0]!r}")
        return self

    def list_subgroups(self) -> dict[str, tuple[str, ...]]:
        """Return the names of the groups that a validation reports separately, by column."""
        return {}

    @abstractmethod
    def describe_goal(self) -> str:
        """Return what the model learns to do, as a phrase that starts with a verb."""

    @abstractmethod
    def describe_content(self) -> str:
        """Return what the task reads of a hospital's records, as a noun phrase."""

    @abstractmethod
    def describe(self) -> list[tuple[str, str]]:
        """Return titles and texts that tell a hospital what the task reads and learns."""


class _LanguageData(_Data):
    """Options shared by the tasks of causal language models.

    Attributes:
        template: ``model`` applies the base model's chat template. ``plain`` ends each message with a
            newline, for models that are not instruction-tuned. ``raw`` adds nothing, so that the completion
            continues the prompt.
        system: System message for records that do not have their own.
        max_tokens: The most tokens that the model sees at once.
        expected_tokens: A length that most records are expected to stay within. Sites size their passes and
            caches by it, and longer records are learnt all the same. Default: ``max_tokens``.
        too_long: ``skip`` drops longer records. ``cut`` truncates the end of the prompt text (``choices``) or
            of the completion (``chat``). ``split`` learns all of a note or conversation, in windows.
        trainer_roles: The columns that a plugin's trainer gets instead of messages, each with its role.
        image: If set, each record has one image, which precedes its first prompt.
    """

    template: Literal["model", "plain", "raw"] = "model"
    system: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] | None = None
    max_tokens: Annotated[int, Field(ge=2, le=1 << 20)]
    expected_tokens: Annotated[int, Field(ge=2, le=1 << 20)] | None = Field(None, exclude_if=not_)
    too_long: Literal["skip", "cut", "split"] = "skip"
    trainer_roles: dict[ShortName, TrainerRole] = Field(default={}, max_length=64)
    image: ImageSettings | None = Field(None, exclude_if=not_)
    columns: ClassVar[tuple[str, ...]] = ()
    outcomes: ClassVar[tuple[str, ...]] = ()
    event: ClassVar[None] = None
    dictionary: ClassVar[Mapping[str, Column]] = {}
    subgroups: ClassVar[Mapping[str, Subgroup]] = {}
    subgroup_columns: ClassVar[tuple[str, ...]] = ()

    @property
    def planned_tokens(self) -> int:
        """`expected_tokens`, within `max_tokens`."""
        return min(self.expected_tokens or self.max_tokens, self.max_tokens)

    @property
    def can_chat(self) -> bool:
        """Whether the model needs no image."""
        return not self.image

    @property
    def record_encoding(self) -> object:
        """The records' format, and the settings with which their images are stored."""
        return self.tags.record_format, self.image

    def _mention_image(self, content: str) -> str:
        return f"{content}, with its image," if self.image else content

    def _describe_records(self) -> list[tuple[str, str]]:
        rows = [] if self.system is None else [("System text", quote(self.system))]
        if self.image:
            rows.append(("Images", self.image.describe()))
        if self.trainer_roles:
            rows.append(("Trainer reads", ", ".join(sorted(set(self.trainer_roles.values())))))
        too_long = {"skip": "left out", "cut": "truncated", "split": "read whole, in windows"}[self.too_long]
        return [*rows, ("Records", f"up to {self.max_tokens} tokens each; longer ones are {too_long}")]

    @model_validator(mode="after")
    def _check_image(self) -> Self:
        if self.image and self.template != "model":
            raise ValueError("images need the model's chat template, and a task of the kind chat or choices")
        return self


class ChatData(_LanguageData):
    """Conversations that end with a free-form completion.

    A record's loss is the mean over its completion tokens, in nats.
    """

    kind: Literal["chat"]
    strata: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)] | None = None
    """Groups such as wards, of which every record then names one. Otherwise all records form one."""
    reasoning: bool = False
    """Also learn the reasoning before each completion, in the model's own thinking mode."""
    multi_label: bool = False
    """Whether a completion is a set of labels, separated by semicolons. Evaluation then reports F1."""
    json_schema: dict[str, JsonValue] | None = Field(None, exclude_if=lambda schema: schema is None)
    """The JSON Schema of every completion. Evaluation then compares values instead of text."""
    labels: ClassVar[None] = None

    @property
    def loss_weights(self) -> StratumWeights:
        """Whether strata or examples weigh the same in training and votes."""
        return "equal" if self.strata and self.stratum_weights == "equal" else "examples"

    def list_subgroups(self) -> dict[str, tuple[str, ...]]:
        """Return any strata, as the column ``stratum``."""
        return {"stratum": self.strata} if self.strata else {}

    def describe_goal(self) -> str:
        """Say what the model learns to do."""
        return "write responses like those in your records"

    def describe_content(self) -> str:
        """Say what the task reads."""
        return self._mention_image("the full text of every prompt and response")

    def describe(self) -> list[tuple[str, str]]:
        """Say which parts of a conversation the model learns."""
        reasoning = ", and the reasoning before them" if self.reasoning else ""
        return [
            ("Learns", f"to write the responses in your records{reasoning}"),
            *([] if self.json_schema is None else [("Responses", _describe_schema(self.json_schema))]),
            *self._describe_records(),
        ]

    @model_validator(mode="after")
    def _check_json_schema(self) -> Self:
        if self.json_schema is not None and self.multi_label:
            raise ValueError(
                "a completion is either JSON or a set of labels: remove json_schema or multi_label"
            )
        # Raises `ValueError` for numbers that have no canonical form, and so no digest.
        rfc8785.dumps(self.json_schema)
        return self


def _describe_schema(schema: Mapping[str, JsonValue]) -> str:
    fields = schema.get("properties")
    return (
        f"JSON with the fields {quote_all(tuple(fields))}" if fields and isinstance(fields, dict) else "JSON"
    )


class TextData(_LanguageData):
    """Continued pre-training on raw notes, without a chat template. A record's loss is its mean per token."""

    kind: Literal["text"]
    template: Literal["plain"] = "plain"
    system: None = None
    labels: ClassVar[None] = None

    def describe_goal(self) -> str:
        """Say what the model learns to do."""
        return "write text like your notes"

    def describe_content(self) -> str:
        """Say what the task reads."""
        return "the full text of every note"

    def describe(self) -> list[tuple[str, str]]:
        """Say that the model learns whole notes."""
        return [("Learns", "to write the whole text of your records"), *self._describe_records()]


class ChoicesData(_LanguageData):
    """Classification: the model picks one of a fixed set of labels by log-probability.

    A record's loss is the cross-entropy over the labels, in nats, and its stratum is its label.
    """

    kind: Literal["choices"]
    prompt: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] = "{text}"
    """The user's message, in which ``{text}`` stands for the record's text."""
    too_long: Literal["skip", "cut"] = "skip"
    labels: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)]
    """The classes."""
    label_words: dict[ShortName, ShortName] | None = None
    """The completion that represents a label (a verbalizer), if not the label itself."""

    @property
    def completions(self) -> tuple[str, ...]:
        """The text that the model should output for each label: its ``label_words`` entry, else the label.

        The order is that of ``labels``.
        """
        label_words = self.label_words or {}
        return tuple(label_words.get(label, label) for label in self.labels)

    def describe_goal(self) -> str:
        """Say what the model learns to do."""
        return f"assign one of {len(self.labels)} labels to a text"

    def describe_content(self) -> str:
        """Say what the task reads."""
        return self._mention_image("the full text and the label of every record")

    def describe(self) -> list[tuple[str, str]]:
        """List the labels and the prompt."""
        return [
            ("Learns", f"to choose one of {len(self.labels)} labels: {quote_all(self.labels)}"),
            ("Prompt", quote(self.prompt)),
            *([("Label words", quote_all(self.completions))] if self.label_words else []),
            *self._describe_records(),
        ]

    @field_validator("prompt")
    @classmethod
    def _check_placeholder(cls, prompt: str) -> str:
        if prompt.count("{text}") != 1:
            raise ValueError("the prompt must contain {text} exactly once")
        return prompt

    @field_validator("labels")
    @classmethod
    def _check_unique(cls, labels: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(labels)) != len(labels):
            raise ValueError("labels must be unique")
        return labels

    @field_validator("label_words")
    @classmethod
    def _check_label_words(
        cls, label_words: dict[str, str] | None, info: ValidationInfo
    ) -> dict[str, str] | None:
        if label_words is None or (labels := info.data.get("labels")) is None:
            return label_words
        if unknown := sorted(label_words.keys() - set(labels)):
            raise ValueError(f"label_words has {unknown[0]!r}, which is not in labels")
        if len({label_words.get(label, label) for label in labels}) != len(labels):
            raise ValueError("label_words gives two labels the same completion")
        return label_words


class ModuleData(_Data):
    """A task for any other PyTorch module. Its kind is built in, or comes from the task's plugin.

    Attributes:
        kind: The name of a built-in kind, or of the plugin's.
        inputs: The columns from which the model predicts.
        target: The column that it predicts.
        event: In a survival task, the column that tells events from censoring.
        labels: In a classification task, the target's values. A record's stratum is then its label.
            Of two labels, the second is the positive one.
        dictionary: The meaning of the columns. A site registers only data that agrees with it.
        subgroups: The columns by which a validation divides the patients. They need not be inputs.
        options: The kind's own settings, which the sites validate.
    """

    kind: KindName
    inputs: Annotated[tuple[ShortName, ...], Field(max_length=2000)] = ()
    target: ShortName
    event: ShortName | None = Field(None, exclude_if=not_)
    labels: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)] | None = None
    dictionary: dict[ShortName, Column] = Field(default={}, exclude_if=not_)
    subgroups: dict[ShortName, Subgroup] = Field(default={}, max_length=MAX_SUBGROUP_COLUMNS, exclude_if=not_)
    options: dict[ShortName, JsonValue] = Field(default_factory=dict)
    template: ClassVar[None] = None
    max_tokens: ClassVar[None] = None
    trainer_roles: ClassVar[None] = None
    image: ClassVar[None] = None
    # The same shapes can stand for other columns, scales or labels.
    layout_keys = ("kind", "inputs", "target", "event", "labels", "options", "dictionary")

    @property
    def outcomes(self) -> tuple[str, ...]:
        """The columns that a record lacks when it is predicted: any event, then the target."""
        return (self.event, self.target) if self.event else (self.target,)

    @property
    def columns(self) -> tuple[str, ...]:
        """The columns that training reads: the inputs, then the outcomes."""
        return (*self.inputs, *self.outcomes)

    @property
    def subgroup_columns(self) -> tuple[str, ...]:
        """The columns that a site stores only to form subgroups."""
        return tuple(sorted(name for name in self.subgroups if name not in self.inputs))

    @property
    def stored_columns(self) -> tuple[str, ...]:
        """All columns that a site stores for the task."""
        return (*self.columns, *self.subgroup_columns)

    @property
    def positive_label(self) -> str | None:
        """The label whose risk the model predicts, if there are two."""
        return self.labels[1] if self.labels and len(self.labels) == 2 else None

    def list_subgroups(self) -> dict[str, tuple[str, ...]]:
        """Return the groups of the declared ``subgroups``, sorted by column."""
        return {
            name: self.subgroups[name].list_groups(self.dictionary.get(name))
            for name in sorted(self.subgroups)
        }

    def describe_goal(self) -> str:
        """Say what the model learns to do."""
        return (
            f"predict the time until {quote(self.event)}" if self.event else f"predict {quote(self.target)}"
        )

    def describe_content(self) -> str:
        """Say what the task reads."""
        return f"{len(self.stored_columns)} columns ({quote_all(self.stored_columns)}) of every record"

    def describe(self) -> list[tuple[str, str]]:
        """List the columns, the labels, the subgroups and the options."""
        read = self.stored_columns
        groups = [f"{quote(name)}: {quote_all(each)}" for name, each in self.list_subgroups().items()]
        labels = f", one of {quote_all(self.labels)}" if self.labels else ""
        event = f", the time until {quote(self.event)}" if self.event else ""
        options = [quote(f"{name}: {_format_option(value)}", 80) for name, value in self.options.items()]
        return [
            ("Kind", self.kind),
            # Never shortened: these are what the hospital consents to.
            ("Reads", ", ".join(map(quote, read))),
            ("Learns", f"to predict {quote(self.target)}{labels}{event}"),
            *([("Positive label", quote(self.positive_label))] if self.positive_label else []),
            *([("Subgroups", "; ".join(groups))] if groups else []),
            *([("Options", join_names(options))] if options else []),
        ]

    @model_validator(mode="after")
    def _check_fields(self) -> Self:
        if len({*self.columns, "patient"}) <= len(self.columns):
            raise ValueError('inputs and outcomes must be different columns, and none may be named "patient"')
        if self.tags.has_censoring != (self.event is not None):
            raise ValueError(f"{self.kind} {'takes no' if self.event else 'needs an'} event column")
        if self.labels and len(set(self.labels)) != len(self.labels):
            raise ValueError("labels must be unique")
        # Raises `ValueError` for numbers that have no canonical form, and so no digest.
        rfc8785.dumps(self.options)
        return self

    @model_validator(mode="after")
    def _check_dictionary(self) -> Self:
        if unknown := self.dictionary.keys() - {*self.columns, *self.subgroups}:
            raise ValueError(f"the dictionary describes {min(unknown)!r}, which the task does not read")
        if self.labels and (target := self.dictionary.get(self.target)):
            if target.type != "string" or target.categories:
                raise ValueError(
                    'labels lists the target\'s values: give it type = "string" and no categories'
                )
            if set(target.missing_values) & set(self.labels):
                raise ValueError("a label is among the target's missingValues")
        return self

    @model_validator(mode="after")
    def _check_subgroups(self) -> Self:
        for name, groups in self.list_subgroups().items():
            if name in (*self.outcomes, "patient"):
                raise ValueError(f"subgroups cannot be formed by an outcome or the patient: remove {name!r}")
            if not 2 <= len(set(groups)) == len(groups) <= MAX_GROUPS:
                raise ValueError(
                    f"the subgroups of {name!r} need cuts, or 2 to {MAX_GROUPS} distinct categories"
                )
            column = self.dictionary.get(name)
            if column and column.categories and not set(groups) <= set(column.categories):
                raise ValueError(f"the subgroups of {name!r} must be among its categories in the dictionary")
        return self


def _format_option(value: JsonValue) -> str:
    if isinstance(value, list) and not any(isinstance(each, list | dict) for each in value):
        return ", ".join(map(_format_option, value)) or "none"
    if isinstance(value, list | dict):
        return f"{len(value)} entries"
    return value if isinstance(value, str) else json.dumps(value)


def _get_tag(data: object) -> str:
    kind = data.get("kind") if isinstance(data, dict) else getattr(data, "kind", None)
    return str(kind) if kind in LANGUAGE_KINDS else "module"


LanguageData = ChatData | ChoicesData | TextData
Data = Annotated[
    Annotated[ChatData, Tag("chat")]
    | Annotated[ChoicesData, Tag("choices")]
    | Annotated[TextData, Tag("text")]
    | Annotated[ModuleData, Tag("module")],
    Discriminator(_get_tag),
]


def get_data_keys(kind: str) -> set[str]:
    """Return the keys that the data section of this kind of task can have."""
    sections = {get_args(each.model_fields["kind"].annotation)[0]: each for each in get_args(LanguageData)}
    return set(sections.get(kind, ModuleData).model_fields)


def is_builtin_kind(name: str) -> bool:
    """Return whether every site has this kind of task, without a plugin."""
    return name in BUILTIN_TAGS


def require_language_data(data: Data) -> LanguageData:
    """Return a task's data section, or raise `InvalidTaskSpecError` if it has no causal language model."""
    if isinstance(data, ModuleData):
        raise InvalidTaskSpecError(f"this needs a causal language model, but the task's kind is {data.kind}")
    return data


def get_strata(data: Data) -> tuple[str, ...]:
    """Return the names of the subsets of records (strata) that are evaluated separately, in reporting order.

    These are the labels of a classification task, or ``data.strata``, or else ``("all",)``.
    """
    if data.labels:
        return data.labels
    return data.strata if isinstance(data, ChatData) and data.strata else ("all",)


def predicts_risk(data: Data) -> bool:
    """Return whether a task has two labels, so that its model gives the risk of the second."""
    return len(data.labels or ()) == 2


def list_metrics(data: Data) -> tuple[str, ...]:
    """Return the sums that a validation reports, the main one first. A plugin's kind may add its own."""
    if data.labels:
        return ("auroc",) if predicts_risk(data) else ("accuracy", "loss_nats")
    if get_json_schema(data) is not None:
        return (*EXTRACTION_METRICS, "truncated", "loss_nats")
    if isinstance(data, ChatData) and data.multi_label:
        return ("f1", "chrf", "exact_match", "truncated", "loss_nats")
    return (*data.tags.metrics, "loss_nats")


def get_label_shares(data: Data) -> tuple[float, ...] | None:
    """Return the frequencies of the labels for which the shared model predicts; None if none are stated."""
    if not data.labels or (weights := data.stratum_weights) == "examples":
        return None
    shares = [weights[label] if isinstance(weights, dict) else 1.0 for label in data.labels]
    total = sum(shares)
    return tuple(each / total for each in shares)


def get_expected_shares(data: Data) -> tuple[float, ...] | None:
    """Return a guess at the labels' frequencies at the hospitals, for plans; None if there is none."""
    guess = data.expected_shares or {}
    if data.labels and guess.keys() >= set(data.labels):
        return tuple(guess[label] / sum(map(guess.__getitem__, data.labels)) for label in data.labels)
    # Equal weights say how to train, and not how common a label is.
    return get_label_shares(data) if data.stratum_weights != "equal" else None


def get_json_schema(data: Data) -> dict[str, JsonValue] | None:
    """Return the schema of a task's completions, or None if they are not JSON."""
    return data.json_schema if isinstance(data, ChatData) else None


def uses_reasoning(data: Data) -> bool:
    """Return whether a task trains the model in its thinking mode."""
    return isinstance(data, ChatData) and data.reasoning


class ExampleRecord(SpecModel):
    """A synthetic input and its completion or label, which all networks see. It is never trained on."""

    text: _Text
    """The input. Never use a real record."""
    completion: _Text
    """The expected output, or the label."""


def example_parts(data: Data, example: ExampleRecord) -> list[tuple[str, bool]]:
    """Split a task's synthetic example record into the text segments that the trainer would see.

    The chat template's markup is omitted, because it needs the tokenizer.

    Returns:
        ``(text, is_in_loss)`` pairs in order: the system message if any, the prompt, the completion.
    """
    data = require_language_data(data)
    prompt, completion = example.text, example.completion
    if isinstance(data, ChoicesData):
        prompt, completion = (
            data.prompt.replace("{text}", prompt),
            data.completions[data.labels.index(completion)],
        )
    system = [] if data.system is None else [(data.system, False)]
    return [*system, (prompt, isinstance(data, TextData)), (completion, True)]
