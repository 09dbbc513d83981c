"""A data file before it is registered: its name in messages, and its columns beside those of the task."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from pydantic import BaseModel

from contracts.task.data import Data
from contracts.task.tags import RecordFormat
from tier_local.common.errors import InvalidInputError

_TEXT_ROLES: Mapping[RecordFormat, tuple[str, ...]] = {
    "conversation": ("prompt", "completion", "labels", "messages", "context", "options", "system", "stratum"),
    "labelled-text": ("prompt", "completion", "context", "options"),
    "note": ("note",),
}


class WantedColumn(BaseModel):
    """A column or a role that a task reads. A mapping can translate or scale its values."""

    role: str
    description: str | None = None
    is_number: bool = False
    unit: str | None = None
    categories: tuple[str, ...] = ()
    may_be_absent: bool = False


class ColumnChoices(BaseModel):
    """The columns that a task reads, and the names of those that a file has."""

    wanted: list[WantedColumn]
    found: list[str]


@contextmanager
def hiding_folder(file: Path) -> Iterator[None]:
    """Make the block's errors call a file by its name alone. Its folder is a temporary one of the site."""
    try:
        yield
    except InvalidInputError as error:
        error.args = (str(error).replace(f"{file.absolute().parent}{os.sep}", ""),)
        raise


def list_columns(data: Data, file: Path) -> ColumnChoices:
    """Return what an operator can assign to each other. Only the file's first rows are read."""
    # Imported late, because they load PyArrow.
    from tier_local.learning.data.layout import Header
    from tier_local.learning.data.tables import open_tables

    with hiding_folder(file):
        found = [name for table in open_tables(file) for name in Header(table).names]
    return ColumnChoices(wanted=[WantedColumn(role="patient"), *_list_wanted(data)], found=found)


def _list_wanted(data: Data) -> Iterator[WantedColumn]:
    for role in (*_TEXT_ROLES.get(data.tags.record_format, ()), *["image"] * bool(data.image)):
        yield WantedColumn(role=role, categories=data.labels or () if role == "completion" else ())
    if "step_minutes" in getattr(data, "options", ()) and "time" not in data.columns:
        yield WantedColumn(role="time", description="Only if each row is one reading of a series.")
    for name in (*data.columns, *data.subgroup_columns):
        column = data.dictionary.get(name)
        listed = {data.columns[-1]: data.labels, data.event: ("0", "1")}.get(name)
        categories = listed or (column.categories if column else ())
        yield WantedColumn(
            role=name,
            description=column.description if column else None,
            is_number=not categories and (column is None or column.type != "string"),
            unit=column.unit if column else None,
            categories=categories,
            may_be_absent=name not in data.outcomes,
        )
