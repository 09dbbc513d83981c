"""Database tables for task spec metadata, and for the networks' statistics."""

from typing import Any

from sqlalchemy import JSON, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.database.base import Address, DigestText, Record


class SpecMetadata(Record):
    """Off-chain data about a task spec. `task_template` is set while the spec is a template."""

    __tablename__ = "spec_metadata"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    purpose: Mapped[str | None] = mapped_column(Text, default=None)
    requested_nodes: Mapped[list[str]] = mapped_column(JSON, default_factory=list)
    source_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    """The model that the initial adapter was extracted from, if its digest differs."""
    task_template: Mapped[dict[str, Any] | None] = mapped_column(JSON(none_as_null=True), default=None)
    plugin_digest: Mapped[str | None] = mapped_column(DigestText, default=None)


class TemplateStatistics(Record):
    """A network's latest `DatasetStatistics` for a task template."""

    __tablename__ = "template_statistics"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    reported_unix_s: Mapped[int]
    statistics: Mapped[dict[str, Any]] = mapped_column(JSON)
