"""Database tables for task spec metadata, the networks' statistics and reports, waits and alerts."""

from typing import Any

from sqlalchemy import JSON, String, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, DataclassTable, DigestText
from contracts.api.lifecycle import Party, WaitCause

NO_TASK = 0
"""The task number of a report about a template."""


class SpecMetadata(DataclassTable):
    """Off-chain data about a task spec. `task_template` is set while the spec is a template."""

    __tablename__ = "spec_metadata"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    purpose: Mapped[str | None] = mapped_column(Text, default=None)
    requested_nodes: Mapped[list[str]] = mapped_column(JSON, default_factory=list)
    source_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    """The model from which release 0.2.0 extracted the initial adapter. Withdrawals are traced through it."""
    task_template: Mapped[dict[str, Any] | None] = mapped_column(JSON(none_as_null=True), default=None)
    plugin_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    probes_digest: Mapped[str | None] = mapped_column(DigestText, default=None)


class TaskStart(DataclassTable):
    """A task whose enrolment period an admin has ended."""

    __tablename__ = "task_starts"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


class TemplateStatistics(DataclassTable):
    """A network's latest `DatasetStatistics` for a task template."""

    __tablename__ = "template_statistics"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    reported_unix_s: Mapped[int]
    statistics: Mapped[dict[str, Any]] = mapped_column(JSON)


class TaskReport(DataclassTable):
    """A network's latest `NetworkTask`. It proves nothing, so a change is not audited."""

    __tablename__ = "task_reports"
    is_state = False

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    decided_unix_s: Mapped[int]
    """When the hub first received the network's current decision."""
    report: Mapped[dict[str, Any]] = mapped_column(JSON)


class WorkEvidenceRecord(DataclassTable):
    """A task's `WorkEvidence`. It derives from the chain and the artifacts, so a change is not audited."""

    __tablename__ = "work_evidence"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    agreements: Mapped[list[tuple[str, dict[str, float]]]] = mapped_column(JSON)
    """For each round in order: a hash of the files that it was computed from, and the values by node."""
    summary: Mapped[dict[str, Any]] = mapped_column(JSON)


class QualityAlertRecord(DataclassTable):
    """The `QualityAlert` after a round. It applies while that is the task's last played round."""

    __tablename__ = "quality_alerts"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    alert: Mapped[dict[str, Any]] = mapped_column(JSON)
    is_dismissed: Mapped[bool] = mapped_column(default=False)
    """Whether an admin has let the task go on."""


class WaitRecord(DataclassTable):
    """For whom a task waits, why and since when. `node` is empty unless the party is a network."""

    __tablename__ = "task_waits"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    party: Mapped[Party] = mapped_column(String(10), primary_key=True)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    cause: Mapped[WaitCause] = mapped_column(String(40), primary_key=True)
    since_unix_s: Mapped[int]
    is_announced: Mapped[bool] = mapped_column(default=False)
    """Whether a `task.stuck` event has reported it."""

    @property
    def key(self) -> tuple[int, str, str, str]:
        """The primary key."""
        return self.task, self.party, self.node, self.cause
