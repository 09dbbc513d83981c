"""A hub with scripted nodes before its first round, on Anvil."""

from collections.abc import Iterator

import pytest

from tests.faults.snapshot import Snapshot, initial_snapshot


@pytest.fixture(scope="session")
def initial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Snapshot]:
    """Admitted nodes and a task that nobody has approved yet."""
    with initial_snapshot(tmp_path_factory.mktemp("compatibility"), None) as snapshot:
        yield snapshot
