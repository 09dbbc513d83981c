"""Schemas for tasks, their approvals, points and money."""

from typing import Literal

from contracts.api.alerts import QualityAlert
from contracts.api.base import AddressText, Amount, ResponseModel
from contracts.digests import Digest
from contracts.protocol.terms import Terms

ChainStatus = Literal["active", "paused", "ending", "cancelled", "finished"]
"""A task's status on chain. `ending`: cancelled, but the last round is still open."""


class TreasuryResponse(ResponseModel):
    """A task's money. `collateral` is the amount held per node, and `claimed` the amount paid per group."""

    funded: Amount
    refunded: Amount
    rounds_booked: int
    collateral: dict[str, Amount]
    claimed: dict[int, Amount]


class WorkEvidence(ResponseModel):
    """The evidence that each network's accepted proposals hold new work. It changes nobody's pay.

    `scores` go from 0 to 1, by node. A node has none while its rounds hold no evidence, as when they are
    converged or noisy. `compared_rounds` counts the rounds that had enough proposals to compare. `flagged`
    are the nodes that show no new work. An honest but unusual network can look the same.
    """

    compared_rounds: int
    scores: dict[str, float]
    flagged: tuple[str, ...]


class TaskResponse(ResponseModel):
    """A task. `points` holds each group's balance. `treasury` is null for tasks without money.

    Final and rejected rounds count as played; the task ends after `terms.rounds` of them. `requested_nodes`
    are the nodes that the dashboard asks for approval (all, if empty), but any admitted node can approve.

    `forged_round` is the first round whose model on chain is not the aggregate that the hub computed. Until
    the council voids it, the hub runs no round of the task, and `parent_digest` must not be used.

    `quality_alert` says why a private task should not go on. The hub then requests no round, and `status` is
    `paused` although the task is active on chain. Unless it plays another round, a task ends at
    `expiry_unix_s`.

    `is_stopped_early` is true if the task has finished because its rounds no longer improved the model.
    Its pool is shared by `paid_rounds` rounds. `withheld` has the council's reason for each group whose
    points it withholds; they count as 0.

    `work_evidence` follows the closed rounds with a delay, and is null until the hub has read the first one.
    """

    final: bool
    task: int
    name: str | None
    purpose: str | None = None
    requested_nodes: tuple[AddressText, ...] = ()
    status: ChainStatus
    forged_round: int | None = None
    quality_alert: QualityAlert | None = None
    expiry_unix_s: int | None = None
    is_stopped_early: bool = False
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
    withheld: dict[int, str]
    paid_rounds: int
    treasury: TreasuryResponse | None
    work_evidence: WorkEvidence | None = None


class ImprovementResponse(ResponseModel):
    """The decrease in validation loss in a played round, according to its voters. Positive is better.

    Median, minimum and maximum describe the attested scores, and are null if the round was rejected before
    any attestation. `improvement_micronats` is the median, or 0 if the round was rejected and left the model
    unchanged. `total_improvement_micronats` is its sum over the rounds so far.
    """

    round: int
    is_rejected: bool
    median_micronats: int | None
    min_micronats: int | None
    max_micronats: int | None
    improvement_micronats: int
    total_improvement_micronats: int


class ApprovalResponse(ResponseModel):
    """A node's on-chain approval of a task."""

    node: str
    name: str | None
    task: int
    terms_digest: str
    policy_digest: str
    block_number: int
    transaction_hash: str
