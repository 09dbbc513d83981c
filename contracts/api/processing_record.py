"""Schema for a task's record of processing activities (GDPR Article 30(1))."""

from typing import Literal

from contracts.api.base import ResponseModel
from contracts.api.models import NetworkResponse
from contracts.api.tasks import ChainStatus

TransferKind = Literal["adapter", "report", "vote", "attestation"]
Recipient = Literal["hub", "token_holders", "chain_readers"]
"""The hub's operator; anyone with a hub API token, including every network; anyone who can read the chain."""
Retention = Literal["named_artifacts_kept", "audit_log_kept", "chain_not_erasable"]
SecurityMeasure = Literal[
    "records_stay_in_hospitals",
    "approval_by_each_network",
    "council_signs_actions",
    "signed_messages",
    "artifacts_checked_by_digest",
    "proposals_scored_by_vote",
    "access_by_role",
    "audit_log_anchored",
    "tls",
    "single_sign_on",
]
"""The last two depend on the hub's configuration; the others always apply."""
MissingField = Literal[
    "controllers",
    "data_protection_officer",
    "purpose",
    "legal_basis",
    "data_subjects",
    "personal_data_categories",
    "processors",
    "third_countries",
    "erasure_at_hospitals",
    "organisational_measures",
]


class ParticipantResponse(NetworkResponse):
    """A network that approved the task. `is_approved` is false if it has since revoked its approval.

    `policy_digest` is null if none of its hospitals has a policy. `sites` and `records` come from its latest
    report, and are null without one. `sent` counts its outgoing transfers by kind.
    """

    is_approved: bool
    approved_unix_s: int
    policy_digest: str | None
    transaction_hash: str
    sites: int | None
    records: int | None
    sent: dict[TransferKind, int]


class TransferResponse(ResponseModel):
    """Data that left the networks, counted from on-chain messages.

    `size_bytes` is given only for adapters, whose size the task spec fixes.
    """

    kind: TransferKind
    count: int
    size_bytes: int | None
    recipients: tuple[Recipient, ...]


class ProcessingRecordResponse(ResponseModel):
    """The facts that the hub knows. The data controller must supply the `missing_fields`.

    `members` are the currently admitted networks. Unreferenced artifacts are deleted after
    `unnamed_artifact_days` days, or never if it is null.
    """

    task: int
    task_name: str | None
    status: ChainStatus
    spec_digest: str
    created_unix_s: int
    ended_unix_s: int | None
    rounds_planned: int
    rounds_played: int
    base_model: str
    method: str
    record_kind: str
    columns: tuple[str, ...]
    strata: tuple[str, ...]
    participants: tuple[ParticipantResponse, ...]
    members: tuple[NetworkResponse, ...]
    transfers: tuple[TransferResponse, ...]
    retention: tuple[Retention, ...]
    unnamed_artifact_days: int | None
    measures: tuple[SecurityMeasure, ...]
    missing_fields: tuple[MissingField, ...]
