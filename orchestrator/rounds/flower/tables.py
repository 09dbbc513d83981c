"""The database table of coordinator runs."""

from collections.abc import Sequence
from typing import Literal

from sqlalchemy import Index, String, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from collegium.common.database.base import DataclassTable, RowNumber

ERROR_LENGTH = 500
FlowerRunStatus = Literal["submitting", "running", "completed", "failed", "stopped", "lost"]
UNFINISHED = ("submitting", "running")


class FlowerRunRecord(DataclassTable):
    """One attempt to run a round's coordinator. ``run_id`` is None until Flower accepts the run."""

    __tablename__ = "flower_runs"
    __table_args__ = (Index("ix_flower_runs_round", "task", "round"),)

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    task: Mapped[int]
    round: Mapped[int]
    run_id: Mapped[str | None] = mapped_column(String(40), default=None, kw_only=True)
    status: Mapped[FlowerRunStatus] = mapped_column(String(12), default="submitting", kw_only=True)
    changed_unix_s: Mapped[int]
    error: Mapped[str | None] = mapped_column(String(ERROR_LENGTH), default=None)


def list_round_runs(unit: Session, task: int, round_number: int) -> Sequence[FlowerRunRecord]:
    """Return a round's coordinator runs, oldest first.

    Args:
        unit: The database session.
        task: The task's number.
        round_number: The round's number within the task.
    """
    query = select(FlowerRunRecord).filter_by(task=task, round=round_number)
    return unit.scalars(query.order_by(FlowerRunRecord.id)).all()
