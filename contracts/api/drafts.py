"""A task as an admin drafts it in a form, and the base models that there are to choose from."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import AddressText, ResponseModel, StrictInteger
from contracts.digests import Digest
from contracts.protocol.terms import DEFAULT_TERMS, Terms

SimpleRule = Literal["mean", "coordinate_median", "trimmed_mean"]
"""The rules that a form can name without parameters; the trimmed mean drops one value at each end."""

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
    """A base model with an adapter's layout and a first adapter; ``task_template`` is its template's spec digest.

    From ``max_tokens`` on, the fields are what a draft takes where it says nothing.
    """

    task_template: Digest
    base_model: str
    base_model_digest: Digest
    precision: str
    template: Literal["model", "plain"]
    method: str
    rank: int | None
    adapter_bytes: int
    initial_adapter_digest: Digest
    trainer: str
    max_tokens: int
    steps: int
    batch_size: int
    learning_rate: float
    rule: str


def _default(term: str) -> Any:
    return DEFAULT_TERMS[term]


class TaskDraft(BaseModel):
    """A task in the order of a form's steps. Its bounds are those of the spec and of the terms.

    ``task_template`` is one of the task_templates, or the spec digest of a task on chain. With ``start_from``, a model of
    the same layout is the first adapter. ``prompt``, ``labels`` and ``label_words`` are for choices, ``strata``
    for chat. Where ``max_tokens``, ``steps``, ``batch_size``, ``learning_rate`` or ``rule`` is null, it
    is the task_template's. ``requested_nodes`` are the nodes that the pages ask, all if it is empty; it is not on chain.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    purpose: str | None = None
    task_template: Digest
    start_from: Digest | None = None

    kind: Literal["chat", "choices"] = "chat"
    system: str | None = None
    prompt: str | None = None
    labels: tuple[str, ...] | None = None
    label_words: dict[str, str] | None = None
    strata: tuple[str, ...] | None = None
    example_text: str | None = None
    example_completion: str | None = None
    max_tokens: StrictInteger | None = None
    too_long: Literal["cut", "skip"] = "cut"

    steps: StrictInteger | None = None
    batch_size: StrictInteger | None = None
    learning_rate: Annotated[float, Field(strict=True, allow_inf_nan=False)] | None = None
    rule: SimpleRule | None = None

    rounds: StrictInteger = _default("rounds")
    proposers: StrictInteger = _default("proposers")
    voters: StrictInteger = _default("voters")
    min_seats: StrictInteger = _default("min_seats")
    tolerance_micronats: StrictInteger = _default("tolerance_micronats")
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
    """What is wrong with a field of a draft; ``detail`` says it in English.

    ``limit`` is the bound that was broken, where there is one: of a text or a list, its length.
    """

    field: str
    code: DraftProblemCode
    limit: int | float | None = None
    detail: str


class ExamplePart(ResponseModel):
    """A text of the made-up record, and whether the model learns it or only reads it."""

    text: str
    is_target: bool


class DraftPreview(ResponseModel):
    """What a draft gives, as far as it can be made, and its first fault in the order of its fields."""

    fault: DraftProblem | None = None
    spec: dict[str, Any] | None = None
    example: tuple[ExamplePart, ...] = ()
    terms: Terms | None = None
