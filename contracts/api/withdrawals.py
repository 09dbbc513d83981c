"""Schemas for withdrawals of patient consent, the affected models, and the remedy."""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import AddressText, NonNegativeInt, ResponseModel
from contracts.digests import Digest

Remedy = Literal["continued", "retrained", "kept"]


class ModelRef(ResponseModel):
    """A model and the round that produced it. Round 0 is the task's initial adapter."""

    task: int
    round: int
    digest: Digest


class WithdrawalResponse(ResponseModel):
    """A network's report that consent was withdrawn for records it has used since `first_round`.

    `models` are the currently affected models, by task and round. `last_model_before` is the last unaffected
    one, or null if no model is affected. `remedy` is null until an admin records one.

    `published_rounds` are the rounds since `first_round` in which a proposal of this network was opened.
    Those adapters remain public, whether or not they were accepted.
    """

    id: int
    node: AddressText
    task: int
    first_round: int
    records: int
    reported_unix_s: int
    models: tuple[ModelRef, ...]
    last_model_before: ModelRef | None
    published_rounds: tuple[int, ...]
    remedy: Remedy | None
    next_task: int | None
    reason: str | None
    remedied_unix_s: int | None


class WithdrawalNotice(BaseModel):
    """A hospital's notice to its network that it has withdrawn training records. It has no personal data.

    `parent_digest` identifies the first round of the task that trained on them.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    task_digest: Digest
    parent_digest: Digest
    records: Annotated[NonNegativeInt, Field(ge=1)]
