"""Tasks, their terms, and who approved them."""

from typing import Literal

from contracts.api.base import Amount, Answer, Integer, Whole
from contracts.api.ledger import IntentStatus
from contracts.digests import Digest

TaskStatus = Literal["ordered", "refused", "active", "paused", "ending", "cancelled", "finished"]
"""Ending: cancelled, and its last round is still open."""


class TaskTerms(Answer):
    """The chain's TaskConfig."""

    spec_digest: Digest
    genesis_digest: Digest
    rounds: Whole
    proposers: Whole
    voters: Whole
    min_proposals: Whole
    min_reveals: Whole
    min_scorers: Whole
    attestation_quorum_bps: Whole
    proposer_share_bps: Whole
    absent_bps: Whole
    unrevealed_bps: Whole
    invalid_bps: Whole
    acceptance_threshold_micronats: Integer
    closeness_range_micronats: Whole
    training_s: Whole
    committing_s: Whole
    revealing_s: Whole
    attesting_s: Whole
    stake_cap: Amount


class TaskOrderAnswer(Answer):
    """Where an order stands; ``task`` is null until the task is on chain."""

    spec_digest: str
    task: int | None
    status: IntentStatus
    error: str | None


class TaskAnswer(Answer):
    """A task; ``task`` is null until it is on chain; ``error`` says why creating or funding it failed."""

    final: bool
    task: int | None
    name: str | None
    status: TaskStatus
    spec_digest: Digest
    config: TaskTerms
    pool: Amount
    open_reward: Amount
    contributed: Amount
    refunded: Amount
    parent_digest: Digest
    rounds_requested: int
    rounds_closed: int
    open_round: int | None
    approved: tuple[str, ...]
    error: str | None


class ApprovalAnswer(Answer):
    """A node's approval of a task, as it is on chain."""

    node: str
    name: str | None
    task: int
    spec_digest: str
    policy_digest: str
    block_number: int
    transaction_hash: str
