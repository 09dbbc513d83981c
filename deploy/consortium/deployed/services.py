"""The run's long-running services (chain, hub and nodes): their commands and readiness checks."""

import json
import os
import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from collegium.chain.client import Rpc
from collegium.chain.errors import ChainError
from collegium.chain.safe_web3 import Account
from collegium.client.api import Client
from collegium.client.errors import HubError
from collegium.system.files import write_private
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, THIS_MACHINE, Host, Hosts
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.supervisor import ConsortiumError, Supervisor
from deploy.consortium.layout import ANVIL, RunLayout, write_json
from tier_global.node.config import NodeConfig

BIN = Path(sys.executable).parent

READY_TIMEOUT_S = 600.0
"""Generous, because a start can take minutes on a busy machine. A daemon that exits is noticed at once."""
RPC_TIMEOUT_S = 60.0
SECONDS_PER_BLOCK = 1
CHAIN_SAVE_INTERVAL_S = 60
"""Interval at which Anvil saves its state. Each save rewrites all blocks, so it is expensive."""
AUDIT_EPOCH_ROWS = 16
GAS_ALLOWANCE_WEI = 1_000 * 10**18


@dataclass(frozen=True)
class HubAddresses:
    """The host and ports of the chain and the hub's services."""

    host: Host
    chain_port: int
    api_port: int
    superlink_port: int
    """Bound to loopback only, because the SuperLink's control API can start programs."""
    proxy_port: int
    has_proxy: bool
    """Whether nginx runs. Without it, the nodes must be on the hub's host to reach the SuperLink."""

    @classmethod
    def allocate(cls, host: Host = THIS_MACHINE, *, proxy: bool = False) -> "HubAddresses":
        """Reserve ports for the run's chain, API, Flower SuperLink and proxy."""
        chain_port, api_port, superlink_port, proxy_port = (reserve_port() for _ in range(4))
        return cls(host, chain_port, api_port, superlink_port, proxy_port, has_proxy=proxy)

    @classmethod
    def load(cls, file: Path) -> "HubAddresses":
        """Read an earlier run's ports from a JSON file, to reopen it on this machine without a proxy."""
        return cls(THIS_MACHINE, **json.loads(file.read_bytes()), has_proxy=False)

    def save(self, file: Path) -> None:
        """Write the ports of the run's chain and hub to a JSON file, so that the run can be reopened."""
        write_json(file, {name: port for name, port in vars(self).items() if name.endswith("_port")})

    @property
    def rpc_url(self) -> str:
        """The chain's JSON-RPC endpoint."""
        return f"http://{self.host.address}:{self.chain_port}"

    @property
    def hub_url(self) -> str:
        """The URL of the REST API and the dashboard."""
        return f"http://{self.host.address}:{self.api_port}"

    @property
    def superlink_url(self) -> str:
        """The SuperLink's URL for the nodes: that of the proxy, if there is one."""
        if not self.has_proxy:
            return f"https://{LOOPBACK_ADDRESS}:{self.superlink_port}"
        return f"https://{self.host.address}:{self.proxy_port}"


def start_chain(supervisor: Supervisor, layout: RunLayout, hub: HubAddresses) -> None:
    """Start Anvil, the local Ethereum chain, and wait until it responds.

    It mines one block per second, loads its saved state if there is one, and saves it every minute and when
    it stops. Its disk cache from an earlier start is deleted.

    Args:
        supervisor: Runs the process.
        layout: The run's paths.
        hub: Where to listen.

    Raises:
        ConsortiumError: A daemon exited, or the chain was not ready in time.
    """
    # A killed Anvil leaves its cache behind.
    shutil.rmtree(layout.chain_history, ignore_errors=True)
    supervisor.start(
        "chain",
        [
            ANVIL,
            *("--host", hub.host.address, "--port", str(hub.chain_port)),
            *("--block-time", str(SECONDS_PER_BLOCK)),
            *("--state", layout.chain_state, "--state-interval", str(CHAIN_SAVE_INTERVAL_S)),
            *("--cache-path", layout.chain_history),
            *("--accounts", "1"),
        ],
        host=hub.host,
        ready=lambda: _is_chain_up(hub.rpc_url),
        timeout_s=READY_TIMEOUT_S,
    )


def start_hub(supervisor: Supervisor, layout: RunLayout, hub: HubAddresses, session: Client) -> None:
    """Start the hub's API, worker, Flower SuperLink and optional proxy, and wait until they are ready.

    Each is a separate daemon, so that it has its own log and its exit ends the run.

    Args:
        supervisor: Runs the processes.
        layout: The run's paths.
        hub: Where the components listen, and whether to start the proxy.
        session: A client for polling the API's readiness.

    Raises:
        ConsortiumError: A daemon exited, or the hub was not ready in time.
    """
    journal = {"COLLEGIUM_COORDINATOR_JOURNAL": str(layout.coordinator_journal)}
    for component in ("api", "worker", "superlink", *(("proxy",) if hub.has_proxy else ())):
        # nginx overwrites its environment, so the process tree's watchdog cannot find it if the run is
        # killed.
        prefix = ("setpriv", "--pdeathsig", "TERM") if component == "proxy" else ()
        supervisor.launch(
            component,
            [*prefix, BIN / "collegium", "hub", "start", "--only", component],
            environment=hub_environment(layout) | journal,
            host=hub.host,
        )
    supervisor.wait_for(
        lambda: (
            (not hub.has_proxy or hub.host.accepts_connections(hub.proxy_port))
            and hub.host.accepts_connections(hub.superlink_port, LOOPBACK_ADDRESS)
            and _is_ready(session)
        ),
        "the hub to be ready",
        READY_TIMEOUT_S,
    )


def wait_for_flower_keys(supervisor: Supervisor, layout: RunLayout, networks: int) -> None:
    """Wait until the hub has registered the public keys with which the nodes connect to its Flower server.

    A node that connects earlier is rejected, and backs off for a long time.

    Args:
        supervisor: Watches the daemons while waiting.
        layout: The run's paths.
        networks: The number of keys to expect.

    Raises:
        ConsortiumError: A daemon exited, or the keys were not registered in time.
    """
    registered = layout.hub / "superlink" / "nodes"
    supervisor.wait_for(
        lambda: len(list(registered.glob("[!.]*"))) == networks, "the nodes' Flower keys", READY_TIMEOUT_S
    )


def start_nodes(
    supervisor: Supervisor, layout: RunLayout, network_names: Sequence[str], hosts: Hosts
) -> None:
    """Run ``collegium node start`` for each network, and wait until its signer and Flower client listen.

    Args:
        supervisor: Runs the processes.
        layout: The run's paths.
        network_names: The networks to start.
        hosts: Where they run.

    Raises:
        ConsortiumError: A daemon exited, or a node was not ready in time.
    """
    settings = {name: NodeConfig.load(layout.node_settings(name)) for name in network_names}
    for name, config in settings.items():
        command: list[str | Path] = [BIN / "collegium", "node", "start", "--config", config.file]
        supervisor.launch(f"node-{name}", command, host=hosts.network(name))
    supervisor.wait_for(
        # A SuperNode's API listens only on loopback.
        lambda: all(
            layout.signer_socket(name).is_socket()
            and hosts.network(name).accepts_connections(config.supernode_port, LOOPBACK_ADDRESS)
            for name, config in settings.items()
        ),
        "the nodes to be ready",
        READY_TIMEOUT_S,
    )


def common_environment() -> dict[str, str]:
    """Return the environment for the run's subprocesses, with telemetry off and Hugging Face offline.

    It also puts this Python environment's programs first on ``PATH``.
    """
    return dict(os.environ) | {
        "PATH": f"{BIN}{os.pathsep}{os.environ.get('PATH', '')}",
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "HF_HUB_OFFLINE": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
        "TRANSFORMERS_OFFLINE": "1",
        # Dozens of processes share the cores, so idle threads must not spin.
        "OMP_WAIT_POLICY": "passive",
        "OPENBLAS_NUM_THREADS": "1",
        "TOKENIZERS_PARALLELISM": "false",
    }


def hub_init_options(hub: HubAddresses) -> list[str]:
    """Return the options of ``collegium hub init`` for a run."""
    settings = {
        # Production mode would not allow direct access to the API over plain HTTP.
        "mode": "development",
        "host": hub.host.address,
        "port": hub.api_port,
        "proxy_host": hub.host.address,
        "proxy_port": hub.proxy_port,
        "superlink_port": hub.superlink_port,
        # Short epochs, so that the audit log is anchored on chain before the run ends.
        "audit_epoch_minutes": 1,
        "audit_epoch_rows": AUDIT_EPOCH_ROWS,
    }
    others = (f"--set={name}={value}" for name, value in settings.items())
    return ["--public-url", hub.hub_url, "--rpc-url", hub.rpc_url, *others]


def hub_environment(layout: RunLayout) -> dict[str, str]:
    """Return the environment variable that points the hub's processes and commands to its settings."""
    return {"COLLEGIUM_CONFIG": str(layout.hub_settings)}


def create_account(key_file: Path) -> str:
    """Create an account, write its private key to ``key_file``, and return its address."""
    account = Account.create()
    key_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_private(key_file, "0x" + bytes(account.key).hex())
    return str(account.address)


def fund_gas(rpc_url: str, address: str) -> None:
    """Give an account native currency to pay for gas, using Anvil's ``anvil_setBalance``."""
    _rpc(rpc_url, "anvil_setBalance", [address, hex(GAS_ALLOWANCE_WEI)])


def _is_ready(session: Client) -> bool:
    try:
        session.send("GET", "/readyz")
    except HubError:
        return False
    return True


def _is_chain_up(rpc_url: str) -> bool:
    try:
        _rpc(rpc_url, "eth_chainId", [])
    except ConsortiumError:
        return False
    return True


def _rpc(rpc_url: str, method: str, parameters: list[str]) -> object:
    try:
        return Rpc(rpc_url, timeout_s=RPC_TIMEOUT_S).request(method, *parameters)
    except ChainError as error:
        raise ConsortiumError(str(error)) from error
