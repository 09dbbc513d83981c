"""A consortium set up by following ``docs/how-to/deploy-hub.md``: a chain, a council and a running hub.

The tests of other guides continue from here, on additional machines.
"""

import json
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from tests.chain.anvil import Anvil, start_anvil
from tests.deploy.machines import Machine, machines, run_together
from tests.deploy.pages import Page
from tests.support.certificates import self_signed
from tests.support.network_hosts import NetworkHosts

MEMBERS = ("ADA", "BEN", "EVA")
NETWORK_PAGE = Page("deploy-network.md")
CERTIFICATE = "certificate.pem"
"""The self-signed certificate of the chain's RPC endpoint."""
_POLL_INTERVAL_S = 1.0
_ADDRESS = r"0x[0-9a-fA-F]{40}"
_NEW_CLUSTER = """
rm -rf /etc/postgresql/* /var/lib/postgresql/*
pg_createcluster "$(ls /usr/lib/postgresql | tail -1)" main -- --no-sync
systemctl daemon-reload
"""
"""Leaves PostgreSQL as its Debian package would on an empty machine."""
_PROVIDER = """
daemon off; master_process off; pid {folder}/nginx.pid; events {{}}
http {{
    access_log off;
    server {{
        listen 443 ssl; ssl_certificate {certificate}; ssl_certificate_key {key};
        client_body_buffer_size 1m;
        location / {{ proxy_pass http://127.0.0.1:8545; proxy_buffering off; }}
    }}
}}
"""


def until(condition: Callable[[], object], what: str, timeout_s: float = 300.0) -> None:
    """Wait for a condition. Polls slowly, because each poll may start a command or a container."""
    give_up_s = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < give_up_s, f"waited {timeout_s:.0f} s for {what}"
        time.sleep(_POLL_INTERVAL_S)


@dataclass
class Consortium:
    """A deployed consortium. The members share the machine ``council``, each with a home folder."""

    page: Page
    hosts: NetworkHosts
    machines: dict[str, Machine]
    chain: Anvil

    @property
    def hub(self) -> Machine:
        """The hub's machine."""
        return self.machines["hub"]

    def cli_json(self, command: str) -> Any:
        """Run a command on the hub's machine and return the ``data`` of its JSON output."""
        return json.loads(self.hub.run(f"collegium {command} --json").splitlines()[-1])["data"]

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        """Send an admin's request from another machine, through the proxy."""
        trust = ssl.create_default_context(cafile=self.hub.file("/etc/collegium/tls/ca.pem"))
        token = self.hub.file("/var/lib/collegium/tokens/admin").read_text().strip()
        with (
            self.hosts["council"].entered(),
            httpx.Client(verify=trust, trust_env=False, timeout=60) as client,
        ):
            return client.request(
                method,
                f"https://{self.hub.host.address}{path}",
                headers={"Authorization": f"Bearer {token}"},
                extensions={"sni_hostname": "hub.example.org"},
                **options,
            )

    def wait_until_ready(self) -> None:
        """Wait until all four components run and the worker reports no warnings."""

        def is_ready() -> bool:
            try:
                response = self.request("GET", "/readyz")
            except httpx.TransportError:
                return False
            return response.is_success and not response.json()["warnings"] and self._listens(8000)

        try:
            until(is_ready, "the hub")
        except AssertionError as error:
            raise AssertionError(self.hub.attempt("journalctl -n 80; collegium hub doctor")[1]) from error

    def send_profile(self, role: str, machine: Machine, home: str) -> None:
        """Create a profile, and copy it into its user's home folder."""
        self.hub.run(self.page["profile"].replace("auditor", role), HOME=home)
        self.hub.copy(f"{home}/for-ada", machine, f"{home}/consortium")

    def sign(self, *digests: str) -> None:
        """Sign governance actions as two members."""
        for member in MEMBERS[:2]:
            variables = {"HOME": f"/root/{member}", "DIGESTS": " ".join(digests)}
            self.machines["council"].follow(
                NETWORK_PAGE["member approves"], typed="yes\n" * len(digests), **variables
            )

    def pay(self, address: str) -> None:
        """Give an account gas."""
        with self.hosts["chain"].entered():
            self.chain.give_gas(address)

    def _listens(self, port: int) -> bool:
        return self.hub.attempt(f"exec 3<>/dev/tcp/127.0.0.1/{port}")[0] == 0


@contextmanager
def consortium(
    folder: Path,
    *more_machines: str,
    meanwhile: Sequence[Callable[[Consortium], None]] = (),
    **settings: object,
) -> Iterator[Consortium]:
    """Follow the guide, and run ``meanwhile`` beside it. ``settings`` are added to `hub init`."""
    names, page = ["hub", "council", *more_machines], Page("deploy-hub.md")
    with (
        NetworkHosts.create("chain", *names) as hosts,
        machines(folder, hosts, names, ["chain"]) as created,
        _chain(folder, hosts) as chain,
    ):
        deployed = Consortium(page, hosts, created, chain)
        for machine in created.values():
            machine.variables["RPC_URL"] = "https://chain.example.org"
        shutil.copy(folder / CERTIFICATE, deployed.hub.file("/usr/local/share/ca-certificates/chain.crt"))
        deployed.hub.run("update-ca-certificates")
        run_together(partial(_set_up_hub, deployed, settings), *(partial(job, deployed) for job in meanwhile))
        yield deployed


@contextmanager
def _chain(folder: Path, hosts: NetworkHosts) -> Iterator[Anvil]:
    """Run Anvil behind TLS, like an RPC provider."""
    certificate, key = self_signed(folder, "chain.example.org")
    (folder / "nginx.conf").write_text(_PROVIDER.format(folder=folder, certificate=certificate, key=key))
    with hosts["chain"].entered():
        process, anvil = start_anvil(folder / "anvil.log", "--block-time", "1", port=8545)
        proxy = subprocess.Popen(["/usr/sbin/nginx", "-e", "stderr", "-c", folder / "nginx.conf"])
    try:
        yield anvil
    finally:
        for each in (proxy, process):
            each.terminate()
            each.wait()


def _set_up_hub(deployed: Consortium, settings: dict[str, object]) -> None:
    page, hub, council = deployed.page, deployed.hub, deployed.machines["council"]
    # The step counts for each member, but their shared machine needs it only once.
    (install,) = {page["member installs"] for _ in MEMBERS}
    council.follow(install)
    for member in MEMBERS:
        key = council.follow(page["member makes a key"], HOME=f"/root/{member}")
        (hub.variables[member],) = re.findall(_ADDRESS, key)
    hub.run(_NEW_CLUSTER)
    hub.follow(page["install"])
    options = "".join(f" --set {name}={value}" for name, value in settings.items())
    with hub.start(page["init"].strip() + options) as init:
        output = ""
        for line in init.stdout or ():
            output += line
            if unpaid := re.search(rf"pay ({_ADDRESS}) at least", line):
                deployed.pay(unpaid[1])
    assert init.returncode == 0, output
    for member in MEMBERS:
        deployed.send_profile("auditor", council, f"/root/{member}")
    deployed.wait_until_ready()
