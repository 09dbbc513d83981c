"""The ledger: the hub's transactions, points and faults."""

from enum import StrEnum
from typing import Literal

from contracts.api.base import Amount, ResponseModel

FaultName = Literal["silent", "unrevealed", "broken"]


class IntentStatus(StrEnum):
    """Where an intent stands."""

    QUEUED = "queued"
    SIGNED = "signed"
    SENT = "sent"
    MINED = "mined"
    FINAL = "final"
    REORGED = "reorged"
    RESENT = "resent"
    REFUSED = "refused"


class IntentResponse(ResponseModel):
    """What was recorded for the chain, and where it stands; ``error`` says why it was refused.

    ``final``: its block is so deep that this will not change, or it was refused without any.
    ``correlation_id`` is that of the request that caused it.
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
    """What a node earned or lost for its group in a round; points of a voided round do not count."""

    task: int
    round: int
    node: str
    group: int
    points: int
    is_voided: bool


class FineResponse(ResponseModel):
    """What a fault took of a collateral; the council may waive it before ``appeal_until_unix_s``."""

    amount: Amount
    appeal_until_unix_s: int
    is_waived: bool


class FaultResponse(ResponseModel):
    """A fault of a node in a round; ``fine`` is null without money, and until the round is booked."""

    final: bool
    task: int
    round: int
    node: str
    fault: FaultName
    fine: FineResponse | None
