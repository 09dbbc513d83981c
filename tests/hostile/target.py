"""The target of the attacks: a running demo, with clients for its members and attackers."""

import json
import sqlite3
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import psutil

from contracts.protocol.deployment import Deployment
from deploy.consortium.deployed.services import HubAddresses
from deploy.consortium.layout import RunLayout
from tests.support.api_operations import Operation, operations
from tests.support.paths import REPOSITORY
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.hub_link import sign_in

TIMEOUT_S = 60.0
_DESCRIPTION = REPOSITORY / "docs/openapi.json"


@dataclass(frozen=True)
class ResourceUsage:
    """The hub's memory, database rows and gas spent."""

    memory_mb: float
    rows: int
    gas: int

    def __sub__(self, before: "ResourceUsage") -> "ResourceUsage":
        return ResourceUsage(
            self.memory_mb - before.memory_mb, self.rows - before.rows, self.gas - before.gas
        )


@dataclass(frozen=True)
class Target:
    """A demo that runs in the background."""

    layout: RunLayout
    hub_url: str
    output: str = ""
    """The output of `collegium demo` up to the time when the hub was ready."""

    @property
    def hostile(self) -> str:
        """The attacking network."""
        return max(each.name for each in self.layout.network("").iterdir())

    @property
    def victim(self) -> str:
        """The network that it attacks."""
        return min(each.name for each in self.layout.network("").iterdir())

    def client(self, token: str | None = None, address: str = "127.0.0.1") -> httpx.Client:
        """Return a client that connects from the given loopback address."""
        return httpx.Client(
            base_url=self.hub_url,
            timeout=TIMEOUT_S,
            headers={} if token is None else {"Authorization": f"Bearer {token}"},
            transport=httpx.HTTPTransport(local_address=address),
        )

    def admin(self) -> httpx.Client:
        """The consortium's admin."""
        return self.client((self.layout.tokens / "admin").read_text().strip())

    def operator(self, network: str, address: str = "127.0.0.1") -> httpx.Client:
        """A network's own operator, signed in with the node's key."""
        config, deployment = self.node(network), Deployment.parse(self.layout.deployment.read_bytes())
        return self.client(sign_in(self.hub_url, config.address, deployment, self.key(network)), address)

    def node(self, network: str) -> NodeConfig:
        """A network's node."""
        return NodeConfig.load(self.layout.node_settings(network))

    def key(self, network: str) -> SigningKey:
        """The key that a network's node signs with."""
        return SigningKey((self.layout.network(network) / "node.key").read_text().strip())

    def operations(self) -> list[Operation]:
        """Return every API operation, with path parameters that point at the victim."""
        path_parameters = {"node": self.node(self.victim).address, "digest": "0x" + "00" * 32}
        return operations(json.loads(_DESCRIPTION.read_bytes()), path_parameters)

    def resource_usage(self) -> ResourceUsage:
        """Measure the hub's memory, database rows and relayed gas."""
        with sqlite3.connect(f"file:{self.layout.database}?mode=ro", uri=True, timeout=TIMEOUT_S) as database:
            tables = [
                name for (name,) in database.execute("select name from sqlite_master where type='table'")
            ]
            rows = sum(database.execute(f'select count(*) from "{name}"').fetchone()[0] for name in tables)
        memory_bytes = sum(process.memory_info().rss for process in self._hub_processes())
        return ResourceUsage(memory_bytes / 1e6, rows, self._gas())

    def _gas(self) -> int:
        with self.admin() as admin:
            page: dict[str, Any] = {"next_cursor": ""}
            gas = 0
            while (cursor := page["next_cursor"]) is not None:
                query = {"limit": 200} | ({"cursor": cursor} if cursor else {})
                page = admin.get("/v1/intents", params=query).raise_for_status().json()
                gas += sum(intent["gas_used"] or 0 for intent in page["items"])
            return gas

    def _hub_processes(self) -> list[psutil.Process]:
        found = []
        for process in psutil.process_iter():
            try:
                if (
                    process.environ().get("COLLEGIUM_CONFIG") == str(self.layout.hub_settings)
                    and process.cmdline()[-1] == "api"
                ):
                    found.append(process)
            except (psutil.Error, IndexError):
                continue
        return found


@contextmanager
def running_demo(folder: Path, *options: str) -> Iterator["subprocess.Popen[bytes]"]:
    """Run the demo's tiny profile in ``folder / "run"``, with stderr merged into stdout."""
    command = [str(Path(sys.executable).with_name("collegium")), "demo", "--profile", "tiny", *options]
    command += ["--out", str(folder / "run"), "--model-cache", str(folder / "models")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        try:
            yield process
        finally:
            process.terminate()


def read_until(output: Iterable[bytes], marker: str) -> str:
    """Return the output up to and including the first line that contains ``marker``."""
    text = ""
    for line in output:
        text += line.decode()
        if marker in line.decode():
            return text
    raise AssertionError(f"the demo ended: {text}")


def wait_for_hub(layout: RunLayout, output: Iterable[bytes]) -> Target:
    """Wait until all networks are admitted and the demo has printed how to sign in."""
    text = read_until(output, "tokens/auditor")
    return Target(layout, HubAddresses.load(layout.ports).hub_url, text)
