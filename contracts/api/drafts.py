"""Schemas for drafting a task from a task template, as the dashboard's form does."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import AddressText, ResponseModel, StrictInteger
from contracts.digests import Digest
from contracts.protocol.terms import DEFAULT_TERMS, MAX_TOLERANCE_MICRONATS, Terms

SimpleRule = Literal["weighted_mean", "mean", "closest_majority", "coordinate_median", "trimmed_mean"]
"""Aggregation rules that need no parameters. The trimmed mean drops one value at each end."""

_Nats = Annotated[float, Field(strict=True, allow_inf_nan=False, le=MAX_TOLERANCE_MICRONATS / 1e6)]

DraftProblemCode = Literal[
    "missing",
    "invalid",
    "too_small",
    "too_large",
    "unused",
    "alike",
    "unknown",
    "taken",
    "other_layout",
    "too_few_groups",
    "no_treasury",
]


class TaskTemplateResponse(ResponseModel):
    """A base model, adapter configuration and initial adapter from which tasks can be drafted.

    `task_template` is the digest of the template's spec, and `template` the kind of chat template.
    `max_tokens` and the fields after it are the defaults for drafts. `template` and `max_tokens` are null
    unless the model is a causal language model. `asks_for_counts` is false if the hub made the template of a
    submitted task; nodes offer their hospitals only the others.
    """

    task_template: Digest
    asks_for_counts: bool = True
    name: str
    kind: Annotated[str, Field(examples=["chat"])]
    base_model: str
    base_model_digest: Digest
    precision: str
    template: Literal["model", "plain"] | None
    method: str
    rank: int | None
    adapter_bytes: int
    initial_adapter_digest: Digest
    trainer: str
    max_tokens: int | None
    steps: int
    epochs: float | None
    inner_rounds: int
    gradient_averaging: bool
    batch_size: int
    learning_rate: float
    rule: str
    early_stopping_rounds: int
    min_improvement: float


def _default(term: str) -> Any:
    return DEFAULT_TERMS[term]


class TaskDraft(BaseModel):
    """The input from which the hub builds a task's spec and terms, in the order of the form's steps.

    `task_template` is a template's digest, or the spec digest of an existing task. `start_from` names a model
    with the same layout to use as the initial adapter. `prompt` and the label fields apply to `choices`
    tasks, and `strata` to `chat` tasks. `max_tokens` and the training fields from `steps` to `rule`
    default to the template's values. `requested_nodes` are the nodes that the dashboard asks for approval
    (all, if empty); the list is not stored on chain. A `choices` task has no windows, so there a `too_long`
    of `split` means `skip`.

    The kind `template` keeps the template's whole data section. Any model other than a causal language model
    needs it. `tolerance` and `min_improvement` are in nats, and default to the template's, if it has them.
    An `early_stopping_rounds` of 0 turns early stopping off, which is the default with differential privacy,
    and with the schedule `warmup_stable_decay`.

    LoRA on free text without differential privacy defaults to a `learning_rate` of at most 0.00008,
    because higher rates memorize records.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    purpose: str | None = None
    task_template: Digest
    start_from: Digest | None = None

    kind: Literal["chat", "choices", "template"] = "chat"
    system: str | None = None
    prompt: str | None = None
    labels: tuple[str, ...] | None = None
    label_words: dict[str, str] | None = None
    strata: tuple[str, ...] | None = None
    example_text: str | None = None
    example_completion: str | None = None
    max_tokens: StrictInteger | None = None
    too_long: Literal["split", "cut", "skip"] = "split"

    steps: StrictInteger | None = None
    epochs: Annotated[float, Field(strict=True, allow_inf_nan=False)] | None = None
    inner_rounds: StrictInteger | None = None
    gradient_averaging: Annotated[bool, Field(strict=True)] | None = None
    batch_size: StrictInteger | None = None
    learning_rate: Annotated[float, Field(strict=True, allow_inf_nan=False)] | None = None
    rule: SimpleRule | None = None

    rounds: StrictInteger = _default("rounds")
    early_stopping_rounds: StrictInteger | None = None
    min_improvement: Annotated[_Nats, Field(ge=0)] | None = None
    proposers: StrictInteger = _default("proposers")
    voters: StrictInteger = _default("voters")
    min_seats: StrictInteger = _default("min_seats")
    tolerance: Annotated[_Nats, Field(ge=0)] | None = None
    training_s: StrictInteger = _default("training_s")
    committing_s: StrictInteger = _default("committing_s")
    revealing_s: StrictInteger = _default("revealing_s")
    attesting_s: StrictInteger = _default("attesting_s")
    appeal_s: StrictInteger = _default("appeal_s")
    notice_s: StrictInteger = _default("notice_s")
    not_before_unix_s: StrictInteger = _default("not_before_unix_s")
    with_money: Annotated[bool, Field(strict=True)] = False

    requested_nodes: Annotated[tuple[AddressText, ...], Field(max_length=1000)] = ()


class DraftProblem(ResponseModel):
    """A validation error in one field of a draft.

    `detail` is an English message. `limit` is the limit that was violated, if any; for strings and lists it
    is a length.
    """

    field: str
    code: DraftProblemCode
    limit: int | float | None = None
    detail: str


class ExamplePart(ResponseModel):
    """A segment of the task's synthetic example. `is_target` is true if it counts towards the loss."""

    text: str
    is_target: bool


class DraftPreview(ResponseModel):
    """The spec and terms that could be built from a draft, and its first invalid field, if any.

    `seats` counts the groups of the requested nodes, and `tolerated_dishonest` how many of them can be
    dishonest if all take part. `min_tolerated_dishonest` holds in a round of only `terms.min_seats` seats.
    """

    problem: DraftProblem | None = None
    spec: dict[str, Any] | None = None
    example: tuple[ExamplePart, ...] = ()
    terms: Terms | None = None
    seats: int | None = None
    tolerated_dishonest: int | None = None
    min_tolerated_dishonest: int | None = None
