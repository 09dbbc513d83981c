"""The guide's Compose commands, up to a final round of two networks. The tests depend on their order."""

import json
import random
import re
import shutil
import socket
from dataclasses import dataclass
from io import BytesIO
from zipfile import ZipFile

import pyrage
import pytest

from contracts.digests import sha256_digest
from orchestrator.dashboard.assets import VENDOR_FILES
from tests.deploy.consortium import until
from tests.deploy.containers.podman import Shell
from tests.deploy.containers.site import (
    PAGE,
    Hub,
    Site,
    assert_sandboxed,
    find_secret_readers,
    settle_bridges,
)
from tests.support.backup_keys import IDENTITY, RECIPIENT
from tests.support.local_world import write_records

pytestmark = pytest.mark.timeout(3600)

PARTS = ("api", "worker", "superlink", "proxy")


@dataclass(frozen=True)
class Network:
    """Node and hospital, on one machine."""

    name: str
    shell: Shell

    def container(self, service: str) -> str:
        return f"{self.name}_{service}_1"


def hub_container(part: str) -> str:
    return f"collegium-hub_{part}_1"


@pytest.fixture(scope="module")
def at_hub(site: Site) -> Shell:
    site.shell.run(PAGE["hub's folder"])
    return site.shell.at(site.home / "collegium-hub").after(PAGE["hub's command"])


@pytest.fixture(scope="module")
def hub(site: Site, at_hub: Shell) -> Hub:
    hub = site.found(at_hub, PAGE["hub init"], at_hub.folder / "hub")
    at_hub.run(PAGE["hub starts"])
    hub.wait_until_ready()
    return hub


@pytest.fixture(scope="module")
def networks(site: Site, at_hub: Shell, hub: Hub) -> list[Network]:
    return [join(site, at_hub, hub, name, number) for number, name in enumerate(("aurora", "boreas"), 1)]


def join(site: Site, at_hub: Shell, hub: Hub, name: str, number: int) -> Network:
    home = site.home / name
    home.mkdir()
    values = {"NETWORK": name, "GROUP": str(number), "SERVER_HOST": f"fl.{name}.example"}
    # Both networks share this machine, so each needs its own ports and Compose project name.
    values |= {"SERVER_PORT": str(8101 + number), "COMPOSE_PROJECT_NAME": name, "HOME": str(home)}
    at_hub.run(PAGE["invite"], NETWORK=name, GROUP=str(number))
    shutil.copy(hub.folder / f"{name}.invite", home)
    site.shell.run(PAGE["network's folder"], **values)
    shell = site.shell.at(folder := home / "collegium-network", **values).after(PAGE["network's command"])
    in_place_of_dns = {"node-api": {"extra_hosts": [f"fl.{name}.example:{site.address}"]}}
    (folder / "compose.override.yaml").write_text(json.dumps({"services": in_place_of_dns}))

    shell.run(PAGE["node"].replace("--site", f"--api-port {8120 + number} --site"))
    settle_bridges(shell)
    hub.execute_action(hub.cli_json(f"admin approve {number}")["action"])

    for file, count in (("train.jsonl", 24), ("heldout.jsonl", 8)):
        write_records(folder / "records" / file, count, random.Random(count + number))
    shell.run(PAGE["invite the hospital"])
    shutil.copy(folder / "node" / "hospital-1.invite", home)
    shell.run(f"{PAGE['hospital'].strip()} --api-port {8130 + number}")
    shell.run(PAGE["hospital starts"])
    log = folder / "federation" / "server" / "run" / "log.txt"
    until(lambda: log.exists() and "New client hospital-1@" in log.read_text(), "the hospital")
    return Network(name, shell)


def test_only_the_hospitals_image_has_torch(images: Shell) -> None:
    code = "import importlib.util as u; print(u.find_spec('torch') is not None)"
    found = {
        role: images.run(
            f'podman run --rm --network none --entrypoint python localhost/collegium-{role}:0.4.0 -c "{code}"'
        ).split()[-1]
        for role in ("hub", "node", "hospital")
    }
    assert found == {"hub": "False", "node": "False", "hospital": "True"}


def test_hub_doctor_passes(hub: Hub, at_hub: Shell) -> None:
    output = at_hub.run(PAGE["hub doctor"])
    assert set(re.findall(r"^note +(\w+)", output, re.MULTILINE)) <= {"users", "address"}, output
    assert "ok     hub:" in output
    assert "ok     sandbox:" in output
    for name in VENDOR_FILES:
        assert hub.request("GET", f"/static/vendor/{name}").is_success, name


def test_each_part_of_the_hub_has_only_its_own_secrets(hub: Hub, at_hub: Shell) -> None:
    expected = {
        "hub.toml": {"api", "worker"},
        "keys/relayer": {"api", "worker"},
        "coordinator/token": {"worker", "superlink"},
        "superlink/superexec.secret": {"superlink"},
        "tls/superlink.key": {"superlink"},
        "tls/hub.key": {"proxy"},
        "tls/ca.key": set(),
        "tokens/admin": set(),
    }
    secrets = {name: (hub.folder / name).read_bytes() for name in expected}
    found = find_secret_readers(at_hub, [hub_container(part) for part in PARTS], secrets)
    assert found == {name: set(map(hub_container, parts)) for name, parts in expected.items()}
    for part in (*PARTS, "loopback"):
        assert_sandboxed(at_hub, hub_container(part))


def test_only_the_proxy_is_reached_from_outside(hub: Hub, at_hub: Shell) -> None:
    address = at_hub.run(f"podman exec {hub_container('loopback')} hostname -I").split()[0]
    socket.create_connection((address, 8443), 10).close()
    for port in (8000, 8080):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((address, port), 10)
    assert hub.request("POST", "/v1/control/list-runs").status_code == 403


def test_nodes_are_enrolled_and_their_hospitals_connect(site: Site, networks: list[Network]) -> None:
    aurora = networks[0]
    output = aurora.shell.run(PAGE["node doctor"])
    for line in ("node: running", "admission", "Flower", "hospitals: all are connected: hospital-1"):
        assert f"ok     {line}" in output, output
    assert "ok     server" in aurora.shell.run(PAGE["hospital doctor"])
    # Connect as a hospital on another machine would.
    socket.create_connection((site.address, 8102), 10).close()


def test_both_apis_are_ready_on_the_hosts_loopback(site: Site, networks: list[Network]) -> None:
    for port in (8121, 8131):
        site.shell.run(
            f"curl -sS --fail-with-body --noproxy '*' --retry 6 --retry-all-errors 127.0.0.1:{port}/readyz"
        )


def test_each_part_of_a_network_has_only_its_own_secrets(networks: list[Network]) -> None:
    aurora, services = networks[0], ("signer", "node", "server", "hospital")
    (ca_key,) = (aurora.shell.folder / "federation" / "ca").rglob("*.key")
    expected = {
        "node/node.key": {"signer"},
        "node/node.toml": {"signer", "node"},
        "federation/server/startup/server.key": {"server"},
        "hospital/kit/startup/client.key": {"hospital"},
        str(ca_key): set(),
        "node/api/operator.token": set(),
        "hospital/api/operator.token": set(),
    }
    secrets = {name: (aurora.shell.folder / name).read_bytes() for name in expected}
    found = find_secret_readers(aurora.shell, [aurora.container(each) for each in services], secrets)
    assert found == {name: set(map(aurora.container, each)) for name, each in expected.items()}
    for service in services:
        assert_sandboxed(aurora.shell, aurora.container(service))
    for path in ("/hospital/policy/STOP", "/hospital/hospital.toml", "/records/more.jsonl"):
        assert (
            "Read-only" in aurora.shell.attempt(f"podman exec {aurora.container('hospital')} touch {path}")[1]
        )


def test_a_rotated_key_reaches_only_the_signer_also_after_an_upgrade(networks: list[Network]) -> None:
    aurora = networks[0]
    containers = [aurora.container(each) for each in ("signer", "node", "server")]
    aurora.shell.run("collegium node rotate")
    (key,) = (aurora.shell.folder / "node" / "signing-keys").iterdir()
    secrets, expected = {"key": key.read_bytes()}, {"key": {aurora.container("signer")}}
    assert find_secret_readers(aurora.shell, containers, secrets) == expected
    aurora.shell.run(PAGE["node upgrade"])
    settle_bridges(aurora.shell)
    assert find_secret_readers(aurora.shell, containers, secrets) == expected
    connected = "ok     hospitals: all are connected"
    until(lambda: connected in aurora.shell.attempt(PAGE["node doctor"])[1], "the hospital")


def test_round_becomes_final_and_its_adapter_can_be_fetched(
    site: Site, hub: Hub, networks: list[Network]
) -> None:
    model = hub.create_task()
    for network in networks:
        network.shell.run(
            f"cp -r {model} {site.home}/task/task.json hospital/\n"
            "chmod -R a+rX hospital/random-llama hospital/task.json\n"
            "collegium hospital waive default --yes\n"
            "collegium hospital approve --spec task.json --dataset default --yes"
            " --accept-weights base-model\n"
            f"collegium hospital fetch-model --spec task.json --path random-llama\n"
            f"collegium node approve --task 1 --yes"
        )
    hub.wait_for_final_round()
    aurora = networks[0].shell
    aurora.run("collegium node fetch --task 1 --out trained")
    adapter = (aurora.folder / "node" / "trained" / "adapter.safetensors").read_bytes()
    assert adapter != (site.home / "task" / "adapter.safetensors").read_bytes()
    assert hub.request("GET", f"/v1/artifacts/{sha256_digest(adapter)}").content == adapter


def test_a_backup_is_made_and_an_upgrade_loses_nothing(hub: Hub, at_hub: Shell) -> None:
    path = f"/v1/artifacts/{sha256_digest(b'an adapter')}"
    assert hub.request("PUT", path, content=b"an adapter").is_success
    at_hub.run(f"RECIPIENT={RECIPIENT}\n{PAGE['hub backup']}")
    saved = pyrage.decrypt((hub.folder / "backups" / "monday.zip.age").read_bytes(), [IDENTITY])
    assert f"data/artifacts/{sha256_digest(b'an adapter')}" in ZipFile(BytesIO(saved)).namelist()
    at_hub.run(PAGE["hub upgrade"])
    hub.wait_until_ready()
    assert hub.request("GET", path).content == b"an adapter"
