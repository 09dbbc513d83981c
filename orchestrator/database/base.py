"""What all tables share. Each subject has its own in a ``tables.py``, where ``all_tables`` finds them.

Amounts of token exceed 64 bits and are kept as decimal text; times are unix seconds.
"""

from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar

from sqlalchemy import JSON, BigInteger, ColumnElement, Dialect, Integer, MetaData, String, collate
from sqlalchemy.orm import DeclarativeBase, InstrumentedAttribute, MappedAsDataclass, Session
from sqlalchemy.types import TypeDecorator


class BaseUnits(TypeDecorator[int]):
    """A token amount: up to 78 decimal digits."""

    impl = String(78)
    cache_ok = True

    def process_bind_param(self, value: int | None, dialect: Dialect) -> str | None:
        """To the database."""
        return None if value is None else str(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> int | None:
        """From the database."""
        return None if value is None else int(value)


Address = String(42)
DigestText = String(66)
# SQLite numbers rows by itself only in a column of type INTEGER.
RowNumber = BigInteger().with_variant(Integer, "sqlite")


class Base(DeclarativeBase):
    """All tables."""

    type_annotation_map = {int: BigInteger, dict[str, Any]: JSON}  # noqa: RUF012
    is_state: ClassVar[bool] = True
    """False for what is written about a change and is none itself: the audit log has no row for it."""


class Record(MappedAsDataclass, Base):
    """A table whose rows the code passes around as they are. A change counts only within a writing unit."""

    __abstract__ = True


@cache
def all_tables() -> MetaData:
    """Import the tables of all subjects and return their metadata."""
    package = Path(__file__).parents[1]
    for file in (*package.glob("*/tables.py"), *package.glob("*/*/tables.py")):
        import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
    return Base.metadata


def collate_binary(
    session: Session, column: ColumnElement[Any] | InstrumentedAttribute[Any]
) -> ColumnElement[Any]:
    """A column of text, to be ordered or compared byte by byte."""
    if session.get_bind().dialect.name == "postgresql":
        return collate(column, "C")
    return column.expression if isinstance(column, InstrumentedAttribute) else column
