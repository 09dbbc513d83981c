"""Withdrawals of consent: which models follow from withdrawn records, and what was done about them."""

from typing import Literal

from contracts.api.base import AddressText, ResponseModel
from contracts.digests import Digest

Remedy = Literal["continued", "retrained", "kept"]


class ModelRef(ResponseModel):
    """A model, and the round that ended with it; round 0 is the task's genesis."""

    task: int
    round: int
    digest: Digest


class WithdrawalResponse(ResponseModel):
    """A network's word that records were withdrawn which it trained on from ``first_round`` on.

    ``models`` follow from them as the chain is now, by task and round. ``last_model_before`` is null where
    none does. ``remedy`` is null until an admin has recorded one.

    ``published_rounds`` are the rounds of the task, from ``first_round`` on, in which a proposal of this
    network was opened. Those adapters stay public whether or not they were accepted.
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
