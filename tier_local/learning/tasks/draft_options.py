"""The checks and conversions of the arguments of `draft` that need no base model."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pydantic import BaseModel, PositiveInt, ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.privacy import TargetDelta, TargetEpsilon
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.layout import SITE_COLUMNS, Header
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.tables import PooledTable

DEFAULT_EPSILON = 8.0


class _Numbers(BaseModel):
    rounds: PositiveInt
    epsilon: TargetEpsilon | None
    delta: TargetDelta | None
    patients: PositiveInt | None


def require_valid_numbers(
    rounds: int, epsilon: float | None, delta: float | None, patients: int | None
) -> None:
    """Check these before the base model's download, and not only with the finished spec."""
    try:
        _Numbers(rounds=rounds, epsilon=epsilon, delta=delta, patients=patients)
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error)) from error


def choose_epsilon(private: bool | None, epsilon: float | None, delta: float | None) -> float | None:
    """Return the task's ε; None if it has no differential privacy."""
    if private is False and (epsilon, delta) != (None, None):
        raise InvalidInputError("--no-private conflicts with --epsilon and --delta; omit one or the other")
    return DEFAULT_EPSILON if epsilon is None and private is not False else epsilon


def parse_subgroups(
    given: Mapping[str, Sequence[object] | None] | Sequence[str],
) -> dict[str, dict[str, Any]]:
    """Return entries of `data.subgroups`: numbers are cut points, and texts are categories."""
    if not isinstance(given, Mapping):
        return {name: {} for name in ([given] if isinstance(given, str) else given)}
    entries: dict[str, dict[str, Any]] = {}
    for name, groups in given.items():
        if not isinstance(groups, list | tuple | None):
            raise InvalidInputError(f"subgroups: {name!r} needs a list of cut points or categories, or None")
        entries[name] = (
            {"categories" if isinstance(groups[0], str) else "cuts": list(groups)} if groups else {}
        )
    return entries


def name_columns(given: Mapping[str, object]) -> dict[str, str]:
    """Return the columns by role, with several joined by commas."""
    named = {}
    for role, names in given.items():
        if not (isinstance(names, Sequence) and all(isinstance(name, str) for name in names)):
            raise InvalidInputError(f"{role}: expected a column's name; change settings with Task.update")
        named[role] = names if isinstance(names, str) else ",".join(names)
    return named


def separate_sites(
    files: list[RowFile], site: str | None, named: Mapping[str, str], warn: Callable[[str], None]
) -> tuple[list[RowFile], str | None]:
    """Return the files without their site column, and its name, which is guessed if `site` is None."""
    header = Header(files[0])
    if site is None:
        taken = {header.find([name.strip()]) for names in named.values() for name in names.split(",")}
        if site := header.find(name for name in SITE_COLUMNS if header.find([name]) not in taken):
            warn(
                f"{site!r} is taken for the site column, so the model does not read it; "
                'to undo, pass --column site= (in Python, site_column="")'
            )
    elif site and not header.find([site]):
        raise InvalidInputError(f"{files[0].path} has no site column {site!r} (site_column)")
    return (PooledTable.separate_sites(files, site, named), site) if site else (files, None)
