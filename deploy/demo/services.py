"""The daemons of a local run: what each is started with, and how one knows that it is ready."""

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
from deploy.demo.hosts import LOOPBACK_ADDRESS, THIS_MACHINE, Host, Hosts
from deploy.demo.layout import RunLayout, write_secret
from deploy.demo.ports import free_ports
from deploy.demo.supervisor import DemoError, Supervisor
from tier_global.node.config import NodeConfig

BIN = Path(sys.executable).parent
EVM_BIN = Path(__file__).parents[2] / "contracts" / "evm" / "node_modules" / ".bin"
READY_TIMEOUT_S = 600.0
"""Only for what hangs: a daemon that dies is noticed at once, and on a busy machine a start takes minutes."""
RPC_TIMEOUT_S = 60.0
SECONDS_PER_BLOCK = 1
AUDIT_EPOCH_ROWS = 16
GAS_ALLOWANCE_WEI = 1_000 * 10**18


@dataclass(frozen=True)
class HubAddresses:
    """Where the chain and the hub's services are."""

    host: Host
    chain_port: int
    api_port: int
    superlink_port: int
    """On the hub's loopback interface only: whoever reaches it starts programs."""
    proxy_port: int

    @classmethod
    def free(cls, host: Host = THIS_MACHINE) -> "HubAddresses":
        """On ports that nothing listens at now."""
        return cls(host, *free_ports(4))

    @property
    def rpc_url(self) -> str:
        return f"http://{self.host.address}:{self.chain_port}"

    @property
    def hub_url(self) -> str:
        return f"http://{self.host.address}:{self.api_port}"

    @property
    def proxy(self) -> str:
        """Where nodes reach the SuperLink."""
        return f"{self.host.address}:{self.proxy_port}"


def start_chain(supervisor: Supervisor, layout: RunLayout, hub: HubAddresses) -> None:
    """Anvil with a block a second, its state saved every second."""
    # An Anvil that was killed leaves them.
    shutil.rmtree(layout.chain_history, ignore_errors=True)
    supervisor.start(
        "chain",
        [
            EVM_BIN / "anvil",
            *("--host", hub.host.address, "--port", str(hub.chain_port)),
            *("--block-time", str(SECONDS_PER_BLOCK)),
            *("--state", layout.chain_state, "--state-interval", "1"),
            *("--cache-path", layout.chain_history),
            *("--accounts", "1"),
        ],
        host=hub.host,
        ready=lambda: _is_chain_up(hub.rpc_url),
        timeout_s=READY_TIMEOUT_S,
    )


def start_hub(supervisor: Supervisor, layout: RunLayout, hub: HubAddresses, session: Client) -> None:
    """The parts one by one, so that each has its log, and the death of one ends the run."""
    journal = {"COLLEGIUM_COORDINATOR_JOURNAL": str(layout.coordinator_journal)}
    for part in ("api", "worker", "superlink", "proxy"):
        # nginx writes over its environment, by which a killed launcher's other processes are found and ended.
        bound = ("setpriv", "--pdeathsig", "TERM") if part == "proxy" else ()
        supervisor.launch(
            part,
            [*bound, BIN / "collegium", "hub", "start", "--only", part],
            environment=hub_environment(layout) | journal,
            host=hub.host,
        )
    supervisor.wait_for(
        lambda: (
            hub.host.accepts_connections(hub.proxy_port)
            and hub.host.accepts_connections(hub.superlink_port, LOOPBACK_ADDRESS)
            and _is_ready(session)
        ),
        "the hub to be ready",
        READY_TIMEOUT_S,
    )


def wait_for_flower_keys(supervisor: Supervisor, layout: RunLayout, networks: int) -> None:
    """Until the worker has registered them: a node that comes earlier is refused, and waits long."""
    registered = layout.hub / "superlink" / "nodes"
    supervisor.wait_for(
        lambda: len(list(registered.glob("[!.]*"))) == networks, "the nodes' Flower keys", READY_TIMEOUT_S
    )


def start_nodes(
    supervisor: Supervisor, layout: RunLayout, network_names: Sequence[str], hosts: Hosts
) -> None:
    """For each network its signer, its SuperNode and, where it is deployed, its server."""
    settings = {name: NodeConfig.load(layout.node_settings(name)) for name in network_names}
    for name, config in settings.items():
        command: list[str | Path] = [BIN / "collegium", "node", "start", "--config", config.file]
        supervisor.launch(f"node-{name}", command, host=hosts.network(name))
    supervisor.wait_for(
        # The API of a SuperNode is for its own host alone.
        lambda: all(
            layout.signer_socket(name).is_socket()
            and hosts.network(name).accepts_connections(config.supernode_port, LOOPBACK_ADDRESS)
            for name, config in settings.items()
        ),
        "the nodes to be ready",
        READY_TIMEOUT_S,
    )


def common_environment() -> dict[str, str]:
    """What every process of a local run inherits: nothing phones home, nothing asks a model hub."""
    return dict(os.environ) | {
        "PATH": f"{BIN}{os.pathsep}{os.environ.get('PATH', '')}",
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "FLWR_SUPEREXEC_TASK_POLL_INTERVAL": "0.2",
        "HF_HUB_OFFLINE": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
        "TRANSFORMERS_OFFLINE": "1",
        "TOKENIZERS_PARALLELISM": "false",
    }


def hub_init_options(hub: HubAddresses) -> list[str]:
    """What ``collegium hub init`` is told of a local run."""
    settings = {
        # The API is reached past the proxy too, over plain http.
        "mode": "development",
        "host": hub.host.address,
        "port": hub.api_port,
        "proxy_host": hub.host.address,
        "proxy_port": hub.proxy_port,
        "superlink_port": hub.superlink_port,
        # A run is short: its audit log is anchored on chain while it lasts.
        "audit_epoch_minutes": 1,
        "audit_epoch_rows": AUDIT_EPOCH_ROWS,
    }
    others = (f"--set={name}={value}" for name, value in settings.items())
    return ["--public-url", hub.hub_url, "--rpc-url", hub.rpc_url, *others]


def hub_environment(layout: RunLayout) -> dict[str, str]:
    """By what the hub's processes and commands find their settings."""
    return {"COLLEGIUM_CONFIG": str(layout.hub_settings)}


def create_account(key_file: Path) -> str:
    """Write a new key; its address."""
    account = Account.create()
    key_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_secret(key_file, "0x" + bytes(account.key).hex())
    return str(account.address)


def fund_gas(rpc_url: str, address: str) -> None:
    """Give an account of the local chain some of its currency (a method of Anvil's)."""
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
    except DemoError:
        return False
    return True


def _rpc(rpc_url: str, method: str, parameters: list[str]) -> object:
    try:
        return Rpc(rpc_url, timeout_s=RPC_TIMEOUT_S).request(method, *parameters)
    except ChainError as error:
        raise DemoError(str(error)) from error
