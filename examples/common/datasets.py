"""Reading of public data sets, and their test splits. Equal inputs give equal results."""

import random
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import pandas as pd

from collegium import InvalidInputError

Row = Mapping[str, Any]
"""A record's values by column. Rows with the same `group`, such as a patient, always stay together."""
GROUP = "group"
_SEED = 1

_Item = TypeVar("_Item")


def find_file(folder: Path, pattern: str) -> Path:
    """Return the file or subfolder whose name contains a regular expression, ignoring case.

    Raises:
        InvalidInputError: There is none, or more than one.
    """
    found = [each for each in folder.glob("*") if re.search(pattern, each.name, re.IGNORECASE)]
    if len(found) != 1:
        raise InvalidInputError(
            f"the folder {folder} needs one entry named like '{pattern}', but has {len(found)}"
        )
    return found[0]


def read_rows(path: Path, convert: Callable[[Row], _Item | None]) -> list[_Item]:
    """Read a JSON, CSV, Parquet or Excel file, and convert each row; `convert` returns None to skip one.

    Raises:
        InvalidInputError: The file is unreadable, or a row is not in the expected format.
    """
    items = []
    for number, row in enumerate(_read_table(path).to_dict("records"), 1):
        try:
            items.append(convert({str(name): value for name, value in row.items()}))
        except (KeyError, TypeError, ValueError) as error:
            cause = f"the column {error} is missing" if isinstance(error, KeyError) else error
            raise InvalidInputError(f"{path} row {number}: {cause}") from error
    return [item for item in items if item is not None]


def sample(items: Sequence[_Item], limit: int) -> list[_Item]:
    """Return at most `limit` items, in random order."""
    return random.Random(_SEED).sample(items, min(limit, len(items)))


def split(rows: Iterable[Row], share: float) -> tuple[list[Row], list[Row]]:
    """Split off a random share of the groups, at least one. Return the rest, and that share."""
    groups = _shuffle_groups(rows)
    count = max(1, round(share * len(groups)))
    return list(chain(*groups[count:])), list(chain(*groups[:count]))


def _shuffle_groups(rows: Iterable[Row]) -> list[list[Row]]:
    groups: defaultdict[object, list[Row]] = defaultdict(list)
    for row in rows:
        groups[row.get(GROUP, object())].append(row)
    return sample(list(groups.values()), len(groups))


def _read_table(path: Path) -> pd.DataFrame:
    """Read a table, with None for missing values."""
    try:
        match Path(path.name.removesuffix(".gz")).suffix:
            case ".json" | ".jsonl" as suffix:
                table = pd.read_json(
                    path, lines=suffix == ".jsonl", dtype=False, convert_dates=False, precise_float=True
                )
            case ".parquet":
                table = pd.read_parquet(path, dtype_backend="pyarrow")
            case ".xlsx":
                table = pd.read_excel(path)
            case _:
                table = pd.read_csv(path)
    except ValueError as error:
        raise InvalidInputError(f"{path}: {error}") from error
    return table.astype(object).where(table.notna(), None)
