"""A site's mapping file, which translates its column names, units and spellings to those of a task."""

import json
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import Field, TypeAdapter, ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.dictionary import Notation, ShortName
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text

TomlSource = str | Path | Mapping[str, Any]
"""A TOML file, or its tables as dicts."""
MAX_LEFT_OUT_KEY, DEFAULT_MAX_LEFT_OUT = "max_left_out", 0.25
KEEPS_ANY_SHARE: TomlSource = {MAX_LEFT_OUT_KEY: 1}
"""The mapping for data that is no hospital's cohort, such as public records."""


class ColumnMapping(Notation):
    """The mapping of a site's data to one of a task's columns.

    Attributes:
        name: The site's name for the column.
        absent: The site does not record it, so every value is missing.
        factor: Converts a number to the task's unit: `factor * number + offset`.
        offset: See `factor`.
        values: The task's value for each of the site's own.
        confirmed: The site has checked that values which look like another unit or spelling are right.
    """

    name: ShortName | None = None
    absent: bool = False
    factor: Annotated[float, Field(gt=0)] = 1
    offset: float = 0
    values: dict[str, str | float] = Field(default={})
    confirmed: bool = False

    @property
    def is_numeric(self) -> bool:
        """Whether it has a key that applies only to numbers."""
        return bool(self.model_fields_set & {"factor", "offset", "decimal_char", "group_char"})


_COLUMNS = TypeAdapter(dict[str, ColumnMapping])


@dataclass(frozen=True)
class SiteMapping:
    """The tables of a mapping file, by the task's column or by a role such as `patient`.

    `max_left_out` is the share of the data that the site lets a task reject or truncate.
    Every method raises `InvalidInputError` if the mapping is malformed.
    """

    columns: Mapping[str, ColumnMapping] = field(default_factory=dict)
    max_left_out: float = DEFAULT_MAX_LEFT_OUT

    @classmethod
    def load(cls, source: TomlSource | None) -> Self:
        """Read a file or its tables. None maps nothing."""
        keys = dict(_read_toml(source, "the mapping"))
        limit = keys.pop(MAX_LEFT_OUT_KEY, DEFAULT_MAX_LEFT_OUT)
        if type(limit) not in (int, float) or not 0 <= limit <= 1:
            raise InvalidInputError(f"the mapping: {MAX_LEFT_OUT_KEY} must be a share from 0 to 1")
        try:
            tables = json.dumps(load_tables(keys, "the mapping"), default=str)
            return cls(_COLUMNS.validate_json(tables), limit)
        except ValidationError as error:
            raise InvalidInputError(f"the mapping: {describe_validation_error(error)}") from None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read the text of a file."""
        return cls.load(_parse_toml(text, "the mapping"))

    def to_tables(self) -> dict[str, Any]:
        """Return the tables from which `load` builds this mapping's columns."""
        return {role: each.model_dump(mode="json", exclude_unset=True) for role, each in self.columns.items()}

    @property
    def rules(self) -> dict[str, ColumnMapping]:
        """The tables that do more than rename a column."""
        return {role: each for role, each in self.columns.items() if each.model_fields_set - {"name"}}

    @property
    def absent(self) -> dict[str, str]:
        """An empty name for each column that the site does not have."""
        return {role: "" for role, each in self.columns.items() if each.absent}

    def without(self, columns: Iterable[str]) -> Self:
        """Return a copy for a file that need not have these columns."""
        return replace(self, columns={**self.columns, **dict.fromkeys(columns, ColumnMapping(absent=True))})

    def name_columns(self, named: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return the mapping's column names by role, together with those from `--column`."""
        names = dict(named or {})
        for role, each in self.columns.items():
            if each.name and names.setdefault(role, each.name) != each.name:
                raise InvalidInputError(f"both --column and the mapping name {role!r}; remove one")
            if each.absent and (role in names or each.model_fields_set != {"absent"}):
                raise InvalidInputError(f"the mapping: {role!r} is absent, so it takes no name or other key")
        return names


NO_MAPPING = SiteMapping()


def load_tables(source: TomlSource | None, what: str) -> dict[str, dict[str, Any]]:
    """Return one table for each column; `what` names them in an `InvalidInputError`."""
    for name, table in (tables := _read_toml(source, what)).items():
        if not isinstance(table, Mapping):
            raise InvalidInputError(f"{what}: {name!r} must be a table of keys")
    return {name: dict(table) for name, table in tables.items()}


def _read_toml(source: TomlSource | None, what: str) -> Mapping[str, Any]:
    if isinstance(source, str | Path):
        return _parse_toml(read_user_text(Path(source), what), what)
    return source or {}


def _parse_toml(text: str, what: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidInputError(f"{what} is not TOML: {error}") from None
