"""The table of what lists say of task specs."""

from typing import Any

from sqlalchemy import JSON, Text
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import DigestText, Record


class SpecMetadata(Record):
    """A spec's purpose, and whom the pages ask; ``task_template`` is its ``TaskTemplateResponse`` while it is offered."""

    __tablename__ = "spec_metadata"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    purpose: Mapped[str | None] = mapped_column(Text, default=None)
    requested_nodes: Mapped[list[str]] = mapped_column(JSON, default_factory=list)
    source_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    """The model that its first adapter was cut from, where that has other bytes."""
    task_template: Mapped[dict[str, Any] | None] = mapped_column(JSON(none_as_null=True), default=None)
