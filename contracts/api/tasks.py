"""Tasks, their points and money, and who approved them."""

from typing import Literal

from contracts.api.base import AddressText, Amount, ResponseModel
from contracts.digests import Digest
from contracts.protocol.terms import Terms

TaskStatus = Literal["active", "paused", "ending", "cancelled", "finished"]
"""Ending: cancelled, and its last round is still open."""


class TreasuryResponse(ResponseModel):
    """A task's money: ``collateral`` is what is held by node, ``claimed`` what was paid by group."""

    funded: Amount
    refunded: Amount
    rounds_booked: int
    collateral: dict[str, Amount]
    claimed: dict[int, Amount]


class TaskResponse(ResponseModel):
    """A task. ``points`` are the balances by group; ``treasury`` is null without money.

    Played rounds are the final and the rejected ones: the task ends when they are ``terms.rounds``.
    ``requested_nodes`` are the nodes that the hub's pages ask, all if it is empty; any admitted node can approve.
    """

    final: bool
    task: int
    name: str | None
    purpose: str | None = None
    requested_nodes: tuple[AddressText, ...] = ()
    status: TaskStatus
    spec_digest: Digest
    terms: Terms
    parent_digest: Digest
    created_unix_s: int
    ended_unix_s: int | None
    rounds_requested: int
    rounds_closed: int
    rounds_played: int
    open_round: int | None
    approved: tuple[str, ...]
    points: dict[int, int]
    treasury: TreasuryResponse | None


class ApprovalResponse(ResponseModel):
    """A node's approval of a task, as it is on chain."""

    node: str
    name: str | None
    task: int
    terms_digest: str
    policy_digest: str
    block_number: int
    transaction_hash: str
