"""Plain records that the database keeps, and the error when it cannot be asked for them."""

from dataclasses import dataclass
from typing import Literal

from orchestrator.domain.errors import OrchestratorError
from orchestrator.domain.projection import Announcement


@dataclass(frozen=True)
class TaskOrder:
    """A task as the admin ordered it; its number is the chain's to give. ``config`` is the call's."""

    spec_digest: str
    name: str
    call_key: str
    pool: int
    created_unix_s: int


@dataclass(frozen=True)
class EvaluationRecord:
    """How one adapter did on a test set; round 0 is the genesis adapter, the base model."""

    task: int
    round: int
    name: str
    digest: str
    records: int
    correct: int
    accuracy: float
    interval_low: float
    interval_high: float
    loss_nats: float


FlowerRunStatus = Literal["submitting", "running", "completed", "failed", "stopped", "lost"]


@dataclass(frozen=True)
class FlowerRunRecord:
    """One submission of a round's conductor; ``run_id`` None while it is being submitted."""

    id: int
    task: int
    round: int
    run_id: str | None
    status: FlowerRunStatus
    changed_unix_s: int
    error: str | None = None


@dataclass(frozen=True)
class StreamEvent:
    """One line of what happened, numbered for replay."""

    id: int
    created_unix_s: int
    announcement: Announcement


@dataclass(frozen=True)
class RewardLine:
    """What a node earned in a round, as the ledger lists it."""

    task: int
    round: int
    node: str
    amount: int


class RecordsUnavailable(OrchestratorError):
    """The database cannot be used at the moment."""

    code = "unavailable"
