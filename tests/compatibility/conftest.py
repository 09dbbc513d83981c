"""A hub with scripted nodes before its first round, on Anvil."""

from collections.abc import Iterator

import pytest

from tests.faults.snapshot import Scene, opened_scene


@pytest.fixture(scope="session")
def opened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    """Nodes and task are ready; nobody approved the task yet."""
    with opened_scene(tmp_path_factory.mktemp("surroundings"), None) as scene:
        yield scene
