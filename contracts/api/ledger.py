"""Schemas for the hub's transactions, and for points and faults."""

from enum import StrEnum
from typing import Literal

from contracts.api.base import Amount, ResponseModel

FaultName = Literal["silent", "unrevealed", "broken"]


class IntentStatus(StrEnum):
    """Status of a contract call in the hub's outbox."""

    QUEUED = "queued"
    SIGNED = "signed"
    SENT = "sent"
    MINED = "mined"
    FINAL = "final"
    REORGED = "reorged"
    RESENT = "resent"
    REFUSED = "refused"


class IntentResponse(ResponseModel):
    """A contract call in the hub's outbox. `error` is the reason if it was refused.

    `final` is true once its block has enough confirmations, or if it was refused before being mined.
    `correlation_id` identifies the request that caused it.
    """

    intent: int
    kind: str
    task: int | None
    round: int | None
    node: str | None
    status: IntentStatus
    transaction_hash: str | None
    block_number: int | None
    final: bool
    gas_used: int
    error: str | None
    correlation_id: str | None


class PointsResponse(ResponseModel):
    """Points that a node earned or lost for its group in a round. Points of voided rounds do not count."""

    task: int
    round: int
    node: str
    group: int
    points: int
    is_voided: bool


class FineResponse(ResponseModel):
    """A fine taken from a node's collateral. The council can waive it until `appeal_until_unix_s`."""

    amount: Amount
    appeal_until_unix_s: int
    is_waived: bool


class FaultResponse(ResponseModel):
    """A node's fault in a round. `fine` is null for tasks without money, and until the round is booked."""

    final: bool
    task: int
    round: int
    node: str
    fault: FaultName
    fine: FineResponse | None
