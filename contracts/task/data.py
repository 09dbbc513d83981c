"""How a hospital's record becomes a question to the model, and what counts as its answer."""

from typing import Annotated, Literal

from pydantic import Field, StringConstraints, ValidationInfo, field_validator

from contracts.part import SpecModel

ShortName = Annotated[str, StringConstraints(min_length=1, max_length=200)]


class _Data(SpecModel):
    """What every kind of data has.

    ``template``: ``model`` puts the record into the base model's own chat template; ``plain`` puts its texts
    one after the other, for base models that were never taught to chat. ``system`` goes before every record
    that has no system message of its own.

    ``too_long``: a record with more than ``max_tokens`` is left out (``skip``), or its end is cut off: of a
    question for ``choices``, of an answer for ``chat`` (``cut``).

    A stratum with fewer records in the whole network than ``min_stratum_records`` does not count.
    """

    template: Literal["model", "plain"] = "model"
    system: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] | None = None
    max_tokens: Annotated[int, Field(ge=2, le=1 << 20)]
    too_long: Literal["skip", "cut"] = "skip"
    min_stratum_records: Annotated[int, Field(ge=1, le=10_000)] = 1


class ChatData(_Data):
    """Conversations that end with an answer of any length.

    A record's loss is the mean over its answers' tokens, in nats. With ``strata`` every record says in
    which one it is; strata weigh the same. Without, all records are one stratum.
    """

    kind: Literal["chat"]
    strata: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)] | None = None


class ChoicesData(_Data):
    """Questions with one of a few answers, which are told apart by their log-probabilities.

    A record's loss is the cross-entropy over the labels, in nats. Its stratum is its label. ``label_words`` has
    the words by which the model is to answer where a label is not such a word itself.
    """

    kind: Literal["choices"]
    prompt: Annotated[str, StringConstraints(min_length=1, max_length=10_000)] = "{text}"
    labels: Annotated[tuple[ShortName, ...], Field(min_length=2, max_length=1000)]
    label_words: dict[ShortName, ShortName] | None = None

    @property
    def completions(self) -> tuple[str, ...]:
        """The words that the model answers with, in the order of the labels."""
        label_words = self.label_words or {}
        return tuple(label_words.get(label, label) for label in self.labels)

    @field_validator("prompt")
    @classmethod
    def _check_placeholder(cls, prompt: str) -> str:
        if prompt.count("{text}") != 1:
            raise ValueError("the prompt holds {text} exactly once")
        return prompt

    @field_validator("labels")
    @classmethod
    def _check_unique(cls, labels: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(labels)) != len(labels):
            raise ValueError("each label appears once")
        return labels

    @field_validator("label_words")
    @classmethod
    def _check_label_words(
        cls, label_words: dict[str, str] | None, info: ValidationInfo
    ) -> dict[str, str] | None:
        if label_words is None or (labels := info.data.get("labels")) is None:
            return label_words
        if unknown := sorted(label_words.keys() - set(labels)):
            raise ValueError(f"label_words has {unknown[0]!r}, which is no label")
        if len({label_words.get(label, label) for label in labels}) != len(labels):
            raise ValueError("two labels are shown by the same words")
        return label_words


Data = Annotated[ChatData | ChoicesData, Field(discriminator="kind")]


def get_strata(data: ChatData | ChoicesData) -> tuple[str, ...]:
    """The names of the strata, in the order in which their figures travel."""
    return data.labels if isinstance(data, ChoicesData) else data.strata or ("all",)
