"""Fixtures for the chain tests: one Anvil per session, on which each test deploys its own contracts."""

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.chain.anvil import EXTERNAL_URL, Anvil, connect_external, running_anvil
from tests.chain.consortium import ChainConsortium
from tests.chain.history import ChainHistory, build_history
from tests.chain.scripted_nodes import RoundScript


@pytest.fixture(scope="session")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    """A chain that mines every transaction immediately, unless the environment names another."""
    if EXTERNAL_URL:
        yield connect_external(EXTERNAL_URL, os.environ["COLLEGIUM_TEST_KEY"])
        return
    with running_anvil(tmp_path_factory.mktemp("anvil") / "anvil.log") as running:
        yield running


@pytest.fixture(autouse=True)
def _retry_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the verifier from waiting for the faulty endpoints of these tests to catch up."""
    monkeypatch.setattr("collegium.verify.gaps._INITIAL_BACKOFF_S", 0)


@pytest.fixture
def make_consortium(anvil: Anvil, tmp_path: Path) -> Callable[..., ChainConsortium]:
    """A factory of consortia on the session's chain, with the options of ``ChainConsortium.deploy``."""
    return partial(ChainConsortium.deploy, anvil, tmp_path)


@pytest.fixture(scope="session")
def played(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    """A read-only consortium whose task 1 has three closed rounds: final, rejected and aborted."""
    consortium = ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("played"), groups=(1, 2, 3, 4))
    task, everybody = consortium.create_task(proposers=3), consortium.addresses
    for script in (RoundScript(), RoundScript(objecting=everybody), RoundScript(silent_voters=everybody)):
        consortium.play_round(task, script)
    return consortium


@pytest.fixture(scope="session")
def history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ChainHistory]:
    """A read-only chain with the history of ``build_history``."""
    folder = tmp_path_factory.mktemp("history")
    with running_anvil(folder / "anvil.log") as running:
        yield build_history(running, folder)
