"""Excel workbooks with one filled sheet."""

import re
import zipfile
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from itertools import chain, islice
from pathlib import Path
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import RoundedNumber
from tier_local.learning.data.readers.headers import SAMPLE_ROWS, TableShape
from tier_local.learning.data.rows import Row

OLD_WORKBOOK_MAGIC = b"\xd0\xcf\x11\xe0"
IN_WORKBOOKS = {"[Content_Types].xml", "mimetype"}
_MAX_CELL_MIB = 16
_CELL_PARTS = re.compile(r"xl/(worksheets/[^/]+|sharedStrings)\.xml")
_CELL_START = re.compile(rb"<(\w+:)?(c|si|row)[ >]")
_MAX_EXACT_NUMBER = 10**15
"""Excel keeps 15 digits."""


def is_xlsx(path: Path) -> bool:
    """Return whether a zip archive is a workbook."""
    with zipfile.ZipFile(path) as archive:
        return "xl/workbook.xml" in archive.namelist()


def refuse_huge_cells(path: Path) -> None:
    """Raise `InvalidInputError` for a cell beyond the limit, which openpyxl would unpack into memory."""
    with zipfile.ZipFile(path) as archive:
        for name in filter(_CELL_PARTS.fullmatch, archive.namelist()):
            with archive.open(name) as part:
                size_mib = 0
                while chunk := part.read(1 << 20):
                    if (size_mib := 0 if _CELL_START.search(chunk) else size_mib + 1) >= _MAX_CELL_MIB:
                        raise InvalidInputError(
                            f"{path} has a cell of more than {_MAX_CELL_MIB} MiB; remove it"
                        )


def read_workbook(path: Path) -> Iterator[Row]:
    """Read a workbook's only filled sheet. A formula has the value that was saved with it."""
    import openpyxl

    try:
        with (
            path.open("rb") as file,
            closing(openpyxl.load_workbook(file, read_only=True, data_only=True)) as book,
        ):
            sheets = [sheet for sheet in book.worksheets if any(_read_sheet(sheet))]
            if len(sheets) != 1:
                raise InvalidInputError(f"{path} has {len(sheets)} sheets with data; save exactly one")
            rows = _read_sheet(sheets[0])
            first = list(islice(rows, SAMPLE_ROWS))
            width = max(len(cells) for _, cells in first)
            table = TableShape.detect(
                [(number, cells + [""] * (width - len(cells))) for number, cells in first]
            )
            yield from table.name_cells(path, chain(first, rows))
    except (AttributeError, LookupError, NotImplementedError, SyntaxError, TypeError, ValueError) as error:
        raise InvalidInputError(f"{path} cannot be read as a workbook; save it as CSV") from error


def _read_sheet(sheet: Any) -> Iterator[tuple[int, list[object]]]:
    """Yield the number and the values of each filled row."""
    # Some programs declare too small a range, which would hide rows.
    sheet.reset_dimensions()
    for number, cells in enumerate(sheet.iter_rows(), 1):
        if any(cell.value not in (None, "") for cell in cells):
            yield number, list(map(_read_cell, cells))


def _read_cell(cell: Any) -> object:
    """Return a cell's value. As in CSV, a blank is an empty text, and an error such as `#N/A` is missing."""
    from openpyxl.styles.numbers import is_datetime
    from openpyxl.utils.escape import unescape

    match value := cell.value:
        case None:
            return ""
        case str():
            return None if cell.data_type == "e" else unescape(value)
        case datetime() if value.time() == datetime.min.time() and is_datetime(cell.number_format) == "date":
            return value.date()
        case int() | float() if abs(value) >= _MAX_EXACT_NUMBER:
            return RoundedNumber(value)
    return value


def explain_unknown_workbook(path: Path) -> InvalidInputError:
    """Return the error for a spreadsheet that is no `.xlsx` file."""
    return InvalidInputError(
        f"{path} is an old, encrypted or unknown kind of workbook; save it as CSV or .xlsx"
    )
