"""The table of bounds keeps its word: it is complete, its tests exist, and the document shows it."""

import ast
from pathlib import Path

import pytest

from orchestrator.bounds import BOUNDS, flower
from orchestrator.bounds.table import Bound, document, duration, size
from orchestrator.database.models import Base
from orchestrator.settings import Settings
from tests.api_description import DESCRIPTION

DOCUMENT = Path("docs/bounds.md")
PROXY = Path("deploy/proxy/nginx.conf.template")
READING = {"get", "head"}


@pytest.mark.parametrize("bound", BOUNDS, ids=[each.what for each in BOUNDS])
def test_the_test_of_a_row_exists(bound: Bound) -> None:
    file, _, name = bound.test.partition("::")
    functions = {
        each.name for each in ast.parse(Path(file).read_text()).body if isinstance(each, ast.FunctionDef)
    }
    assert name in functions


def test_every_operation_that_changes_something_has_a_row() -> None:
    changing = {
        operation["operationId"]
        for methods in DESCRIPTION["paths"].values()
        for method, operation in methods.items()
        if method not in READING
    }
    bounded = frozenset().union(*(each.operations for each in BOUNDS))
    assert bounded == changing


def test_every_table_of_the_database_has_a_row() -> None:
    assert frozenset().union(*(each.tables for each in BOUNDS)) == set(Base.metadata.tables)


def test_every_setting_of_a_limit_has_a_row() -> None:
    limits = {
        name
        for name in Settings.model_fields
        if name.startswith("most_")
        or name.endswith(("_limit", "_limit_bytes", "_quota_bytes", "_reserve_bytes"))
    }
    bounded = frozenset().union(*(each.settings for each in BOUNDS))
    assert bounded <= set(Settings.model_fields)
    assert limits <= bounded


def test_the_proxy_has_the_figures_of_the_table() -> None:
    for directive in (
        f"worker_connections {flower.CONNECTIONS};",
        f"client_header_timeout {flower.HEAD_S}s;",
        f"zone=node_requests:10m rate={flower.NODE_PER_S}r/s;",
        f"limit_req zone=node_requests burst={flower.NODE_AT_ONCE} nodelay;",
        f"limit_conn node_connections {flower.NODE_CONNECTIONS};",
        f"client_max_body_size {flower.ANNOUNCEMENT_KIB}k;",
        f"client_max_body_size {flower.PIECE_MIB}m;",
    ):
        assert directive in PROXY.read_text()


def test_the_document_shows_the_table() -> None:
    assert DOCUMENT.read_text() == document(BOUNDS), "`make tables` writes it again"


def test_figures_are_written_as_people_write_them() -> None:
    assert [size(1 << 20), size(4096), size(1000)] == ["1 MiB", "4 KiB", "1,000 bytes"]
    assert [duration(20.0), duration(300), duration(12 * 3600)] == ["20 s", "5 minutes", "12 hours"]
