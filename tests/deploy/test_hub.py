"""The hub's guides, command by command, on PostgreSQL and behind TLS. The tests depend on their order."""

import os
import re
from collections.abc import Iterator
from typing import Any

import psutil
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from contracts.digests import sha256_digest
from contracts.protocol.deployment import Deployment
from orchestrator.dashboard.assets import VENDOR_FILES
from tests.deploy.consortium import Consortium, consortium, until
from tests.deploy.pages import Page
from tests.integration.orchestrator.governance.test_enrolment import ACCOUNT, statement
from tests.support.backup_keys import RECIPIENT

pytestmark = pytest.mark.timeout(1800)

BACKUP_PAGE = Page("backup.md", "The hub")
ARTIFACT = b"an adapter"


@pytest.fixture(scope="module")
def deployed(namespaces: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    settings = {"audit_epoch_minutes": 1, "audit_epoch_rows": 1, "confirmations": 1}
    with consortium(tmp_path_factory.mktemp("deploy"), **settings) as created:
        yield created


def findings(deployed: Consortium) -> dict[str, Any]:
    checks = deployed.cli_json("hub doctor")["checks"]
    assert [check for check in checks if check["state"] != "ok"] == []
    return {check["name"]: check["detail"] for check in checks}


def registered(deployed: Consortium) -> int:
    return len(list(deployed.hub.file("/var/lib/collegium/superlink/nodes").glob("[!.]*")))


def parts(deployed: Consortium) -> dict[int, str]:
    """Return the command lines of the hub's processes, by their PID outside the namespace."""
    namespace, found = os.readlink(f"/proc/{deployed.hub.first_process}/ns/pid"), {}
    for process in psutil.process_iter():
        try:
            line = " ".join(process.cmdline())
            is_there = os.readlink(f"/proc/{process.pid}/ns/pid") == namespace
        except (OSError, psutil.Error):
            continue
        if is_there and re.search("/opt/collegium|nginx", line):
            found[process.pid] = line
    return found


def test_new_hub_passes_the_doctor(deployed: Consortium) -> None:
    assert "https://hub.example.org" in findings(deployed)["address"]
    assert deployed.cli_json("hub init")["created"] == []
    assert not list(deployed.hub.file("/opt/collegium/lib").glob("*/site-packages/torch"))
    for name in VENDOR_FILES:
        assert deployed.request("GET", f"/static/vendor/{name}").is_success, name


def test_profile_never_sends_its_token_to_another_url(deployed: Consortium) -> None:
    council, command = deployed.machines["council"], "collegium --profile ~/ADA/consortium council show"
    council.run(command)
    assert council.attempt(f"{command} --url https://chain.example.org")[0] == 2


def test_root_opens_the_database_as_the_hubs_user(deployed: Consortium) -> None:
    assert deployed.cli_json("audit verify --from-database")["rows"] > 0
    code, output = deployed.hub.attempt("collegium hub projection --rebuild --scratch /root")
    assert (code, "--scratch" in output) == (2, True), output
    assert deployed.cli_json("hub projection --rebuild --scratch /tmp")["block"] > 0


def test_internet_facing_users_cannot_read_secrets(deployed: Consortium) -> None:
    secrets = ["/etc/collegium/keys/relayer", "/etc/collegium/hub.toml", "/var/lib/collegium/tokens/admin"]
    for user in ("collegium-superlink", "collegium-proxy"):
        for file in (*secrets, "/etc/collegium/tls/ca.key"):
            assert deployed.hub.attempt(f"test -f {file} && runuser -u {user} -- test ! -r {file}")[0] == 0, (
                file
            )
    uids = {
        line.split(":")[0]: line.split(":")[2]
        for line in deployed.hub.file("/etc/passwd").read_text().splitlines()
    }
    users = {
        "tier_global.flower.superlink": "collegium-superlink",
        "nginx: worker": "collegium-proxy",
        "hub start --only api": "collegium",
    }
    for fragment, user in users.items():
        found = {psutil.Process(pid).uids() for pid, line in parts(deployed).items() if fragment in line}
        assert found == {(int(uids[user]),) * 3}, fragment


def test_admitted_networks_flower_key_is_registered_automatically(deployed: Consortium) -> None:
    key = (
        ec.generate_private_key(ec.SECP384R1())
        .public_key()
        .public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
    )
    domain = Deployment.parse(
        deployed.hub.file("/etc/collegium/deployment.json").read_bytes()
    ).registry_domain
    secret = deployed.request(
        "POST", "/v1/enrolments/invites", json={"network": "aurora", "group": 1}
    ).json()["secret"]
    body = statement(secret, domain=domain, flower_key=key.decode())
    assert deployed.request("POST", "/v1/enrolments", json=body).is_success
    digest = deployed.cli_json("admin approve 1")["action"]
    assert registered(deployed) == 0
    deployed.sign(digest)
    until(lambda: registered(deployed) == 1, "the Flower key")
    assert [node["node"] for node in deployed.cli_json("api list_nodes")["items"]] == [ACCOUNT]


def test_old_backup_restores_on_an_empty_machine(deployed: Consortium) -> None:
    hub, path = deployed.hub, f"/v1/artifacts/{sha256_digest(ARTIFACT)}"
    assert deployed.request("PUT", path, content=ARTIFACT).is_success
    recipient = hub.run(BACKUP_PAGE["key"]).strip()
    hub.run(BACKUP_PAGE["backup"], RECIPIENT=recipient)
    ca_certificate = hub.file("/etc/collegium/tls/ca.pem").read_bytes()
    later = "0x" + "12" * 20
    deployed.sign(
        deployed.cli_json(f"api admit_node name=later node={later} signer={later} group=2")["action"]
    )
    rows = deployed.cli_json("audit verify")["rows"]
    until(
        lambda: deployed.request("GET", "/v1/audit/state").json()["anchored_rows"] >= rows,
        "an anchor behind the backup",
    )
    assert deployed.cli_json("audit verify")["anchored_rows"] >= rows

    hub.run(
        "systemctl stop 'collegium-*'\n"
        "rm -r /etc/collegium /var/lib/collegium /etc/systemd/system/collegium*\n"
        "for user in collegium collegium-superlink collegium-proxy; do userdel $user; done\n"
        "runuser -u postgres -- sh -c 'dropdb collegium && createdb --owner collegium collegium'"
    )
    hub.run(BACKUP_PAGE["restore"])
    deployed.wait_until_ready()
    until(lambda: len(deployed.request("GET", "/v1/nodes").json()["items"]) == 2, "what the backup lacks")
    until(lambda: registered(deployed) == 1, "the Flower key")
    assert deployed.request("GET", path).content == ARTIFACT
    assert hub.file("/etc/collegium/tls/ca.pem").read_bytes() == ca_certificate
    code, output = hub.attempt("collegium audit verify")
    assert code == 3, output
    (lost,) = re.findall(rf"--accept-gap (\d+-{rows})", output)
    hub.run(BACKUP_PAGE["verify"], LOST=lost)


def test_an_upgrade_loses_nothing(deployed: Consortium) -> None:
    assert deployed.hub.attempt("deploy/install.sh hub")[0] == 2, "it refuses while the hub runs"
    deployed.hub.follow(BACKUP_PAGE["upgrade"], RECIPIENT=RECIPIENT)
    deployed.wait_until_ready()
    assert deployed.hub.file("/root/before-upgrade.zip.age").exists()
    assert re.search(r"\b1 node\D*registered", findings(deployed)["superlink"])


def test_foreground_supervisor_restarts_components_and_leaves_no_orphans(deployed: Consortium) -> None:
    deployed.hub.run("collegium hub stop")
    until(lambda: not parts(deployed), "the units' end")
    started = deployed.hub.start(
        f"exec > /var/log/collegium-hub.log 2>&1\n{deployed.page['start without systemd']}"
    )
    deployed.wait_until_ready()
    assert "already running" in deployed.hub.attempt("collegium hub start")[1]
    markers = (
        "hub start --only api",
        "hub start --only worker",
        "-m tier_global.flower.superlink --port",
        "nginx: master",
    )
    # Each component's watchdog is a shell, whose arguments are the component's command.
    running = {pid: line for pid, line in parts(deployed).items() if not line.startswith("/bin/sh")}
    before = [pid for pid, line in running.items() if any(marker in line for marker in markers)]
    assert len(before) == len(markers)
    for pid in before:
        psutil.Process(pid).kill()
    until(lambda: not parts(deployed).keys() & before, "their end")
    deployed.wait_until_ready()
    findings(deployed)

    (supervisor,) = (pid for pid, line in parts(deployed).items() if re.match(r"/opt/.* hub start$", line))
    psutil.Process(supervisor).kill()
    until(lambda: not parts(deployed), "the end of every part")
    started.communicate()


def test_every_step_of_the_pages_was_run(deployed: Consortium) -> None:
    assert deployed.page.not_run | BACKUP_PAGE.not_run == set()
