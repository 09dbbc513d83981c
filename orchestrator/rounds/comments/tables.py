"""Database table for comments."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from contracts.api.comments import CommentKind
from orchestrator.database.base import Address, Record

MAX_CHARACTERS = 500


class Comment(Record):
    """The latest comment of one kind about a node in a task or round."""

    __tablename__ = "comments"
    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    kind: Mapped[CommentKind] = mapped_column(String(10), primary_key=True)
    text: Mapped[str] = mapped_column(String(MAX_CHARACTERS))
    author: Mapped[str] = mapped_column(String(100))
    created_unix_s: Mapped[int]
