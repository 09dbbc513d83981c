"""The table of remarks."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from contracts.api.comments import RemarkKind
from orchestrator.database.base import Address, Record

MAX_CHARACTERS = 500


class Remark(Record):
    """The newest remark of its kind, as ``RemarkResponse`` has it."""

    __tablename__ = "remarks"
    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    kind: Mapped[RemarkKind] = mapped_column(String(10), primary_key=True)
    text: Mapped[str] = mapped_column(String(MAX_CHARACTERS))
    author: Mapped[str] = mapped_column(String(100))
    made_unix_s: Mapped[int]
