"""What the hub knows for a task's record of processing activities (GDPR, Article 30(1))."""

from typing import Literal

from contracts.api.base import ResponseModel
from contracts.api.models import NetworkResponse
from contracts.api.tasks import TaskStatus

TransferKind = Literal["adapter", "report", "vote", "attestation"]
Recipient = Literal["hub", "token_holders", "chain_readers"]
"""Who runs the hub; whoever has one of its tokens, every network among them; whoever can read the chain."""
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
"""The last two where the hub is set up so; the others are how Collegium is built."""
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
    """A network that approved the task, by its last approval; ``is_approved`` while that stands.

    ``policy_digest`` is null where none of its hospitals has a policy. ``sites`` and ``records`` are of its
    newest report, and null without one. ``sent`` counts what left it, by kind.
    """

    is_approved: bool
    approved_unix_s: int
    policy_digest: str | None
    transaction_hash: str
    sites: int | None
    records: int | None
    sent: dict[TransferKind, int]


class TransferResponse(ResponseModel):
    """What left the networks, as far as the chain has a message for it.

    ``size_bytes`` is known of adapters only, by the size that the task's spec gives each.
    """

    kind: TransferKind
    count: int
    size_bytes: int | None
    recipients: tuple[Recipient, ...]


class ProcessingRecordResponse(ResponseModel):
    """The facts that the hub has; ``missing_fields`` is what it cannot know, and the controller must add.

    ``members`` are the networks that are admitted now. An artifact that nothing names is removed after
    ``unnamed_artifact_days``; null for never.
    """

    task: int
    task_name: str | None
    status: TaskStatus
    spec_digest: str
    created_unix_s: int
    ended_unix_s: int | None
    rounds_planned: int
    rounds_played: int
    base_model: str
    method: str
    record_kind: Literal["chat", "choices"]
    strata: tuple[str, ...]
    participants: tuple[ParticipantResponse, ...]
    members: tuple[NetworkResponse, ...]
    transfers: tuple[TransferResponse, ...]
    retention: tuple[Retention, ...]
    unnamed_artifact_days: int | None
    measures: tuple[SecurityMeasure, ...]
    missing_fields: tuple[MissingField, ...]
