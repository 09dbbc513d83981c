"""The hub's client of its Flower SuperLink: coordinator runs, and the nodes' registrations.

The SuperLink's address and certificate are read from ``config.toml`` in a Flower home folder, so the ``flwr``
command works with the same folder.
"""

import ssl
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, get_args

import httpx
from pydantic import BaseModel

from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, RunStatus
from tier_global.flower.bundle import APP_FOLDER

if TYPE_CHECKING:
    from tier_global.flower.patches.control_client import ControlClient

CONNECTION = "collegium"
"""The name of the SuperLink connection in Flower's ``config.toml``."""
_TIMEOUT_S = 30.0
_RUN_STATUSES: dict[str, RunStatus] = {"starting": "pending", **{each: each for each in get_args(RunStatus)}}


class RegisteredKey(BaseModel):
    """A registered key: Flower's node ID, and the chain address that it belongs to."""

    id: int
    node: str


class SuperLinkNodes(BaseModel):
    """Registrations by public key, and the addresses of online nodes (None if node authentication is off)."""

    keys: dict[str, RegisteredKey]
    online: frozenset[str] | None

    def is_online(self, node: str) -> bool:
        """Return whether the node sends its heartbeats; always True without node authentication."""
        return self.online is None or node in self.online


@dataclass(frozen=True)
class SuperLinkRuns:
    """``FlowerRuns`` on the SuperLink's Control API.

    Args:
        home: The Flower home folder.
        app_folder: The Flower app to run.
    """

    home: Path
    app_folder: Path = APP_FOLDER

    def submit(self, task: int, round_number: int) -> str:
        """Start a round's coordinator as a Flower run and return its ID; raise FlowerError on failure."""
        with _open_control_api(self.home) as api:
            return str(api.start_run(self.app_folder, task=task, round=round_number))

    def status(self, run_id: str) -> RunStatus:
        """Fetch the status of the Flower run that coordinates a round.

        Raises:
            FlowerRunNotFoundError: The Flower server does not know the run.
            FlowerError: The status could not be read.
        """
        with _open_control_api(self.home) as api:
            status = api.fetch_run_status(int(run_id))
        if status is None:
            raise FlowerRunNotFoundError(f"the SuperLink does not know run {run_id}")
        if status not in _RUN_STATUSES:
            raise FlowerError(f"the SuperLink returned an unknown status for run {run_id}")
        return _RUN_STATUSES[status]


def register_node(home: Path, node: str, public_key: str) -> bool:
    """Register a node's Flower key at the SuperLink.

    Args:
        home: The Flower home folder.
        node: The node's address, which becomes its name in Flower.
        public_key: The key in OpenSSH format.

    Returns:
        False if the key was already registered.

    Raises:
        FlowerError: The registration failed.
    """
    with _open_control_api(home) as api:
        return api.register_node(node, public_key)


def unregister_node(home: Path, node_id: int) -> None:
    """Unregister the node with this Flower node ID; raise FlowerError on failure."""
    with _open_control_api(home) as api:
        api.unregister_node(node_id)


def fetch_superlink_nodes(home: Path) -> SuperLinkNodes:
    """Fetch the registered keys and online nodes from the SuperLink; raise FlowerError on failure."""
    with _connect(home) as http:
        try:
            return SuperLinkNodes.model_validate(http.get("/collegium/nodes").json())
        except (ValueError, httpx.HTTPError) as error:
            raise FlowerError(f"cannot list the SuperLink's nodes: {error}") from error


def _connect(home: Path) -> httpx.Client:
    file = home / "config.toml"
    try:
        link = tomllib.loads(file.read_text())["superlink"][CONNECTION]
        root = link.get("root-certificates")
        url = f"{'https' if root else 'http'}://{link['address']}"
        trust = ssl.create_default_context(cafile=root) if root else False
    except (OSError, ValueError, LookupError) as error:
        raise FlowerError(f"cannot use the SuperLink connection in {file}: {error}") from error
    return httpx.Client(base_url=url, verify=trust, trust_env=False, timeout=_TIMEOUT_S)


@contextmanager
def _open_control_api(home: Path) -> "Iterator[ControlClient]":
    # Imported late: Flower is slow to import, and most hub commands never call it.
    from tier_global.flower.patches.control_client import ControlClient, ControlError

    with _connect(home) as http:
        try:
            yield ControlClient(http)
        except ControlError as error:
            raise FlowerError(str(error)) from error
