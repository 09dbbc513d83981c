"""Fixtures for the fault suite: one chain per database backend, and a snapshot at each round phase."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache

import pytest

from tests.faults.consortium import NODES
from tests.faults.hub import PHASES
from tests.faults.snapshot import Snapshot, cases, initial_snapshot

ON_SQLITE = pytest.mark.parametrize("initial", ["sqlite"], indirect=True)


@pytest.fixture(scope="session")
def initial_for(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Snapshot]]:
    """A factory of initial snapshots by database backend; each is built once per session."""
    with ExitStack() as stack:

        @cache
        def initial_for(kind: str) -> Snapshot:
            server = request.getfixturevalue("postgresql") if kind == "postgresql" else None
            return stack.enter_context(initial_snapshot(tmp_path_factory.mktemp(f"faults-{kind}"), server))

        yield initial_for


@pytest.fixture(scope="session", params=["sqlite", "postgresql"])
def initial(request: pytest.FixtureRequest, initial_for: Callable[[str], Snapshot]) -> Snapshot:
    """Admitted nodes and a task that nobody has approved yet."""
    return initial_for(request.param)


@pytest.fixture(scope="session", params=PHASES)
def snapshot(request: pytest.FixtureRequest, initial: Snapshot) -> Iterator[Snapshot]:
    """A round at the start of each phase, before any message of that phase."""
    with initial.at(request.param) as snapshot:
        yield snapshot


@pytest.fixture(scope="session")
def two_networks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Snapshot]:
    """Two networks, and a task that both propose and vote in."""
    with initial_snapshot(tmp_path_factory.mktemp("faults-flower"), None, networks=len(NODES)) as snapshot:
        yield snapshot


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print how many cases of each fault ran; one test may run a case for every step of a round."""
    if not cases:
        return
    terminalreporter.section("faults")
    for name, count in sorted(cases.items()):
        terminalreporter.write_line(f"{count:5} {name}")
    terminalreporter.write_line(f"{cases.total():5} cases")
