"""The Flower ServerApp. One run coordinates the round given by ``task`` and ``round`` in its config."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from flwr.app import Context
from flwr.serverapp import Grid, ServerApp

from collegium.common.system.clock import Clock
from collegium.common.system.files import locked_folder
from contracts.protocol.deployment import Deployment
from tier_global.coordinator.coordinator import Coordinator
from tier_global.coordinator.journal import Journal
from tier_global.coordinator.roster import NodeIdCache
from tier_global.errors import SetupError
from tier_global.flower.patches.reply_fetcher import ReplyFetcher
from tier_global.flower.superlink.flower_mailbox import FlowerMailbox
from tier_global.logs import configure_logging
from tier_global.rounds.hub_client import HttpHub

URL_VARIABLE = "COLLEGIUM_URL"
TOKEN_VARIABLE = "COLLEGIUM_COORDINATOR_TOKEN_FILE"
DEPLOYMENT_VARIABLE = "COLLEGIUM_DEPLOYMENT_FILE"
JOURNAL_VARIABLE = "COLLEGIUM_COORDINATOR_JOURNAL"
REGISTERED_VARIABLE = "COLLEGIUM_REGISTERED_NODES_ONLY"
"""Set to 1 if the SuperLink authenticates nodes: a Flower key then counts only for its own node."""

app = ServerApp()


@app.main()
def coordinate(grid: Grid, context: Context) -> None:
    """Drive the round named by ``task`` and ``round`` in Flower's run configuration until it closes.

    Requests the nodes' work through ``grid`` and relays their replies to the hub. Environment variables give
    the hub's URL, the API token file and the file of contract addresses.

    Raises:
        SetupError: The run configuration or one of those variables is missing or invalid.
    """
    configure_logging()
    journal = os.environ.get(JOURNAL_VARIABLE)
    task, round_number = _number(context, "task"), _number(context, "round")
    hub = HttpHub(_variable(URL_VARIABLE), _file(TOKEN_VARIABLE).decode().strip())
    with _scratch_folder(task) as folder, hub.watch_task(task) as events:
        Coordinator(
            task,
            round_number,
            hub=hub,
            wait_for_event=events.wait,
            mailbox=FlowerMailbox(grid, ReplyFetcher.from_grid(grid), Clock()),
            domain=Deployment.parse(_file(DEPLOYMENT_VARIABLE)).rounds_domain,
            clock=Clock(),
            journal=Journal(Path(journal) if journal else None),
            node_id_cache=NodeIdCache(flower_home() / "collegium-connections.json"),
            folder=folder,
            registered_only=_flag(REGISTERED_VARIABLE),
        ).run()


@contextmanager
def _scratch_folder(task: int) -> Iterator[Path]:
    """Yield a new locked folder, and delete unlocked ones, which killed coordinators left behind."""
    folders = flower_home() / "collegium-files"
    folders.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ExitStack() as held:
        with locked_folder(folders):
            for other in folders.iterdir():
                with suppress(OSError), locked_folder(other, blocking=False):
                    shutil.rmtree(other)
            folder = Path(tempfile.mkdtemp(prefix=f"{task}-", dir=folders))
            held.enter_context(locked_folder(folder))
        held.callback(shutil.rmtree, folder, ignore_errors=True)
        yield folder


def flower_home() -> Path:
    """Return this process's Flower home folder (``FLWR_HOME``, or ``~/.flwr``)."""
    return Path(os.environ.get("FLWR_HOME") or Path.home() / ".flwr")


def _number(context: Context, key: str) -> int:
    value = context.run_config.get(key)
    if not isinstance(value, int) or isinstance(value, bool) or value < 1:
        raise SetupError(f"the run configuration has no valid {key}; use flwr run … --run-config '{key}=1'")
    return value


def _variable(name: str) -> str:
    value = os.environ.get(name)
    if not value:
        raise SetupError(f"{name} is not set in the SuperLink's environment")
    return value


def _flag(name: str) -> bool:
    value = os.environ.get(name, "0")
    if value not in ("0", "1"):
        raise SetupError(f"{name} must be 0 or 1")
    return value == "1"


def _file(name: str) -> bytes:
    path = Path(_variable(name))
    try:
        return path.read_bytes()
    except OSError as error:
        raise SetupError(f"{name} names {path}, which cannot be read: {error.strerror}") from error
