"""Row-level export, import and comparison of projections, in the same order on every database."""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import groupby, islice, zip_longest
from typing import Any

from sqlalchemy import Column, ColumnElement, String, insert, select
from sqlalchemy.orm import Session

from collegium.common.database.base import collate_binary
from orchestrator.chain.projection.tables import PROJECTION_TABLES

_ROWS_PER_BATCH = 500


@dataclass(frozen=True)
class ProjectionRow:
    """A row of a projection table; ``table_index`` is the table's index in ``PROJECTION_TABLES``."""

    table_index: int
    table: str
    key: tuple[tuple[str, int | str], ...]
    """The primary key, as (column, value) pairs."""
    values: Mapping[str, object]
    """All columns, including the key's."""

    def __str__(self) -> str:
        return ", ".join([self.table, *(f"{column} {value}" for column, value in self.key)])


def read_rows(session: Session) -> Iterator[ProjectionRow]:
    """Yield all rows of the tables that mirror on-chain state, ordered by table and key."""
    for table_index, table in enumerate(PROJECTION_TABLES):
        keys = list(table.primary_key)
        query = select(table).order_by(*(_in_order(session, key) for key in keys))
        found = session.execute(query.execution_options(yield_per=_ROWS_PER_BATCH)).mappings()
        for row in found:
            yield ProjectionRow(
                table_index, table.name, tuple((key.name, row[key.name]) for key in keys), dict(row)
            )


def insert_rows(session: Session, rows: Iterable[ProjectionRow]) -> None:
    """Fill the empty tables that mirror on-chain state with rows, ordered by table and key."""
    for table_index, of_table in groupby(rows, key=lambda row: row.table_index):
        while some := [dict(row.values) for row in islice(of_table, _ROWS_PER_BATCH)]:
            session.execute(insert(PROJECTION_TABLES[table_index]), some)


def _in_order(session: Session, column: Column[Any]) -> ColumnElement[Any]:
    return collate_binary(session, column) if isinstance(column.type, String) else column


def first_difference(stored: Iterator[ProjectionRow], chain: Iterator[ProjectionRow]) -> str | None:
    """Describe the first row in which the hub's copy of on-chain state is wrong; return None if none is.

    Args:
        stored: The hub's rows, ordered by table and key.
        chain: The rows freshly derived from the chain, in the same order.
    """
    for ours, theirs in zip_longest(stored, chain):
        if ours == theirs:
            continue
        if theirs is None or (
            ours is not None and (ours.table_index, ours.key) < (theirs.table_index, theirs.key)
        ):
            return f"{ours}: the row does not exist on chain"
        if ours is None or (theirs.table_index, theirs.key) < (ours.table_index, ours.key):
            return f"{theirs}: the row is missing"
        found, wanted = _with_fields(ours), _with_fields(theirs)
        for column, value in wanted.items():
            if found.get(column) != value:
                return f"{ours}: {column} is {found.get(column)!r}, but {value!r} on chain"
    return None


def _with_fields(row: ProjectionRow) -> dict[str, object]:
    """Return a row's document fields before its columns, so that a difference names one field."""
    try:
        fields = json.loads(str(row.values.get("body", "{}")))
        # Another version may have stored the same fields in another order.
        return {**fields, **row.values, "body": json.dumps(fields, sort_keys=True)}
    except (ValueError, TypeError):
        return dict(row.values)
