"""Fixtures shared by all test suites: hub databases, the dashboard scenario and hosts."""

import gc
import os
import ssl
import tempfile
from collections.abc import Collection, Generator, Iterator
from contextlib import nullcontext
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zlib import crc32

import httpx
import pytest
from hypothesis import HealthCheck, settings

from tests.suites import BATCHES, find_batch

if TYPE_CHECKING:
    from socket import socket

    from tests.support.dashboard_scenario import Scenario
    from tests.support.databases import Databases
    from tests.support.postgresql import PostgresqlServer
    from tests.support.postgresql_pool import DatabasePool
    from tests.support.s3 import S3Server

_IS_DEEP = os.environ.get("COLLEGIUM_DEEP") == "1"

# Disable Hypothesis's time limits: on a busy machine any example can be slow.
settings.register_profile(
    "collegium", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=not _IS_DEEP
)
settings.load_profile("collegium")

KINDS = ("sqlite", "postgresql")
_SYSTEM_FIXTURES = ("postgresql", "s3", "namespaces")

# Tests run in parallel on few cores, where torch and BLAS threads would busy-wait for each other.
os.environ.setdefault("OMP_NUM_THREADS", "1")
os.environ.setdefault("OMP_WAIT_POLICY", "passive")

# Flower reads this on import, so a fork cannot switch it off for itself.
os.environ["FLWR_TELEMETRY_ENABLED"] = "0"

# Keep models and plugins out of the developer's home folder. The product reads this when it is imported.
_MODEL_CACHE = tempfile.TemporaryDirectory(prefix="collegium-models-")
os.environ["COLLEGIUM_MODEL_CACHE"] = _MODEL_CACHE.name

# Objects created during collection live until the end; scanning them took a quarter of the collection time.
gc.disable()


def pytest_unconfigure() -> None:
    _MODEL_CACHE.cleanup()


def pytest_collection_finish() -> None:
    """Re-enable garbage collection, excluding the objects created so far."""
    gc.freeze()
    gc.set_threshold(20_000)
    gc.enable()


@pytest.fixture(scope="session", autouse=True)
def _cached_ssl_contexts() -> Iterator[None]:
    """Cache httpx's SSL contexts: loading the CAs takes 50 ms, and tests create thousands of clients."""

    @cache
    def context_for(*_environment: str | None, **options: Any) -> ssl.SSLContext:
        return httpx.create_ssl_context(**options)

    def context(**options: Any) -> ssl.SSLContext:
        return context_for(os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR"), **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("httpx._transports.default.create_ssl_context", context)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Seed this process's privacy noise by the test's name. Subprocesses still draw theirs afresh.

    Unlike a fixture, this also covers the fixtures of a wider scope that the test sets up.
    """
    from tests.support.seeded_noise import seed_noise

    with nullcontext() if _IS_DEEP else seed_noise(item.nodeid):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Turn skips into failures if `COLLEGIUM_NO_SKIPS` is set, as it is in CI."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("COLLEGIUM_NO_SKIPS"):
        report.outcome = "failed"
        report.longrepr = f"COLLEGIUM_NO_SKIPS is set, but the test was skipped: {report.longrepr}"
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say how to enable the skipped tests, which `-ra` lists with their reasons."""
    if skipped := terminalreporter.stats.get("skipped"):
        terminalreporter.section(f"{len(skipped)} tests skipped")
        terminalreporter.write_line("If they lack system packages: sudo make setup SYSTEM=1")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--batch", choices=list(BATCHES), help="run only the tests of this batch of a suite")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests of other batches, and the repetitions on a second database."""
    cases = {item.nodeid for item in items}
    left_out = {
        item
        for item in items
        if config.getoption("batch") not in (None, _assign_batch(item))
        or (not _IS_DEEP and _is_repetition(item, cases))
    }
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def _assign_batch(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    # A fixture that is parametrised by backend requests its server only when it runs.
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    if any(isinstance(each, str) and each in _SYSTEM_FIXTURES for each in (*item.fixturenames, *parameters)):
        markers.add("system")
    if (name := find_batch(item.path.relative_to(Path(__file__).parent), markers)) is None:
        raise pytest.UsageError(f"{item.nodeid} belongs to no suite: add its folder to tests/suites.py")
    return name


def _is_repetition(item: pytest.Item, cases: Collection[str]) -> bool:
    """Return whether a database test runs on the other backend instead, which is chosen by hash."""
    kinds = getattr(item, "callspec", None)
    if kinds is not None and "initial" in kinds.params:
        # Fault tests take minutes. Those that exist for one backend only are always kept.
        kind = kinds.params["initial"]
        (other,) = set(KINDS) - {kind}
        is_on_both = item.nodeid.replace(kind, other) in cases
        return is_on_both and _is_other_kind(kind, item.nodeid.replace(kind, ""))
    if item.get_closest_marker("both_databases") or kinds is None:
        return False
    if "module_databases" in kinds.params:
        # All tests of a module must use the same backend, because they share its state.
        return _is_other_kind(kinds.params["module_databases"], item.path.stem)
    kind = kinds.params.get("databases")
    return kind is not None and _is_other_kind(kind, item.name.replace(kind, ""))


def _is_other_kind(kind: str, case: str) -> bool:
    return kind != KINDS[crc32(case.encode()) % len(KINDS)]


@pytest.fixture(scope="session")
def postgresql() -> Iterator["PostgresqlServer"]:
    """A PostgreSQL server for the session. Skips the test if PostgreSQL is not installed."""
    from tests.support.postgresql import PostgresqlMissingError, running_postgresql

    try:
        running = running_postgresql()
        server = running.__enter__()
    except PostgresqlMissingError as error:
        pytest.skip(str(error))
    yield server
    running.__exit__(None, None, None)


@pytest.fixture(scope="session")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator["S3Server"]:
    """An S3 server for the session. Skips the test if MinIO is not installed."""
    from tests.support.s3 import PROGRAM, running_s3

    if PROGRAM is None:
        pytest.skip("MinIO is not installed")
    with running_s3(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(scope="session")
def postgresql_pool(postgresql: "PostgresqlServer") -> "DatabasePool":
    """A pool of migrated PostgreSQL databases."""
    from tests.support.databases import migrated_template
    from tests.support.postgresql_pool import DatabasePool

    return DatabasePool(postgresql, migrated_template(postgresql))


@pytest.fixture(params=KINDS)
def databases(request: pytest.FixtureRequest) -> Iterator["Databases"]:
    """A database factory, parametrised over SQLite and PostgreSQL."""
    yield from _databases(request)


@pytest.fixture(scope="module", params=KINDS)
def module_databases(request: pytest.FixtureRequest) -> Iterator["Databases"]:
    """Like ``databases``, but shared by the tests of a module."""
    yield from _databases(request)


def _databases(request: pytest.FixtureRequest) -> Iterator["Databases"]:
    from tests.support.databases import PostgresqlDatabases, SqliteDatabases

    databases_of_kind: Databases = SqliteDatabases()
    if request.param == "postgresql":
        databases_of_kind = PostgresqlDatabases(request.getfixturevalue("postgresql_pool"))
    yield databases_of_kind
    databases_of_kind.close()


@pytest.fixture(scope="session")
def namespaces() -> None:
    """Skip the test unless network namespaces can be created."""
    from tests.support.network_hosts import unavailable_reason

    if (reason := unavailable_reason()) is not None:
        pytest.skip(reason)


@pytest.fixture(scope="session")
def _fork_server() -> Iterator["socket"]:
    """The connection to a fork server that has imported the services and PyTorch, switched off."""
    from collegium.common.system import forking
    from deploy.consortium.deployed.preload import list_modules

    with forking.fork_server(list_modules(trains=True), os.environ):
        connection, forking._server = forking._server, None
        yield connection


@pytest.fixture(scope="module")
def forks(_fork_server: "socket") -> Iterator[None]:
    """Make `forking.popen` fork during a module's tests, as it does in a simulation.

    A process that trains otherwise spends ten seconds on its imports.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("collegium.common.system.forking._server", _fork_server)
        yield


@pytest.fixture(scope="module")
def forked_kinds(forks: None) -> Iterator[None]:
    """Like `forks`, and also fork the sandboxed processes of plugins' kinds."""
    from tests.support.processes import ForkedKindTree

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tier_local.learning.kinds.sandboxed.channel.ProcessTree", ForkedKindTree)
        yield


@pytest.fixture
def scenario(tmp_path: Path) -> Iterator["Scenario"]:
    """A scripted consortium for dashboard tests."""
    from tests.support.dashboard_scenario import Scenario

    scenario = Scenario(tmp_path)
    yield scenario
    scenario.database.close()


@pytest.fixture
def no_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a site that runs in the test process from limiting that process's memory."""
    monkeypatch.setattr("tier_local.site.model.limit_to_free_memory", lambda: None)
