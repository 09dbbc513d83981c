"""The addresses, settings and environment of the run's services."""

import json
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from collegium.common.system.files import write_private
from contracts.protocol.signatures import derive_address, new_private_key
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, THIS_MACHINE, Host
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.layout import RunLayout, write_json

BIN = Path(sys.executable).parent

READY_TIMEOUT_S = 600.0
"""Generous, because a start can take minutes on a busy machine. A daemon that exits is noticed at once."""
AUDIT_EPOCH_ROWS = 16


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
    key_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_private(key_file, key := new_private_key())
    return derive_address(key)
