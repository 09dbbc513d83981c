"""The Kubernetes manifests, run by podman against PostgreSQL, MinIO and Anvil.

The tests depend on their order. Podman has no Services, so the API pods get the Service's name as an alias,
and a firewall rule forwards the proxy's port.
"""

import json
import random
import secrets
import shlex
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from contracts.digests import file_digest, sha256_digest
from contracts.protocol.deployment import Deployment
from tests.deploy.consortium import until
from tests.deploy.containers.podman import TOOLS, Shell
from tests.deploy.containers.pods import MANIFESTS, PAGE, Pod
from tests.deploy.containers.site import Hub, Site, assert_sandboxed, find_secret_readers, settle_bridges
from tests.deploy.pages import commands_in
from tests.integration.orchestrator.governance.test_enrolment import ACCOUNT, statement
from tests.support.local_world import write_records
from tests.support.paths import REPOSITORY
from tests.support.s3 import running_s3

pytestmark = pytest.mark.timeout(3600)

APIS = ("collegium-api-pod-0-api", "collegium-api-pod-1-api")
WORKERS = ("worker-1", "worker-2")


def rounds_container(container: str) -> str:
    return f"collegium-rounds-pod-0-{container}"


def container_address(shell: Shell, container: str) -> str:
    return shell.run(f"podman exec {container} hostname -I").split()[0]


def make_secrets_of_the_page(site: Site) -> None:
    """Create the podman equivalents of the guide's ``kubectl create secret`` commands."""
    *creations, last = map(shlex.split, commands_in(PAGE["apply"]))
    assert last == ["kubectl", "apply", "-f", "deploy/kubernetes/hub/"]
    for arguments in creations:
        assert arguments[:4] == ["kubectl", "create", "secret", "generic"]
        assert set(arguments[5::2]) == {"--from-file"}
        files = [site.home / word.removeprefix("~/") for word in arguments[6::2]]
        # Not in base64: podman 4.3 would put that into the files.
        secret = json.dumps({"data": {file.name: file.read_text() for file in files}})
        site.shell.run(f"podman secret create {arguments[4]} -", typed=secret)


def play_rounds(site: Site) -> None:
    site.shell.run(f"podman kube play --network cluster {MANIFESTS / 'hub/rounds.yaml'}")
    settle_bridges(site.shell)
    proxy = container_address(site.shell, rounds_container("proxy"))
    for chain in ("OUTPUT", "PREROUTING"):
        site.shell.run(
            f"iptables -t nat -I {chain} -d {site.address} -p tcp --dport 443 -j DNAT --to {proxy}:8443"
        )
    site.shell.run(f"iptables -t nat -I POSTROUTING -d {proxy} -p tcp --dport 8443 -j MASQUERADE")


def lease_holder(site: Site) -> str:
    with psycopg.connect(site.shell.variables["DATABASE_URL"]) as connection:
        ((holder,),) = connection.execute("SELECT holder FROM worker_lease").fetchall()
    return str(holder)


def registered(site: Site) -> int:
    found = f"podman exec {rounds_container('superlink')} find /hub/superlink -path '*/nodes/[!.]*'"
    return len(site.shell.run(found).split())


@pytest.fixture(scope="module")
def hub(site: Site) -> Iterator[Hub]:
    (site.home / "s3").mkdir()
    with running_s3(site.home / "s3", site.address) as s3:
        (site.home / "s3-credentials").write_bytes(s3.credentials_file.read_bytes())
        shell = site.shell.at(site.home, BUCKET_URL=s3.new_bucket())
        shell.run(PAGE["folder for Kubernetes"])
        hub = site.found(shell, PAGE["init for Kubernetes"], site.home / "hub")
        make_secrets_of_the_page(site)
        shell.run("podman network create cluster")
        shell.run(f"podman kube play --network cluster:alias=collegium-api {MANIFESTS / 'hub/api.yaml'}")
        play_rounds(site)
        hub.wait_until_ready()
        yield hub


def test_the_manifests_fit_the_schemas_of_kubernetes(tmp_path: Path) -> None:
    patch = MANIFESTS / "hospital-gpu.patch.yaml"
    _, deployment, _ = yaml.safe_load_all((MANIFESTS / "hospital.yaml").read_text())
    deployment["spec"] |= yaml.safe_load(patch.read_text())["spec"]
    (patched := tmp_path / "gpu.yaml").write_text(yaml.safe_dump(deployment))
    files = [patched, *set(MANIFESTS.rglob("*.yaml")) - {patch}]
    output = Shell(REPOSITORY).run(shlex.join(map(str, [TOOLS / "kubernetes-validate", "--strict", *files])))
    assert output.count(" passed for ") == sum(file.read_text().count("\nkind: ") for file in files), output


def test_artifact_uploaded_to_one_api_is_served_by_the_other(site: Site, hub: Hub) -> None:
    first, second = (f"http://{container_address(site.shell, api)}:8080" for api in APIS)
    assert first != second
    adapter = secrets.token_bytes(3 << 20)
    path = f"/v1/artifacts/{sha256_digest(adapter)}"
    assert hub.request("GET", path, at=second).status_code == 404
    assert hub.request("PUT", path, at=first, content=adapter).is_success
    assert hub.request("GET", path, at=second).content == adapter
    assert hub.request("GET", path).content == adapter


def test_each_part_has_only_its_own_secrets(site: Site, hub: Hub) -> None:
    workers, superlink, proxy = (
        set(map(rounds_container, WORKERS)),
        rounds_container("superlink"),
        rounds_container("proxy"),
    )
    expected = {
        "hub.toml": {*APIS, *workers},
        "keys/s3-credentials": {*APIS, *workers},
        "keys/relayer": workers,
        "tls/superlink.key": {superlink},
        "tls/hub.key": {proxy},
        "tls/ca.key": set(),
        "tokens/admin": set(),
    }
    known = {name: (hub.folder / name).read_bytes() for name in expected}
    # These secrets are generated inside the pod.
    for name, readers in (("coordinator/token", workers), ("superlink/superexec.secret", set())):
        known[name] = site.shell.run(f"podman exec {superlink} cat /hub/{name}").encode()
        expected[name] = {superlink, *readers}
    containers = [*APIS, *workers, superlink, proxy]
    assert find_secret_readers(site.shell, containers, known) == expected
    for container in containers:
        assert_sandboxed(site.shell, container)
    assert hub.request("POST", "/v1/control/list-runs").status_code == 403


def test_process_in_the_coordinator_sandbox_reaches_the_api(site: Site, hub: Hub) -> None:
    program = (
        "import httpx; token = open('/hub/coordinator/token').read().strip(); "
        "print(httpx.get('http://collegium-api:8080/v1/tasks', headers={'Authorization': 'Bearer ' + token}))"
    )
    sandbox = "python -m collegium.common.system.sandbox --read /hub/coordinator/token --connect 8080 --"
    output = site.shell.run(
        f"podman exec {rounds_container('superlink')} {sandbox} python -c {shlex.quote(program)}"
    )
    assert "200 OK" in output


def test_standby_worker_takes_over_when_the_lease_holder_is_killed(site: Site, hub: Hub) -> None:
    key = ec.generate_private_key(ec.SECP384R1()).public_key()
    spelled = key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    domain = Deployment.parse((hub.folder / "deployment.json").read_bytes()).registry_domain
    invite = hub.request("POST", "/v1/enrolments/invites", json={"network": "aurora", "group": 1}).json()
    body = statement(invite["secret"], domain=domain, flower_key=spelled)
    assert hub.request("POST", "/v1/enrolments", json=body).is_success
    action, killed = hub.cli_json("admin approve 1")["action"], lease_holder(site)

    site.shell.run(f"podman kill {rounds_container(killed)}")
    hub.execute_action(action)

    assert {killed, lease_holder(site)} == set(WORKERS)
    assert [node["node"] for node in hub.cli_json("api list_nodes")["items"]] == [ACCOUNT]
    until(lambda: registered(site) == 1, "the Flower key")


def test_recreated_rounds_pod_registers_the_nodes_again(site: Site, hub: Hub) -> None:
    site.shell.run(f"podman exec {rounds_container('superlink')} touch /hub/superlink/old")
    site.shell.run("podman pod rm --force --time 0 collegium-rounds-pod-0\npodman volume prune --force")
    play_rounds(site)
    hub.wait_until_ready()
    assert (
        site.shell.attempt(f"podman exec {rounds_container('superlink')} test -e /hub/superlink/old")[0] == 1
    )
    until(lambda: registered(site) == 1, "the Flower key")


def join(site: Site, hub: Hub, name: str, group: int) -> tuple[Pod, Pod]:
    """Deploy a network's node and hospital, have the node admitted, and invite the hospital."""
    (folder := site.home / name).mkdir()
    shell = site.shell.at(folder, NETWORK=name, SERVER_HOST=f"{name}-node")
    node, hospital = (Pod.deploy(shell, role) for role in ("node", "hospital"))
    shell.run(PAGE["invite"], GROUP=str(group))
    (hub.folder / f"{name}.invite").rename(folder / "invite")
    node.shell.run(PAGE["node"])
    hub.execute_action(hub.cli_json(f"admin approve {group}")["action"])
    node.shell.run(PAGE["invite the hospital"])
    hospital.shell.run(PAGE["hospital"])
    return node, hospital


def test_round_runs_on_nodes_and_sites_whose_pods_were_replaced(site: Site, hub: Hub) -> None:
    networks = [join(site, hub, name, group) for group, name in enumerate(("boreas", "cygnus"), 2)]
    for pod in networks[0]:
        pod.replace()
    model = hub.create_task()
    for number, (node, hospital) in enumerate(networks):
        hospital.wait_until_ready()
        node.wait_until_ready()
        terms = node.call("terms")["terms_digest"]
        assert node.call("node approves", TERMS=terms)["error"] is None
        until(lambda pod=hospital: pod.call("pending")["items"], "the offer")
        (offer,) = hospital.call("pending")["items"]
        hospital.copy_into(model, "/data/hospital/import")
        write_records(hospital.shell.folder / "notes.csv", 80, random.Random(number))
        assert hospital.call("waive", DISCLOSURE=hospital.call("disclosure")["disclosure_digest"])[
            "is_waived"
        ]
        for step in ("hospital approves", "records"):
            assert hospital.call(step, DIGEST=offer["spec_digest"])["error"] is None
    digest = hub.wait_for_final_round()
    node.call("download")
    assert file_digest(node.shell.folder / "adapter.safetensors") == digest
    for pod in networks[0]:
        assert_sandboxed(site.shell, pod.container)
    assert PAGE.not_run == set()


def test_api_stays_available_when_one_pod_is_lost(site: Site, hub: Hub) -> None:
    site.shell.run(f"podman kill {APIS[0]}")
    assert [hub.request("GET", "/v1/nodes").status_code for _ in range(4)] == [200] * 4
