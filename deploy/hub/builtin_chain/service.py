"""Creates, runs and restores the built-in chain of a hub."""

import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Any, NoReturn

from eth_utils.abi import function_abi_to_4byte_selector

from collegium.common.cli.output import bad_input
from collegium.common.system.privileges import acting_as
from contracts.protocol import abi
from contracts.protocol.deployment import InvalidDeploymentError
from deploy.hub.builtin_chain.gateway import serve_chain
from deploy.hub.builtin_chain.journal import Genesis, JournaledChain, open_chain, read_journal
from deploy.hub.folders import PRIVATE_MODE, install_file, journal_file, require_setting
from deploy.hub.ports import is_port_in_use
from orchestrator.cli.system_users import find_service_user
from orchestrator.settings import Settings, SettingsError

_SEAL_INTERVAL_S = 1.0
_FREE_FUNCTIONS = ("keepDeadline", "propose", "open", "commit", "reveal", "attest")
"""Each needs a drawn node's key or secret, and succeeds at most once per node and phase."""


def create_chain(settings: Settings, funded: Iterable[str]) -> None:
    """Write the journal of a new chain, on which only the ``funded`` addresses can pay for gas."""
    genesis = Genesis(time_unix_s=int(time.time()), funded=tuple(funded))
    install_file(journal_file(settings), genesis.model_dump_json().encode() + b"\n", PRIVATE_MODE)


def run_chain(settings: Settings) -> NoReturn:
    """Serve the chain until the process is killed. Raises ``OSError`` if Anvil or the disk fails."""
    port = require_setting(settings.chain_port, "chain_port")
    with _open_chain(settings) as chain, serve_chain(chain, port):
        while True:
            chain.seal()
            time.sleep(_SEAL_INTERVAL_S)


@contextmanager
def ensure_chain_runs(settings: Settings) -> Iterator[None]:
    """Serve the built-in chain during the block, unless it is running already or the hub has none."""
    with ExitStack() as stack:
        if settings.chain_port is not None and not is_port_in_use(("127.0.0.1", settings.chain_port)):
            with acting_as(find_service_user(settings)):
                chain = stack.enter_context(_open_chain(settings))
            stack.enter_context(serve_chain(chain, settings.chain_port))
        yield


def _open_chain(settings: Settings) -> AbstractContextManager[JournaledChain]:
    return open_chain(journal_file(settings), partial(_is_node_call, settings))


def _is_node_call(settings: Settings, transaction: dict[str, Any]) -> bool:
    """Return whether a transaction keeps a node's deadline, or carries its message in a round."""
    try:
        rounds = settings.deployment().rounds
    except (SettingsError, InvalidDeploymentError):
        # The chain also runs before its contracts are deployed.
        return False
    functions = abi.load("Rounds").entries("function")
    selectors = tuple(
        f"0x{function_abi_to_4byte_selector(functions[name]).hex()}" for name in _FREE_FUNCTIONS
    )
    return transaction["to"] == rounds.lower() and str(transaction["input"]).startswith(selectors)


def restore_chain(settings: Settings, saved: bytes) -> bool:
    """Install a backup's journal unless the hub's own continues it, and return whether it was installed.

    Raises:
        CommandError: The chain is running, or the two journals contradict each other.
    """
    if is_port_in_use(("127.0.0.1", require_setting(settings.chain_port, "chain_port"))):
        raise bad_input("the hub's chain is running: stop it first", "hub_runs")
    with acting_as(find_service_user(settings)):
        file = journal_file(settings)
        current = read_journal(file) if file.exists() else b""
        if current.startswith(saved):
            return False
        if not saved.startswith(current):
            raise bad_input(f"{file} contradicts the backup: move it away if it is damaged", "damaged_chain")
        install_file(file, saved, PRIVATE_MODE)
    return True
