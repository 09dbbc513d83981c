"""The guides of nodes and hospitals, command by command, under systemd. The tests depend on their order.

The network aurora has direct connections. Both machines of boreas can reach only a proxy, which tunnels to
port 443 and nowhere else, and its hospital is installed from an offline bundle.
"""

import csv
import json
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pyrage
import pytest

import collegium
from contracts.digests import file_digest
from contracts.versions import NODE_MESSAGES, SITE_MESSAGES
from deploy.demo import random_llama, toy_data
from tests.deploy.consortium import CERTIFICATE, NETWORK_PAGE, Consortium, consortium, until
from tests.deploy.machines import SOURCES, Machine, boot, run_together
from tests.deploy.pages import Page, commands_in
from tests.support.backup_keys import IDENTITY, RECIPIENT
from tests.support.tinyproxy import CREDENTIALS

pytestmark = pytest.mark.timeout(3600)

OFFLINE_PAGE = Page("containers.md", "Without internet access")
MAINTENANCE_PAGE = Page("backup.md", "A node or a hospital")
DIRECT, PROXIED = NETWORKS = ("aurora", "boreas")
MODEL = "/srv/random-llama"
INSTALL_HOSPITAL = "deploy/install.sh hospital"
TASK_TIMEOUT_S = 1_500.0


def step(name: str, network: str) -> str:
    """Return a step of the deployment guide, with a network's own name, group and port."""
    text = NETWORK_PAGE[name].replace("aurora", network)
    return (
        text
        if network == DIRECT
        else text.replace("--group 1", "--group 2").replace("--site", "--server-port 443 --site")
    )


def shorten(commands: str) -> str:
    """Reduce the guide's task to one round. The pilot runs several."""
    return commands.replace("--rounds 3", "--rounds 1")


def at_both(job: Callable[[str], object]) -> None:
    run_together(*(partial(job, network) for network in NETWORKS))


def find(pattern: str, output: str) -> str:
    found = re.search(pattern, output)
    assert found, output
    return found[1]


def find_action(output: str) -> str:
    return find("council sign (0x[0-9a-f]{64})", output)


def run_json(machine: Machine, command: str) -> Any:
    return json.loads(machine.run(f"collegium {command} --json").splitlines()[-1])["data"]


def put_behind_proxy(proxy: Machine, *machines: Machine) -> None:
    proxy.file("/etc/proxy.conf").write_text(
        f"Port 3128\nConnectPort 443\nTimeout 600\nBasicAuth {CREDENTIALS.replace(':', ' ')}\n"
    )
    proxy.run("systemd-run tinyproxy -d -c /etc/proxy.conf")
    for machine in machines:
        machine.run(f"""
            ip route add {proxy.host.address} via "$(ip route show default | cut -d ' ' -f 3)"
            ip route del default
        """)
        assert machine.attempt("exec 3<>/dev/tcp/hub.example.org/443")[0] != 0


def add_proxy_option(commands: str) -> str:
    return f"{commands.strip()} --proxy-url http://{CREDENTIALS}@proxy.example.org:3128"


def provide_model(machine: Machine) -> None:
    random_llama.write(machine.file(MODEL))
    machine.run(f"chmod -R a+rX {MODEL}")


def export_records(source: Path, machine: Machine) -> None:
    records = [json.loads(line) for line in source.read_text().splitlines()]
    with machine.file("/root/notes.csv").open("w", newline="") as file:
        csv.writer(file).writerows([records[0].keys(), *(record.values() for record in records)])


def set_up_node(deployed: Consortium, folder: Path, network: str) -> str:
    """Return the output of `node init`."""
    node, commands = deployed.machines[network], step("node", network)
    for machine in deployed.machines.values():
        machine.run(f"echo {node.host.address} fl.{network}.example >> /etc/hosts")
    deployed.hub.follow(step("invite", network))
    deployed.hub.copy(f"/root/{network}.invite", node)
    shutil.copy(folder / CERTIFICATE, node.file("/root/chain.pem"))
    if network == PROXIED:
        node.copy_packages(deployed.machines[DIRECT])
        commands = add_proxy_option(commands)
    return node.follow(commands, COLLEGIUM_CA_FILE="/root/chain.pem")


def install_from_bundle(deployed: Consortium) -> None:
    builder, hospital = deployed.machines["proxy"], deployed.machines[f"{PROXIED}-site"]
    provide_model(builder)
    builder.run(OFFLINE_PAGE["build"], online=True, MODEL=MODEL)
    builder.copy(f"{SOURCES}/dist/collegium-hospital", hospital, "/root/collegium-hospital")
    (planted := hospital.file("/root/collegium-hospital/wheels/planted.whl")).symlink_to("/etc/hosts")
    assert hospital.attempt(OFFLINE_PAGE["install"])[0] == 2
    planted.unlink()
    hospital.variables["MODEL"] = find(r"--model (\S+)", hospital.run(OFFLINE_PAGE["install"]))


def install_from_source(deployed: Consortium) -> None:
    provide_model(hospital := deployed.machines[f"{DIRECT}-site"])
    hospital.copy_packages(deployed.machines[f"{PROXIED}-site"])
    hospital.follow(INSTALL_HOSPITAL)
    hospital.variables["MODEL"] = MODEL


def install_hospitals(deployed: Consortium) -> None:
    """Install one after the other, so that the packages are compiled only once: that takes minutes."""
    install_from_bundle(deployed)
    install_from_source(deployed)


def set_up_hospital(deployed: Consortium, network: str) -> None:
    node, hospital = deployed.machines[network], deployed.machines[f"{network}-site"]
    install, commands = step("hospital", network).split("\n", 1)
    assert install == INSTALL_HOSPITAL
    if network == PROXIED:
        commands = add_proxy_option(commands)
    node.follow(step("invite the hospital", network))
    node.copy("/root/hospital-1.invite", hospital)
    hospital.follow(commands)


def wait_until_ready(node: Machine) -> None:
    node.run("curl -sS --fail-with-body --retry 100 --retry-delay 3 --retry-all-errors 127.0.0.1:8111/readyz")


def waive_at_hospital(deployed: Consortium, network: str) -> None:
    deployed.machines[f"{network}-site"].follow(NETWORK_PAGE["hospital waives"], typed="yes\n")


def approve_at_hospital(deployed: Consortium, network: str) -> None:
    hospital = deployed.machines[f"{network}-site"]

    def is_offered() -> bool:
        return any(each["state"] == "offered" for each in run_json(hospital, "hospital tasks")["items"])

    until(is_offered, "the offer")
    hospital.follow(NETWORK_PAGE["hospital approves"], typed="yes\n")


def run_task(deployed: Consortium, task: int) -> list[Any]:
    """Approve a task at both nodes, wait for its end, and return its rounds."""
    path = f"/v1/tasks/{task}"
    until(lambda: deployed.request("GET", path).is_success, "the task")

    def approve(network: str) -> None:
        wait_until_ready(node := deployed.machines[network])
        node.follow(step("node approves", network).replace("--task 1", f"--task {task}"), typed="yes\n")

    def is_over() -> bool:
        state = deployed.request("GET", path).json()
        return bool(state["rounds_played"] == state["terms"]["rounds"] or state.get("is_stopped_early"))

    at_both(approve)
    until(is_over, "the last round", TASK_TIMEOUT_S)
    rounds: list[Any] = deployed.request("GET", f"{path}/rounds").json()["items"]
    assert (rounds[0]["phase"], len(rounds[0]["proposals"]), rounds[0]["faults"]) == ("final", 2, [])
    return rounds


@pytest.fixture(scope="module")
def deployed(namespaces: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder, sites = tmp_path_factory.mktemp("networks"), [f"{network}-site" for network in NETWORKS]
    NETWORK_PAGE.commands_run = 0
    toy_data.build(1, folder / "records", NETWORKS, 1)
    with consortium(folder, "proxy", "author", *NETWORKS, *sites, meanwhile=[install_hospitals]) as created:
        machines = created.machines
        put_behind_proxy(machines["proxy"], machines[PROXIED], machines[f"{PROXIED}-site"])
        actions = []
        for network, site in zip(NETWORKS, sites, strict=True):
            output = set_up_node(created, folder, network)
            number, check = find(r"enrolment (\d+)", output), find(r"((?:\d{5} ){5}\d{5})", output)
            approval = created.hub.follow(
                step("approve the enrolment", network), ENROLMENT=number, CHECK=check
            )
            actions.append(find_action(approval))
            export_records(folder / "records" / network / "hospital-1/train.jsonl", machines[site])
        at_both(partial(set_up_hospital, created))
        created.sign(*actions)
        yield created


def test_new_hospital_passes_the_doctor_through_its_services_proxy(deployed: Consortium) -> None:
    wait_until_ready(deployed.machines[PROXIED])
    checks = run_json(deployed.machines[f"{PROXIED}-site"], "hospital doctor")["checks"]
    assert {"server": "ok", "records": "note"}.items() <= {
        each["name"]: each["state"] for each in checks
    }.items()


def test_first_model_takes_at_most_40_commands_and_the_waivers(deployed: Consortium) -> None:
    author, node = deployed.machines["author"], deployed.machines[PROXIED]
    author.copy_packages(hospital := deployed.machines[f"{DIRECT}-site"])
    provide_model(author)
    hospital.copy("/root/notes.csv", author)
    deployed.send_profile("admin", author, "/root")
    deployed.sign(find_action(author.follow(shorten(NETWORK_PAGE["task"]), MODEL=MODEL)))
    at_both(partial(waive_at_hospital, deployed))
    at_both(partial(approve_at_hospital, deployed))
    at_both(lambda network: deployed.machines[f"{network}-site"].follow(NETWORK_PAGE["records"]))
    rounds = run_task(deployed, 1)
    node.follow(NETWORK_PAGE["fetch"])
    assert file_digest(node.file("/root/trained/adapter.safetensors")) in {
        each["aggregate_digest"] for each in rounds
    }
    assert not list(node.file("/opt/collegium/lib").glob("*/site-packages/torch"))
    assert deployed.page.commands_run + NETWORK_PAGE.commands_run <= 40 + len(NETWORKS)


def test_hub_knows_every_version(deployed: Consortium) -> None:
    for node in deployed.request("GET", "/v1/nodes").json()["items"]:
        status = deployed.request("GET", f"/v1/nodes/{node['node']}/sites").json()
        assert status["version"] == NODE_MESSAGES.label(collegium.__version__)
        assert status["sites"][0]["version"] == SITE_MESSAGES.label(collegium.__version__)


def test_restore_never_writes_with_roots_privileges(deployed: Consortium) -> None:
    hospital = deployed.machines[f"{DIRECT}-site"]
    hospital.run(
        f"collegium hospital backup --out ~/forged.zip --recipient {RECIPIENT}\n"
        "mkdir -p /srv/volume/lost+found /srv/used/folder"
    )
    forged = hospital.file("/root/forged.zip")
    with ZipFile(plain := BytesIO(pyrage.decrypt(forged.read_bytes(), [IDENTITY])), "a") as archive:
        archive.writestr("external/etc/planted", "")
    forged.write_bytes(pyrage.encrypt(plain.getvalue(), [IDENTITY.to_public()]))
    hospital.run(f"echo {IDENTITY} > ~/forged.key")
    for folder, code in (("new", 2), ("volume", 2), ("used", 3)):
        command = f"collegium hospital restore ~/forged.zip --identity ~/forged.key --config /srv/{folder}"
        assert hospital.attempt(command)[0] == code
    assert not hospital.file("/etc/planted").exists()


def restore(deployed: Consortium) -> None:
    node, hospital = deployed.machines[DIRECT], deployed.machines[f"{DIRECT}-site"]
    node.follow("deploy/install.sh node")
    hospital.follow(INSTALL_HOSPITAL)
    node.follow(MAINTENANCE_PAGE["node restore"] + MAINTENANCE_PAGE["node starts"])
    assert "User=collegium-server" in node.run("systemctl show collegium-server")
    assert "MemoryMax=infinity" not in node.run("systemctl show collegium-server").split()
    provide_model(hospital)
    hospital.follow(MAINTENANCE_PAGE["hospital restore"], MODEL=MODEL)
    assert "paused" in run_json(hospital, "hospital status")["problems"]
    assert run_json(hospital, "hospital withdraw --line 1 --dry-run")["rounds"]
    hospital.follow(MAINTENANCE_PAGE["hospital resumes"])


def upgrade(deployed: Consortium) -> None:
    for role, name in (("node", PROXIED), ("hospital", f"{PROXIED}-site")):
        machine, installer = (
            deployed.machines[name],
            "deploy/" if role == "node" else "bash ~/collegium-hospital/",
        )
        assert machine.attempt(f"collegium {role} upgrade")[0] == 3, "it refuses while running"
        machine.follow(MAINTENANCE_PAGE["upgrade"].replace("deploy/", installer), ROLES=role)


def test_restored_and_upgraded_machines_run_another_task(deployed: Consortium, tmp_path: Path) -> None:
    machines = deployed.machines
    with ExitStack() as stack:
        for role, name in (("node", DIRECT), ("hospital", f"{DIRECT}-site")):
            old = machines[name]
            recipient = old.follow(MAINTENANCE_PAGE["key"], ROLE=role).strip()
            old.follow(MAINTENANCE_PAGE[f"{role} backup"], RECIPIENT=recipient)
            old.run("systemctl stop 'collegium-*'")
            machines[name] = stack.enter_context(
                boot(tmp_path / name, old.host, old.file("/etc/hosts").read_text())
            )
            others = ("notes.csv",) if role == "hospital" else ()
            for file in (f"{role}-backup.zip.age", "backup.key", *others):
                old.copy(f"/root/{file}", machines[name])
            machines[name].copy_packages(old)
        run_together(partial(restore, deployed), partial(upgrade, deployed))

        author, create = machines["author"], commands_in(NETWORK_PAGE["task"])[-1]
        author.run("rm -r ~/task")
        deployed.sign(find_action(author.run(shorten(create.replace("--name notes", "--name second-task")))))
        at_both(partial(approve_at_hospital, deployed))
        run_task(deployed, 2)


def test_every_step_of_the_pages_was_run() -> None:
    assert NETWORK_PAGE.not_run | OFFLINE_PAGE.not_run == set()
    assert MAINTENANCE_PAGE.not_run == {"single hospital restore"}, "which test_pilot.py runs"
