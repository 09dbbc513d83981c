"""A hub with scripted nodes before its first round, on Anvil."""

from collections.abc import Iterator

import pytest

from tests.faults.snapshot import Snapshot, initial_snapshot


@pytest.fixture(scope="session")
def initial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Snapshot]:
    """Nodes and task are ready; nobody approved the task yet."""
    with initial_snapshot(tmp_path_factory.mktemp("compatibility"), None) as snapshot:
        yield snapshot
