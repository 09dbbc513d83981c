"""The environment of a containerised hub: a chain, a database, a council and an external admin."""

import json
import re
import shutil
import ssl
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from deploy.demo import random_llama
from tests.chain.anvil import Anvil
from tests.deploy.consortium import MEMBERS, until
from tests.deploy.containers.podman import Shell
from tests.deploy.pages import Page
from tests.support.local_world import draft
from tier_local.learning.models.model_cache import resolve_source

PAGE = Page("containers.md", "Build the images", "Compose")
COLLEGIUM = Path(sys.executable).with_name("collegium")
_ADDRESS = r"0x[0-9a-fA-F]{40}"
_ROUND_TIMEOUT_S = 900.0


@dataclass(frozen=True)
class Site:
    """A test machine. ``shell`` runs in the repository with the guide's variables; ``home`` is its ``~``."""

    shell: Shell
    home: Path
    address: str
    chain: Anvil

    @classmethod
    def with_council(cls, shell: Shell, home: Path, address: str, chain: Anvil) -> "Site":
        """Create a site and the council members' keys."""
        output = {name: shell.run(f"{COLLEGIUM} council key --out ~/{name}.key") for name in MEMBERS}
        members = {name: re.findall(_ADDRESS, text)[0] for name, text in output.items()}
        return cls(shell.at(shell.folder, **members), home, address, chain)

    def found(self, shell: Shell, init: str, folder: Path) -> "Hub":
        """Run the guide's ``init``, fund the relayer, rerun it, and return the hub in ``folder``."""
        code, output = shell.attempt(init)
        unpaid = re.search(rf"pay ({_ADDRESS}) at least", output)
        assert code != 0, output
        assert unpaid, output
        self.chain.give_gas(unpaid[1])
        shell.run(init)
        with (folder / "hub.toml").open("a") as settings:
            settings.write("confirmations = 1\n")
        return Hub(self, folder)


@dataclass(frozen=True)
class Hub:
    """A hub as seen from outside."""

    site: Site
    folder: Path

    def request(self, method: str, path: str, *, at: str | None = None, **options: Any) -> httpx.Response:
        """Send an admin's request through the proxy, or to the address ``at``."""
        trust = ssl.create_default_context(cafile=self.folder / "tls" / "ca.pem")
        token = (self.folder / "tokens" / "admin").read_text().strip()
        with httpx.Client(verify=trust, trust_env=False, timeout=60) as client:
            url = (at or self.site.shell.variables["HUB_URL"]) + path
            return client.request(method, url, headers={"Authorization": f"Bearer {token}"}, **options)

    def wait_until_ready(self) -> None:
        """Wait until the worker has indexed the chain and has no warnings, so the SuperLink is up too."""

        def is_ready() -> bool:
            try:
                response = self.request("GET", "/readyz")
            except httpx.TransportError:
                return False
            return response.is_success and not response.json()["warnings"]

        until(is_ready, "the hub")

    def cli_json(self, command: str, typed: str = "") -> Any:
        """Run a remote command with the admin's token and return the ``data`` of its JSON output."""
        # Root refuses to read files in a folder of the containers' user, so the admin has copies.
        token, deployment, ca = (
            shutil.copy(self.folder / name, self.site.home)
            for name in ("tokens/admin", "deployment.json", "tls/ca.pem")
        )
        output = self.site.shell.at(self.site.home).run(
            f"{COLLEGIUM} {command} --json",
            typed=typed,
            COLLEGIUM_URL=self.site.shell.variables["HUB_URL"],
            COLLEGIUM_TOKEN_FILE=str(token),
            COLLEGIUM_DEPLOYMENT_FILE=str(deployment),
            COLLEGIUM_CA_FILE=str(ca),
        )
        return json.loads(output[output.rindex('{"ok"') :])["data"]

    def execute_action(self, action: str) -> None:
        """Sign a governance action as two members, and wait until it is executed."""
        for member in MEMBERS[:2]:
            self.cli_json(f"council sign {action} --key-file {member}.key", typed="yes\n")
        until(
            lambda: self.request("GET", f"/v1/governance-actions/{action}").json()["status"] == "executed",
            "the governance action",
        )

    def create_task(self) -> Path:
        """Create a task of one round for two networks, and return the folder of its base model."""
        random_llama.write(model := self.site.home / "random-llama")
        resolve_source(str(model), self.site.home / "models")
        (self.site.home / "draft.json").write_text(json.dumps(draft(purpose="Tests the containers.")))
        # It must not wait for a member that an earlier test has admitted.
        options = "--model-cache models --out task --term rounds=1 --term min_seats=2 --term enrolment_s=0"
        self.execute_action(self.cli_json(f"submit draft.json {options}")["action"])
        return model

    def wait_for_final_round(self) -> str:
        """Wait for the task's round, check that both networks took part, and return its result's digest."""

        def read() -> Any:
            return self.request("GET", "/v1/tasks/1/rounds/1").json()

        until(lambda: read().get("phase") in ("final", "rejected", "aborted"), "the round", _ROUND_TIMEOUT_S)
        closed = read()
        assert (closed["phase"], len(closed["proposals"]), closed["faults"]) == ("final", 2, [])
        return str(closed["aggregate_digest"])


def settle_bridges(shell: Shell) -> None:
    """Pin the MAC addresses of podman's bridges.

    Debian 12's podman lets them change when a container starts or stops. Peers notice within seconds, unless
    they talk constantly to a port that this same machine publishes, as the nodes do here.
    """
    shell.run("""
        ip -brief link show type bridge | while read -r name _ address _; do
          ip link set "$name" address "$address"
        done
        for pid in $(podman ps --format {{.Pid}}); do
          nsenter --net --target "$pid" ip neighbour flush all
        done
    """)


def find_secret_readers(
    shell: Shell, containers: list[str], secrets: dict[str, bytes]
) -> dict[str, set[str]]:
    """Return, for each secret, the containers whose mounts contain it."""
    mounts = "/hub /node /hospital /secrets /tmp"
    found: dict[str, set[str]] = {name: set() for name in secrets}
    for container in containers:
        everything = shell.run(
            f"podman exec {container} sh -c 'find -L {mounts} -type f -size -99k -exec cat {{}} + "
            "2> /dev/null | tr -cd !-~'"
        )
        for name, secret in secrets.items():
            if re.sub(rb"[^!-~]", b"", secret).decode() in everything:
                found[name].add(container)
    return found


def assert_sandboxed(shell: Shell, container: str) -> None:
    """Assert that a container is non-root, has and can gain no capabilities, and has a read-only root."""
    status = shell.run(f"podman exec {container} cat /proc/1/status")
    facts = dict(re.findall(r"^(\w+):\s+(\S+)", status, re.MULTILINE))
    assert facts["Uid"] != "0", container
    assert (int(facts["CapBnd"], 16), facts["NoNewPrivs"], facts["Seccomp"]) == (0, "1", "2"), container
    assert re.search(r"^\S+ / \S+ ro,", shell.run(f"podman exec {container} cat /proc/mounts"), re.MULTILINE)
