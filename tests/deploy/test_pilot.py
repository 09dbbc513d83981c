"""The pilot guide, command by command, under systemd. The tests depend on their order.

The software counts as installed: the machines use this environment. Other suites test the installer.
"""

import json
import re
import runpy
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from collegium.common.machine.units import COLLEGIUM_PROGRAM
from contracts.digests import file_digest
from contracts.protocol.abi import CONTRACT_VERSION
from deploy.demo import random_llama
from tests.deploy.machines import Machine, boot, machines, run_together
from tests.deploy.pages import Page
from tests.support.flower_rig import until
from tests.support.network_hosts import NetworkHosts
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.timeout(1500)

PAGE = Page(
    "pilot.md",
    *("Start the hub", "Join as a hospital", "Admit the hospitals and create a task"),
    *("Approve the task at each hospital", "Get the model"),
)
LORA_PAGE = Page("pilot.md", "Fine-tune a language model instead")
MAINTENANCE_PAGE = Page("backup.md", "A node or a hospital")
HOSPITALS = ("aurora", "boreas")
MAX_COMMANDS = 12
MODEL = "/srv/random-llama"
PATIENTS = 1000
WAIT_S = 600.0
SERVICES = (
    "collegium-node collegium-signer collegium-server collegium-node-api "
    "collegium-hospital collegium-hospital-api"
)

Pilot = dict[str, Machine]


def install(machine: Machine, program: Path = COLLEGIUM_PROGRAM) -> None:
    """Put `collegium` on the path, within reach of all users. Only the machine's overlay changes."""
    folders = {folder for path in (REPOSITORY, sys.prefix, sys.base_prefix) for folder in Path(path).parents}
    for folder in folders:
        (own := machine.file(str(folder))).chmod(own.stat().st_mode | 0o001)
    (link := machine.file("/usr/local/bin/collegium")).unlink(missing_ok=True)
    link.symlink_to(program)


def write_records(folder: Path, pilot: Pilot) -> None:
    """Give each machine patients of its own."""
    with chdir(folder):
        write_stays = runpy.run_path(str(REPOSITORY / "examples/risk-model/make_data.py"))["write_stays"]
        for number, (name, machine) in enumerate(pilot.items()):
            write_stays(name + ".csv", range(number * PATIENTS, (number + 1) * PATIENTS))
            shutil.copy(
                name + ".csv", machine.file("/root/sample.csv" if name == "hub" else "/root/stays.csv")
            )


def write_notes(machine: Machine, patients: range) -> None:
    """Give a machine the LoRA variant's records, and a tiny model that needs no download."""
    rows = (f"P{each},note {each} {'wx'[each % 2] * 8},{'ab'[each % 2]}\n" for each in patients)
    machine.file("/root/notes.csv").write_text("".join(["patient_id,text,label\n", *rows]))
    random_llama.write(machine.file(MODEL))
    machine.run(f"chmod -R a+rX {MODEL}")


def at_both(pilot: Pilot, job: Callable[[Machine], object]) -> None:
    run_together(*(partial(job, pilot[name]) for name in HOSPITALS))


def run_json(machine: Machine, command: str) -> Any:
    return json.loads(machine.run(f"collegium {command} --json").splitlines()[-1])["data"]


def wait_for(machine: Machine, path: str, condition: str) -> Any:
    """Poll the hospital's API until a response meets a jq condition, and return that. Polling is no step."""
    output = machine.run(f"""
        token=$(cat /var/lib/collegium-hospital/api/operator.token)
        while ((SECONDS < {WAIT_S:.0f})); do
            response=$(curl -s -H "Authorization: Bearer $token" 127.0.0.1:8110/v1/{path}) || response=null
            if jq -ec 'select({condition})' <<< "$response" 2> /dev/null; then exit; fi
            sleep 2
        done
        echo "$response"; exit 1
    """)
    return json.loads(output)


def read_property(machine: Machine, name: str) -> set[str]:
    """Return the values that a systemd property has among a single hospital's services."""
    return set(machine.run(f"systemctl show --value -p {name} {SERVICES}").split())


def stop_services(machine: Machine) -> None:
    machine.run("systemctl stop collegium.target")
    until(lambda: read_property(machine, "MainPID") == {"0"}, WAIT_S, "the services to stop")


@pytest.fixture(scope="module")
def pilot(namespaces: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pilot]:
    folder, names = tmp_path_factory.mktemp("pilot"), ["hub", *HOSPITALS]
    with NetworkHosts.create(*names) as hosts, machines(folder, hosts, names, []) as created:
        for machine in created.values():
            install(machine)
        write_records(folder, created)
        yield created


def start_task(pilot: Pilot, task: str, approval_step: str) -> str:
    """Follow the guide with these two steps, until both hospitals have approved. Return the spec's digest."""
    hub, checks = pilot["hub"], {}
    (admin,) = re.findall("council member (0x[0-9a-fA-F]{40})", hub.follow(PAGE["hub"]))

    def join(machine: Machine) -> None:
        name = next(name for name in HOSPITALS if pilot[name] is machine)
        hub.copy(f"/root/{name}.invite", machine)
        output = machine.follow(PAGE["join"].replace("aurora", name))
        assert admin in output
        ((number, check),) = re.findall(r"enrolment (\d+)\D*((?:\d{5} ){5}\d{5})", output)
        checks[int(number)] = check

    at_both(pilot, join)
    first, second = sorted(checks)
    approval = PAGE["approve the enrolments"].replace(" 1 2 ", f" {first} {second} ")
    output = hub.follow(approval, CHECK_1=checks[first], CHECK_2=checks[second])
    output += hub.follow(task, MODEL=MODEL)
    digests = re.findall("council sign (0x[0-9a-f]{64})", output)
    hub.follow(PAGE["council signs"], typed="yes\n" * 3, DIGESTS=" ".join(digests))

    def approve(machine: Machine) -> None:
        tasks = wait_for(machine, "tasks", 'any(.items[]; .state == "offered")')["items"]
        machine.follow(approval_step, typed="yes\n")
        offered.update(each["spec_digest"] for each in tasks if each["state"] == "offered")

    offered: set[str] = set()
    at_both(pilot, approve)
    return offered.pop()


def fetch_models(pilot: Pilot, spec_digest: str) -> None:
    """Wait for the task's end, and check that both hospitals get the hub's latest model."""

    def fetch(machine: Machine) -> None:
        delivered = wait_for(machine, f"tasks/{spec_digest}/model", ".digest")
        machine.follow(PAGE["fetch"])
        assert file_digest(machine.file("/root/model/adapter.safetensors")) == delivered["digest"]

    at_both(pilot, fetch)
    (latest,) = (model for model in run_json(pilot["hub"], "api list_models")["items"] if model["is_latest"])
    for name in HOSPITALS:
        assert file_digest(pilot[name].file("/root/model/adapter.safetensors")) == latest["digest"]
        datasets = run_json(pilot[name], "hospital dataset")["items"]
        assert {(each["patients"], each["privacy_waived"]) for each in datasets} == {(PATIENTS, False)}


def test_each_hospital_gets_the_model_in_12_commands(pilot: Pilot) -> None:
    fetch_models(pilot, start_task(pilot, PAGE["task"], PAGE["hospital approves"]))
    assert PAGE.not_run == set()
    assert PAGE.commands_run <= MAX_COMMANDS
    pilot["aurora"].run("collegium predict ~/model ~/stays.csv")


def test_upgraded_machines_train_lora_under_new_contracts(pilot: Pilot) -> None:
    """Their deployment files claim an earlier version, and the new task has the number 1 again."""
    backdate = f"sed -i '/contract_version/s/{CONTRACT_VERSION}/{CONTRACT_VERSION - 1}/'"
    pilot["hub"].run(f"""
        collegium hub stop
        {backdate} /etc/collegium/deployment.json
        collegium hub upgrade
        systemctl daemon-reload
        rm ~/*.invite
    """)

    def upgrade(machine: Machine) -> None:
        stop_services(machine)
        machine.run(f"""
            {backdate} /var/lib/collegium-node/deployment.json
            collegium node upgrade
            collegium hospital upgrade
            systemctl daemon-reload
            rm -r ~/model
            collegium hospital init --model {MODEL}
        """)

    for number, machine in enumerate(pilot.values()):
        write_notes(machine, range(number * PATIENTS, (number + 1) * PATIENTS))
    at_both(pilot, upgrade)
    # One variant suffices to show several rounds.
    task = LORA_PAGE["task"].replace("--rounds 3", "--rounds 1")
    fetch_models(pilot, start_task(pilot, task, LORA_PAGE["hospital approves"]))
    for name in HOSPITALS:
        assert len(run_json(pilot[name], "hospital budget")["tasks"]) == 2
        tasks = wait_for(pilot[name], "tasks", '[.items[].state] == ["finished", "finished"]')["items"]
        (retired,) = (each["spec_digest"] for each in tasks if each["name"] == "readmission")
        pilot[name].run(f"collegium hospital refuse {retired}")


def test_single_hospital_is_one_service_of_three_users(pilot: Pilot) -> None:
    machine = pilot["aurora"]
    assert read_property(machine, "User") == {"collegium-node", "collegium-server", "collegium-hospital"}
    assert read_property(machine, "ActiveState") == {"active"}
    key = "/var/lib/collegium-node/node.key"
    signer = machine.run("systemctl show --value -p MainPID collegium-signer").strip()
    for unit, path, expected in (
        ("signer", key, "yes"),
        ("node", key, "no"),
        ("node", f"/proc/{signer}/root{key}", "no"),
    ):
        target = f"--target $(systemctl show --value -p MainPID collegium-{unit})"
        spaces = "--mount --user" if unit == "node" else "--mount"
        user = "setpriv --reuid collegium-node --regid collegium-node --keep-groups"
        command = (
            f"nsenter {target} {spaces} --preserve-credentials {user} test -r {path} && echo yes || echo no"
        )
        assert machine.run(command).strip() == expected
    stop_services(machine)
    key = machine.file("/var/lib/collegium-hospital/kit/startup/client.key")
    before = key.read_bytes()
    machine.run("collegium node join --invite ~/aurora.invite --start")
    assert wait_for(machine, "status", ".problems == []")["name"] == "aurora"
    assert (read_property(machine, "ActiveState"), key.read_bytes()) == ({"active"}, before)


def test_single_hospital_upgrades_both_roles(pilot: Pilot) -> None:
    machine, upgrade = pilot["boreas"], MAINTENANCE_PAGE["upgrade"]
    machine.follow(upgrade.replace("deploy/install.sh", "true"), ROLES="node hospital")
    assert wait_for(machine, "status", ".problems == []")["name"] == "boreas"
    assert read_property(machine, "ActiveState") == {"active"}


def test_single_hospital_renews_its_key_with_an_invite(pilot: Pilot) -> None:
    machine = pilot["aurora"]
    old_key = wait_for(machine, "status", ".problems == []")["key_fingerprint"]
    machine.run("collegium node invite aurora --out ~/renewal.invite")
    key = run_json(machine, "hospital renew --invite ~/renewal.invite")["key_fingerprint"]
    assert key != old_key
    until(lambda: run_json(machine, "node hospital")["hospitals"][0]["is_connected"], WAIT_S, "the site")
    assert run_json(machine, "node hospital")["hospitals"][0]["key_fingerprint"] == key


def test_single_hospital_is_restored_onto_a_new_machine(pilot: Pilot, tmp_path: Path) -> None:
    old, page = pilot["boreas"], MAINTENANCE_PAGE
    key = wait_for(old, "status", ".problems == []")["key_fingerprint"]
    recipient = old.follow(page["key"], ROLE="node").strip()
    old.follow(page["node backup"] + page["hospital backup"], RECIPIENT=recipient)
    stop_services(old)
    old.run("tar -cf ~/state.tar -C /var/lib/collegium-hospital state")
    backups = "backup.key", "node-backup.zip.age", "hospital-backup.zip.age"

    with boot(tmp_path, old.host, old.file("/etc/hosts").read_text()) as new:
        install(new)
        for file in (*backups, "boreas.invite", "notes.csv", "state.tar"):
            old.copy(f"/root/{file}", new)
        old.copy(MODEL, new)
        new.run(f"chmod -R a+rX {MODEL}")
        new.follow(page["single hospital restore"].replace("aurora", "boreas"), MODEL=MODEL)
        assert wait_for(new, "status", '.problems == ["paused"]')["key_fingerprint"] == key
        new.run("tar -xf ~/state.tar -C /srv; collegium hospital budget --recover --old-state /srv/state")
        new.follow(page["hospital resumes"])
        until(lambda: new.attempt("collegium node doctor")[0] == 0, WAIT_S, "the node")
        assert read_property(new, "ActiveState") == {"active"}
        stop_services(new)
