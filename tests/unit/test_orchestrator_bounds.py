"""``docs/bounds.md`` keeps its word: it is complete, its figures are the code's, and its tests exist."""

import re
from importlib import import_module
from pathlib import Path

from orchestrator.database.base import all_tables
from orchestrator.settings import Settings
from tests.api_description import DESCRIPTION

DOCUMENT = Path("docs/bounds.md").read_text()
HEAD, *ROWS = (line[2:-2].split(" | ") for line in DOCUMENT.splitlines() if line.startswith("| "))
READING = {"get", "head"}


def size(size_bytes: int) -> str:
    """A number of bytes, as people write it."""
    for unit in ("bytes", "KiB", "MiB"):
        if size_bytes < 1024 or size_bytes % 1024:
            return f"{size_bytes:,} {unit}"
        size_bytes //= 1024
    return f"{size_bytes:,} GiB"


def duration(seconds: float) -> str:
    """A time, as people write it."""
    for unit_s, unit in ((86_400, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_s and seconds % unit_s == 0:
            return f"{seconds / unit_s:g} {unit}"
    return f"{seconds:g} s"


def named(column: str) -> set[str]:
    return {name for row in ROWS for name in re.findall(r"`([^`]+)`", row[HEAD.index(column)])}


def test_the_figures_are_those_that_the_code_obeys() -> None:
    defaults = {name: field.default for name, field in Settings.model_fields.items()}
    figures = re.findall(r'\[([^]]+)\]\(\.\./(\S+) "([^"]+)"\)', DOCUMENT)
    assert len(figures) == DOCUMENT.count("](../") > len(ROWS)
    for figure, file, source in figures:
        if file.endswith(".py"):
            module = import_module(file.removesuffix(".py").replace("/", "."))
            value = eval(source, defaults | vars(module))
            written = [value] if isinstance(value, str) else [f"{value:,.0f}", size(value), duration(value)]
            assert figure in written, source
        else:
            assert source in Path(file).read_text()
            assert figure.split()[0].replace(",", "") == re.findall(r"\d+", source)[-1]


def test_every_row_has_a_test_that_exists() -> None:
    for row in ROWS:
        file, name = row[-1].strip("`").split("::")
        assert f"\ndef {name}(" in Path(file).read_text(), name


def test_every_operation_that_changes_something_has_a_row() -> None:
    changing = {
        operation["operationId"]
        for methods in DESCRIPTION["paths"].values()
        for method, operation in methods.items()
        if method not in READING
    }
    bounded = named("operations")
    assert bounded == changing


def test_every_table_of_the_database_has_a_row() -> None:
    assert named("tables") == set(all_tables().tables)


def test_every_setting_of_a_limit_has_a_row() -> None:
    limits = {
        name
        for name in Settings.model_fields
        if name.startswith("most_")
        or name.endswith(("_limit", "_limit_bytes", "_quota_bytes", "_reserve_bytes"))
    }
    bounded = {name.lower() for name in re.findall(r"`COLLEGIUM_(\w+)`", DOCUMENT)}
    assert bounded <= set(Settings.model_fields)
    assert limits <= bounded
