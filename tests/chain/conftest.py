"""Fixtures for the chain tests: one Anvil per session, on which each test deploys its own contracts."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.chain.anvil import Anvil, running_anvil
from tests.chain.driver import ChainDriver
from tests.chain.history import ChainHistory, build_history
from tests.chain.world import Script, World


@pytest.fixture(scope="session")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    """A chain that mines every transaction immediately."""
    with running_anvil(tmp_path_factory.mktemp("anvil") / "anvil.log") as running:
        yield running


@pytest.fixture
def make_world(anvil: Anvil, tmp_path: Path) -> Callable[..., World]:
    """A factory of worlds on the session's chain; takes the keyword arguments of ``World.build``."""

    def make(**arguments: Any) -> World:
        return World.build(anvil, tmp_path, **arguments)

    return make


@pytest.fixture(scope="session")
def played(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> World:
    """A read-only world whose task 1 has three closed rounds: final, rejected and aborted."""
    world = World.build(anvil, tmp_path_factory.mktemp("played"))
    task = world.create_task()
    world.play_round(task)
    everybody = frozenset(world.nodes)
    world.play_round(task, Script(attested_score_micronats=-1))
    world.play_round(task, Script(silent_voters=everybody))
    return world


@pytest.fixture(scope="session")
def history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainHistory]:
    """A read-only chain with the history of ``build_history``."""
    folder = tmp_path_factory.mktemp("history")
    with running_anvil(folder / "anvil.log") as running:
        yield build_history(running, folder / "artifacts")


@pytest.fixture
def make_driver(anvil: Anvil, tmp_path: Path) -> Callable[..., ChainDriver]:
    """A factory of ``ChainDriver`` instances on the session's chain."""
    return lambda **more: ChainDriver(anvil, tmp_path / "artifacts", **more)
