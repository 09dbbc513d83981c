"""Database tables for what is reported about rounds: absences, aggregates and comments."""

from typing import Any

from sqlalchemy import JSON, String
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, DataclassTable, DigestText
from contracts.api.lifecycle import AbsenceCause
from contracts.api.rounds import CommentKind
from orchestrator.chain.projection.tables import DocumentKey


class AbsenceNote(DataclassTable):
    """Why a drawn node has not completed a phase, according to the round coordinator or the worker."""

    __tablename__ = "absence_notes"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    phase: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    reason: Mapped[AbsenceCause] = mapped_column(String(40))
    since_unix_s: Mapped[int]


class AggregateRecord(DataclassTable):
    """A round's aggregate. `digest` is zero if the accepted proposals have no valid one."""

    __tablename__ = "round_aggregates"

    key: Mapped[str] = mapped_column(DocumentKey, primary_key=True)
    """The round's key in the projection."""
    inputs_digest: Mapped[str] = mapped_column(DigestText)
    digest: Mapped[str] = mapped_column(DigestText)
    is_announced: Mapped[bool] = mapped_column(default=False)
    """Whether an event has reported that the chain's model differs."""
    voter_metric: Mapped[dict[str, Any] | None] = mapped_column(JSON(none_as_null=True), default=None)


MAX_CHARACTERS = 500


class Comment(DataclassTable):
    """The latest comment of one kind about a node in a task or round."""

    __tablename__ = "comments"
    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    kind: Mapped[CommentKind] = mapped_column(String(10), primary_key=True)
    text: Mapped[str] = mapped_column(String(MAX_CHARACTERS))
    author: Mapped[str] = mapped_column(String(100))
    created_unix_s: Mapped[int]
