"""One chain for each kind of database, and scenes of it at each phase of a round."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from tests.faults.consortium import NODES
from tests.faults.hub import PHASES
from tests.faults.snapshot import Snapshot, cases, initial_snapshot

TIMEOUT_S = 900
ON_SQLITE = pytest.mark.parametrize("initial", ["sqlite"], indirect=True)


@pytest.fixture(scope="session")
def initial_for(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Snapshot]]:
    """The beginning on a kind of database; each is made once, however the tests take turns with them."""
    with ExitStack() as stack:

        @cache
        def initial_for(kind: str) -> Snapshot:
            server = request.getfixturevalue("postgresql") if kind == "postgresql" else None
            return stack.enter_context(initial_snapshot(tmp_path_factory.mktemp(f"faults-{kind}"), server))

        yield initial_for


@pytest.fixture(scope="session", params=["sqlite", "postgresql"])
def initial(request: pytest.FixtureRequest, initial_for: Callable[[str], Snapshot]) -> Snapshot:
    """Nodes and task are ready; nobody approved the task yet."""
    return initial_for(request.param)


@pytest.fixture(scope="session", params=PHASES)
def snapshot(request: pytest.FixtureRequest, initial: Snapshot) -> Iterator[Snapshot]:
    """The round is in a phase, and nobody has sent anything in it yet."""
    with initial.at(request.param) as snapshot:
        yield snapshot


@pytest.fixture(scope="session")
def two_networks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Snapshot]:
    """Two networks, and a task that both propose and vote in."""
    with initial_snapshot(tmp_path_factory.mktemp("faults-flower"), None, networks=NODES) as snapshot:
        yield snapshot


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """A test of one case takes seconds, and minutes where others have the processor."""
    for item in items:
        if item.path.parent != Path(__file__).parent:
            continue
        if item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(TIMEOUT_S))
        if item.get_closest_marker("quick") is None:
            item.add_marker(pytest.mark.fault)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say how many cases were tried; a test tries as many as a round has steps."""
    if not cases:
        return
    terminalreporter.section("faults")
    for name, count in sorted(cases.items()):
        terminalreporter.write_line(f"{count:5} {name}")
    terminalreporter.write_line(f"{cases.total():5} cases")
