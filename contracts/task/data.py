"""The data section of a task spec: how records become prompts and completions."""

from typing import Annotated, Literal

from pydantic import Field, StringConstraints, ValidationInfo, field_validator

from contracts.spec_model import SpecModel

ShortName = Annotated[str, StringConstraints(min_length=1, max_length=200)]


class _Data(SpecModel):
    """Options shared by all data kinds.

    Attributes:
        template: ``model`` applies the base model's chat template. ``plain`` concatenates the texts, for
            models that are not instruction-tuned.
        system: System message for records that do not have their own.
        max_tokens: Maximum length of an example.
        too_long: ``skip`` drops longer records. ``cut`` truncates the end of the prompt text (``choices``) or
            of the completion (``chat``).
        min_stratum_records: A stratum with fewer records in the whole network is ignored.
        max_vote_examples: Held-out examples that a site evaluates in a vote; None means all of them.
    """

    template: Literal["model", "plain"] = "model"
    system: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] | None = None
    max_tokens: Annotated[int, Field(ge=2, le=1 << 20)]
    too_long: Literal["skip", "cut"] = "skip"
    min_stratum_records: Annotated[int, Field(ge=1, le=10_000)] = 1
    max_vote_examples: Annotated[int, Field(ge=1, le=10_000_000)] | None = None


class ChatData(_Data):
    """Conversations that end with a free-form completion.

    A record's loss is the mean over its completion tokens, in nats. If ``strata`` is set, every record names
    its stratum and all strata have equal weight. Otherwise all records form one stratum. With ``reasoning``,
    the model also learns the reasoning before each completion, in its own thinking mode.
    """

    kind: Literal["chat"]
    strata: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)] | None = None
    reasoning: bool = False


class TextData(_Data):
    """Continued pre-training on raw notes, without a chat template. A record's loss is its mean per token."""

    kind: Literal["text"]
    template: Literal["plain"] = "plain"
    system: None = None


class ChoicesData(_Data):
    """Classification: the model picks one of a fixed set of labels by log-probability.

    A record's loss is the cross-entropy over the labels, in nats, and its stratum is its label.
    ``label_words`` maps a label to the completion that represents it (a verbalizer); by default that is the
    label itself.
    """

    kind: Literal["choices"]
    prompt: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] = "{text}"
    labels: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)]
    label_words: dict[ShortName, ShortName] | None = None

    @property
    def completions(self) -> tuple[str, ...]:
        """The text that the model should output for each label: its ``label_words`` entry, else the label.

        The order is that of ``labels``.
        """
        label_words = self.label_words or {}
        return tuple(label_words.get(label, label) for label in self.labels)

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


Data = Annotated[ChatData | ChoicesData | TextData, Field(discriminator="kind")]


def get_strata(data: Data) -> tuple[str, ...]:
    """Return the names of the subsets of records (strata) that are evaluated separately, in reporting order.

    These are the labels for ``ChoicesData``, and otherwise ``data.strata``, or ``("all",)`` if it has none.
    """
    if isinstance(data, ChoicesData):
        return data.labels
    return data.strata if isinstance(data, ChatData) and data.strata else ("all",)


def uses_reasoning(data: Data) -> bool:
    """Return whether a task trains the model in its thinking mode."""
    return isinstance(data, ChatData) and data.reasoning
