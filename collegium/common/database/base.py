"""Base classes and column types for all tables. Each feature of the hub defines its own in a `tables.py`.

Token amounts exceed 64 bits and are stored as decimal text. Times are Unix seconds.
"""

from typing import Any, ClassVar

from sqlalchemy import JSON, BigInteger, ColumnElement, Dialect, Integer, String, collate
from sqlalchemy.orm import DeclarativeBase, InstrumentedAttribute, MappedAsDataclass, Session
from sqlalchemy.types import TypeDecorator


class BaseUnits(TypeDecorator[int]):
    """Column type for token amounts of up to 78 decimal digits."""

    impl = String(78)
    cache_ok = True

    def process_bind_param(self, value: int | None, dialect: Dialect) -> str | None:
        """Convert an integer token amount to a decimal string for the database; None stays None."""
        return None if value is None else str(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> int | None:
        """Convert a decimal string from the database to an integer token amount; None stays None."""
        return None if value is None else int(value)


AddressColumn = String(42)
DigestText = String(66)
# SQLite auto-increments only columns of type INTEGER.
RowNumber = BigInteger().with_variant(Integer, "sqlite")


class Base(DeclarativeBase):
    """Declarative base of all tables."""

    type_annotation_map = {int: BigInteger, dict[str, Any]: JSON}  # noqa: RUF012
    is_state: ClassVar[bool] = True
    """Whether writes to the table are audited. False for bookkeeping, such as events and idempotency keys."""


class DataclassTable(MappedAsDataclass, Base):
    """Base of tables whose rows are used as dataclasses. Changes are saved only in a write transaction."""

    __abstract__ = True


def collate_binary(
    session: Session, column: ColumnElement[Any] | InstrumentedAttribute[Any]
) -> ColumnElement[Any]:
    """Return a text column with binary collation, so that SQLite and PostgreSQL sort it the same way."""
    if session.get_bind().dialect.name == "postgresql":
        return collate(column, "C")
    return column.expression if isinstance(column, InstrumentedAttribute) else column
