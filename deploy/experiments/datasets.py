"""Reading, splitting and partitioning of public data sets. Equal inputs give equal results."""

import random
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from tier_local.data.row_files import RowFile
from tier_local.errors import InvalidInputError

Row = Mapping[str, Any]
"""A record's values by column. Rows with the same `group`, such as a patient, always stay together."""
GROUP = "group"
_SEED = 1
_MIN_SHARE = 0.25
"""The smallest Dirichlet partition, relative to an even one."""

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
    file, items = RowFile.detect(path), []
    for row in file.rows():
        try:
            items.append(convert(row.require_fields()))
        except (KeyError, TypeError, ValueError, SyntaxError) as error:
            cause = f"the column {error} is missing" if isinstance(error, KeyError) else error
            raise InvalidInputError(f"{path} {file.unit} {row.number}: {cause}") from error
    return [item for item in items if item is not None]


def sample(items: Sequence[_Item], limit: int) -> list[_Item]:
    """Return at most `limit` items, in random order."""
    return random.Random(_SEED).sample(items, min(limit, len(items)))


def split(rows: Iterable[Row], share: float) -> tuple[list[Row], list[Row]]:
    """Split off a random share of the groups, at least one. Return the rest, and that share."""
    groups = _shuffle_groups(rows)
    count = max(1, round(share * len(groups)))
    return list(chain(*groups[count:])), list(chain(*groups[:count]))


def partition_iid(rows: Iterable[Row], count: int, prefix: str = "network") -> dict[str, list[Row]]:
    """Divide the groups evenly and at random among `count` partitions, named `PREFIX-1` and so on."""
    groups = _shuffle_groups(rows)
    return {f"{prefix}-{index + 1}": list(chain(*groups[index::count])) for index in range(count)}


def partition_dirichlet(rows: Sequence[Row], count: int, alpha: float) -> dict[str, list[Row]]:
    """Divide each label's rows among networks in shares drawn from Dir(alpha) (arXiv:2002.06440).

    The draw is repeated until no network is nearly empty. Groups are ignored.

    Args:
        rows: Rows with a `label`.
        count: The number of networks.
        alpha: The concentration. At 0.1 most of a label goes to one network; at 10 the shares are similar.

    Raises:
        InvalidInputError: No draw gave every network enough rows.
    """
    generator, labels = np.random.RandomState(_SEED), sorted({row["label"] for row in rows})
    for _ in range(100):
        shares = {label: generator.dirichlet([alpha] * count) for label in labels}
        networks: list[list[Row]] = [[] for _ in range(count)]
        for row in rows:
            networks[generator.choice(count, p=shares[row["label"]])].append(row)
        if min(map(len, networks)) >= _MIN_SHARE * len(rows) / count:
            return {f"network-{number}": each for number, each in enumerate(networks, 1)}
    raise InvalidInputError(f"alpha = {alpha} leaves one of {count} networks nearly empty; raise it")


def _shuffle_groups(rows: Iterable[Row]) -> list[list[Row]]:
    groups: defaultdict[object, list[Row]] = defaultdict(list)
    for row in rows:
        groups[row.get(GROUP, object())].append(row)
    return sample(list(groups.values()), len(groups))
