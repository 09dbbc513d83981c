"""The ledger: the hub's transactions, rewards and slashes."""

from enum import StrEnum
from typing import Literal

from contracts.api.base import Amount, Answer

FaultName = Literal["absent", "unrevealed", "invalid"]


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


class IntentAnswer(Answer):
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


class RewardLineAnswer(Answer):
    """What a node earned in a round."""

    task: int
    round: int
    node: str
    amount: Amount


class SlashStatus(StrEnum):
    """Pending until the council waives it within the appeal window, or anyone executes it afterwards."""

    PENDING = "pending"
    WAIVED = "waived"
    EXECUTED = "executed"


class SlashAnswer(Answer):
    """A fault of a node in a round, and the amount set aside for it.

    The council may waive it until ``executable_unix_s``; from then on anyone may have it executed.
    """

    final: bool
    slash: int
    node: str
    task: int
    round: int
    fault: FaultName
    amount: Amount
    executable_unix_s: int
    status: SlashStatus
