"""Data in any form that the API takes: files, a pandas DataFrame, a Hugging Face Dataset, or dicts."""

import io
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_category
from tier_local.learning.data.layout import Header, get_nested
from tier_local.learning.data.readers.json_rows import parse_object
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import Row, Struct, normalize_rows

DataSource = str | os.PathLike[str] | Iterable[Any]
"""A path, several paths, a DataFrame, a Dataset, or rows as dicts."""


@dataclass(frozen=True)
class MemoryTable(RowFile):
    """Rows in memory. `path` only names them in messages."""

    content: Sequence[Row] = field(default=(), compare=False, repr=False)

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order."""
        yield from self.content


@dataclass(frozen=True, kw_only=True)
class PooledTable(RowFile):
    """The rows of several sites, without the column that names the site, so that no model can read it.

    Attributes:
        source: The rows with that column.
        column: Its name.
        is_kept: Whether it stays, because the user has given it a second role.
        sites: The site of each row that has been read, by `Row.number`.
    """

    source: RowFile
    column: str
    is_kept: bool
    sites: dict[int, str] = field(default_factory=dict, compare=False, repr=False)

    @classmethod
    def separate_sites(cls, files: Sequence[RowFile], site: str, named: Mapping[str, str]) -> list[RowFile]:
        """Wrap files that have the column `site`. Raises `InvalidInputError` if only some do."""
        pooled: list[RowFile] = [
            cls(file.path, file.format, source=file, column=column, is_kept=site in named.values())
            for file in files
            if (column := Header(file).find([site]))
        ]
        if 0 < len(pooled) < len(files):
            raise InvalidInputError(f"only some of the files have the site column {site!r}")
        return pooled or list(files)

    def __str__(self) -> str:
        return str(self.source)

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order. One without a site is unreadable."""
        for row in self.source.rows():
            try:
                fields = dict(row.require_fields())
                if not (site := parse_category("site", get_nested(fields, self.column))):
                    raise InvalidRecordError("site", "empty")
                self.sites[row.number] = site
                if not self.is_kept:
                    fields.pop(self.column, None)
                yield Row(row.number, fields, row.na_columns)
            except InvalidRecordError as error:
                yield Row(row.number, error)


def open_tables(data: DataSource) -> list[RowFile]:
    """Return a reader for each file in `data`, or one for its rows. Raises `InvalidInputError`."""
    items = _list_items(data)
    if not items:
        raise InvalidInputError("the data has no rows")
    if all(isinstance(item, str | os.PathLike | RowFile) for item in items):
        return [item if isinstance(item, RowFile) else RowFile.detect(Path(item)) for item in items]
    features = getattr(data, "features", None)
    # A DataFrame's objects may have come from Parquet.
    object_type: type[dict[str, Any]] = Struct if hasattr(data, "features") or hasattr(data, "iloc") else dict
    cells = (_to_cell(item, features, object_type) for item in items)
    rows = [Row(number, parse_object(each)) for number, each in enumerate(cells, 1)]
    return [MemoryTable(Path(f"the {type(data).__name__}"), "in memory", content=list(normalize_rows(rows)))]


def _list_items(data: Any) -> list[Any]:
    if isinstance(data, str | os.PathLike):
        return [data]
    if isinstance(data, Mapping) or not isinstance(data, Iterable):
        raise InvalidInputError(
            f"expected a path, a DataFrame, a Dataset or a list of dicts, not a {type(data).__name__}; "
            'of a DatasetDict, pass one split, such as data["train"]'
        )
    return _list_frame_rows(data) if hasattr(data, "iloc") and hasattr(data, "columns") else list(data)


def _list_frame_rows(frame: Any) -> list[Any]:
    # The index often holds the patient.
    if levels := [name for name in frame.index.names if name and name not in frame.columns]:
        frame = frame.reset_index(levels)
    if not frame.columns.is_unique:
        raise InvalidInputError("the DataFrame: two columns have the same name; rename one")
    return list(frame.astype(object).where(frame.notna(), None).to_dict("records"))


def _to_cell(value: Any, feature: Any, object_type: type[dict[str, Any]]) -> Any:
    """Convert a value to what a file would hold. `feature` is its type, if it comes from a Dataset."""
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, Mapping):
        features = feature if isinstance(feature, Mapping) else {}
        return object_type(
            {str(name): _to_cell(part, features.get(name), object_type) for name, part in value.items()}
        )
    if isinstance(value, list | tuple):
        return [_to_cell(part, getattr(feature, "feature", None), object_type) for part in value]
    if isinstance(value, int) and hasattr(feature, "int2str"):
        # A ClassLabel, in which -1 means unlabelled.
        return feature.int2str(value) if value >= 0 else None
    if hasattr(value, "getbands"):
        # A Pillow image.
        value.save(file := io.BytesIO(), "TIFF")
        return file.getvalue()
    return value
