"""The Kubernetes manifests, run by podman against PostgreSQL, MinIO and Anvil.

The tests depend on their order. Podman has no Services, so the API pods get the Service's name as an alias,
and a firewall rule forwards the proxy's port.
"""

import json
import secrets
import shlex
from collections.abc import Iterator

import psycopg
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from tests.deploy.containers.podman import TOOLS, Shell
from tests.deploy.containers.site import (
    PAGE,
    Hub,
    Site,
    assert_sandboxed,
    find_secret_readers,
    settle_bridges,
    until,
)
from tests.deploy.pages import commands_in
from tests.integration.orchestrator.governance.test_enrolment import ACCOUNT, statement
from tests.support.paths import REPOSITORY
from tests.support.s3 import running_s3

pytestmark = pytest.mark.timeout(3600)

MANIFESTS = REPOSITORY / "deploy" / "kubernetes"
APIS = ("collegium-api-pod-0-api", "collegium-api-pod-1-api")
WORKERS = ("worker-1", "worker-2")


def rounds_container(container: str) -> str:
    return f"collegium-rounds-pod-0-{container}"


def container_address(shell: Shell, container: str) -> str:
    return shell.run(f"podman exec {container} hostname -I").split()[0]


def make_secrets_of_the_page(site: Site) -> None:
    """Create the podman equivalents of the guide's ``kubectl create secret`` commands."""
    *creations, last = map(shlex.split, commands_in(PAGE["apply"]))
    assert last == ["kubectl", "apply", "-f", "deploy/kubernetes/"]
    for arguments in creations:
        assert arguments[:4] == ["kubectl", "create", "secret", "generic"]
        assert set(arguments[5::2]) == {"--from-file"}
        files = [site.home / word.removeprefix("~/") for word in arguments[6::2]]
        # Not in base64: podman 4.3 would put that into the files.
        secret = json.dumps({"data": {file.name: file.read_text() for file in files}})
        site.shell.run(f"podman secret create {arguments[4]} -", typed=secret)


def play_rounds(site: Site) -> None:
    site.shell.run(f"podman kube play --network cluster {MANIFESTS / 'rounds.yaml'}")
    settle_bridges(site.shell)
    proxy = container_address(site.shell, rounds_container("proxy"))
    site.shell.run(
        f"iptables -t nat -I OUTPUT -d {site.address} -p tcp --dport 443 -j DNAT --to {proxy}:8443"
    )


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
        shell.run(f"podman kube play --network cluster:alias=collegium-api {MANIFESTS / 'api.yaml'}")
        play_rounds(site)
        hub.wait_until_ready()
        yield hub


def test_the_manifests_fit_the_schemas_of_kubernetes() -> None:
    files = sorted(MANIFESTS.iterdir())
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
    sandbox = "python -m collegium.system.sandbox --read /hub/coordinator/token --connect 8080 --"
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
    action, killed = hub.cli_json("enrolment approve 1")["action"], lease_holder(site)

    site.shell.run(f"podman kill {rounds_container(killed)}")
    hub.execute_action(action)

    assert {killed, lease_holder(site)} == set(WORKERS)
    assert [node["node"] for node in hub.cli_json("node list")["items"]] == [ACCOUNT]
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


def test_api_stays_available_when_one_pod_is_lost(site: Site, hub: Hub) -> None:
    site.shell.run(f"podman kill {APIS[0]}")
    assert [hub.request("GET", "/v1/nodes").status_code for _ in range(4)] == [200] * 4
