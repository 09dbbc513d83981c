"""A site's mapping file, which translates its column names, units and spellings to those of a task."""

import json
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import Field, TypeAdapter, ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.dictionary import Notation, ShortName
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text

TomlSource = str | Path | Mapping[str, Any]
"""A TOML file, or its tables as dicts."""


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

    Every method raises `InvalidInputError` if the mapping is malformed.
    """

    columns: Mapping[str, ColumnMapping] = field(default_factory=dict)

    @classmethod
    def load(cls, source: TomlSource | None) -> Self:
        """Read a file or its tables. None maps nothing."""
        try:
            return cls(_COLUMNS.validate_json(json.dumps(load_tables(source, "the mapping"), default=str)))
        except ValidationError as error:
            raise InvalidInputError(f"the mapping: {describe_validation_error(error)}") from None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read the text of a file."""
        return cls.load(_parse_toml(text, "the mapping"))

    def to_tables(self) -> dict[str, Any]:
        """Return the tables from which `load` builds this mapping."""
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
        return type(self)({**self.columns, **dict.fromkeys(columns, ColumnMapping(absent=True))})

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
    if isinstance(source, str | Path):
        source = _parse_toml(read_user_text(Path(source), what), what)
    for name, table in (source or {}).items():
        if not isinstance(table, Mapping):
            raise InvalidInputError(f"{what}: {name!r} must be a table of keys")
    return {name: dict(table) for name, table in (source or {}).items()}


def _parse_toml(text: str, what: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidInputError(f"{what} is not TOML: {error}") from None
