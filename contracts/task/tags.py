"""The properties of task kinds that all parties know, without PyTorch or a plugin's code."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal

MAX_Z_SCORE = 10.0
"""A tabular model clips its standardized inputs to this, which limits the effect of a typing error."""

RecordFormat = Literal["conversation", "labelled-text", "note", "columns"]


@dataclass(frozen=True)
class Tags:
    """The capabilities of a task kind. The defaults describe a plugin's kind.

    Attributes:
        record_format: The form in which a site stores its records.
        generates_text: The model has a vocabulary and answers prompts, so one can chat with it.
        learns_free_text: It is trained to write text from the records, and so may repeat it.
        is_tabular: The model is an MLP or linear, on z-scores, one-hot categories and missing indicators.
        has_censoring: The target is a duration, and `data.event` says whether the event ended it.
        has_history: The inputs include the target's past, so the trivial answer is its last value.
        tags_words: The target is a tag for each word.
        stores_deltas: With the method `full`, an adapter holds differences from the base model.
        freezes_base_model: The method `full` trains only a new head.
        peft_task_type: The `task_type` with which PEFT loads an adapter.
        score_step: The fraction of a proposal's update that voters add to the parent to score it (ADR 0104).
        metrics: Without labels, the sums that a validation reports besides the loss, the main one first.
    """

    record_format: RecordFormat = "columns"
    generates_text: bool = False
    learns_free_text: bool = False
    is_tabular: bool = False
    has_censoring: bool = False
    has_history: bool = False
    tags_words: bool = False
    stores_deltas: bool = False
    freezes_base_model: bool = False
    peft_task_type: str | None = None
    score_step: float = 0.25
    metrics: tuple[str, ...] = ()

    @property
    def has_prompts(self) -> bool:
        """Whether its records are prompts with completions, to which a chat template can apply."""
        return self.record_format in ("conversation", "labelled-text")

    @property
    def can_predict_number(self) -> bool:
        """Whether a task without labels may be a regression."""
        return not (self.generates_text or self.has_censoring or self.tags_words)


# Unlike that of a deep model, its honest update rarely overshoots on the records of other networks.
_SMALL_MLP = Tags(score_step=1.0)
_TABULAR = replace(_SMALL_MLP, is_tabular=True)
_CAUSAL_LM = Tags(generates_text=True, stores_deltas=True, peft_task_type="CAUSAL_LM")
BUILTIN_TAGS: Mapping[str, Tags] = {
    "chat": replace(
        _CAUSAL_LM,
        record_format="conversation",
        learns_free_text=True,
        metrics=("chrf", "rouge_l", "exact_match", "truncated"),
    ),
    "choices": replace(_CAUSAL_LM, record_format="labelled-text"),
    "text": replace(_CAUSAL_LM, record_format="note", learns_free_text=True),
    "embedding-classification": Tags(freezes_base_model=True),
    "forecasting": replace(_SMALL_MLP, has_history=True, metrics=("mse", "mae")),
    "image-classification": Tags(),
    "tabular-classification": _TABULAR,
    "tabular-regression": replace(_TABULAR, metrics=("mse", "mae")),
    "tabular-survival": replace(_TABULAR, has_censoring=True, metrics=("c_index", "oe_ratio")),
    "text-classification": Tags(peft_task_type="SEQ_CLS"),
    "token-classification": Tags(tags_words=True, peft_task_type="TOKEN_CLS", metrics=("f1",)),
}
"""The kinds that every site has."""


def get_tags(kind: str) -> Tags:
    """Return the tags of a built-in kind, or of a plugin's."""
    return BUILTIN_TAGS.get(kind, Tags())
