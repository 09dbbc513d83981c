"""``docs/how-to/deploy-network.md``, command by command: two networks of two hospitals.

The page speaks of the network aurora and of hospital-1; for the others, these names are replaced.
"""

import csv
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from contracts.digests import file_digest
from deploy.demo import random_llama, toy_data
from tests.deploy.consortium import CERTIFICATE, MEMBERS, WAIT_S, Consortium, consortium
from tests.deploy.machines import SOURCES, Machine
from tests.deploy.pages import Page, commands_in
from tests.support.flower_rig import until

pytestmark = pytest.mark.timeout(3600)

PAGE = Page("deploy-network.md")
NETWORKS = ("aurora", "boreas")
SITES = [(network, number) for network in NETWORKS for number in (1, 2)]
MODEL = "/srv/random-llama"
OTHER_MODEL = "/srv/other-llama"
"""The model that the second network's hospitals start with."""
ROUND_S = 1_500.0
_DIGEST = r"0x[0-9a-f]{64}"


@dataclass
class Operator:
    """Runs the guide's steps on one machine, with the names of its network and hospital."""

    machine: Machine
    network: str
    number: int = 1

    def step(self, name: str, *, typed: str = "", **variables: str) -> str:
        """Run a step and return its output. Only the installation can reach package registries."""
        output = []
        for command in commands_in(self.commands(name)):
            online = command.startswith("/opt/collegium/bin/pip")
            output.append(self.machine.run(command, typed=typed, online=online, **variables))
        return "".join(output)

    def commands(self, name: str) -> str:
        """A step with this operator's names."""
        text = PAGE[name].replace("aurora", self.network)
        text = text.replace("--group 1", f"--group {NETWORKS.index(self.network) + 1}")
        return text if self.number == 1 else text.replace("hospital-1", f"hospital-{self.number}")


def site(deployed: Consortium, network: str, number: int) -> Operator:
    return Operator(deployed.machines[f"{network}{number}"], network, number)


def council_signs(deployed: Consortium, output: str) -> None:
    (digest,) = set(re.findall(rf"council approve ({_DIGEST})", output))
    environment = "".join(line + "\n" for line in commands_in(deployed.page["member signs"])[:3])
    for member in MEMBERS[:2]:
        commands = environment + PAGE["member approves"]
        deployed.machines["council"].run(commands, typed="yes\n", HOME=f"/root/{member}", DIGEST=digest)


def prepare(operator: Operator, like: Machine | None) -> None:
    """Prepare a machine, copying the packages from the machine ``like`` to save installation time."""
    operator.step("prepare")
    if like is not None:
        subprocess.run(
            ["cp", "-a", like.file("/opt/collegium/lib"), operator.machine.file("/opt/collegium")], check=True
        )


def join(deployed: Consortium, folder: Path, network: str) -> str:
    """Set up a network's node, get it admitted, and return its CA fingerprint."""
    hub, node = Operator(deployed.hub, network), Operator(deployed.machines[network], network)
    for machine in deployed.machines.values():
        with machine.file("/etc/hosts").open("a") as hosts:
            hosts.write(f"{node.machine.host.address} fl.{network}.example\n")
    hub.step("invite")
    deployed.hub.copy(f"/root/{network}.invite", node.machine)
    prepare(node, None if network == NETWORKS[0] else deployed.machines[NETWORKS[0]])
    shutil.copy(folder / CERTIFICATE, node.machine.file("/root/chain.pem"))
    output = node.step("node", COLLEGIUM_CA_FILE="/root/chain.pem")
    (check_code,) = re.findall(r"(?:\d{5} ){5}\d{5}", output)
    number = str(NETWORKS.index(network) + 1)
    council_signs(deployed, hub.step("approve the enrolment", ENROLMENT=number, CHECK=check_code))
    return fingerprint_in(output)


def fingerprint_in(output: str) -> str:
    found = re.search(r"fingerprint[^:\n]*:\s+(\S+)", output)
    assert found, output
    return found[1]


def connect(deployed: Consortium, folder: Path, network: str, number: int, ca_fingerprint: str) -> None:
    """Set up a hospital and start its site."""
    hospital, name = site(deployed, network, number), f"hospital-{number}"
    prepare(hospital, None if (network, number) == SITES[0] else site(deployed, *SITES[0]).machine)
    shutil.copytree(folder / "records" / network / name, hospital.machine.file("/srv/records"))
    random_llama.write(hospital.machine.file(MODEL))
    random_llama.write(other := hospital.machine.file(OTHER_MODEL))
    (other / "config.json").write_text((other / "config.json").read_text() + "\n")
    hospital.machine.run(f"chmod -R a+rX {MODEL} {OTHER_MODEL}; chmod -R go= /srv/records")
    model = MODEL if network == NETWORKS[0] else OTHER_MODEL
    key = fingerprint_in(hospital.step("hospital", CA_FINGERPRINT=ca_fingerprint, MODEL=model))
    node = Operator(deployed.machines[network], network, number)
    request = f"{name}.request.zip"
    hospital.machine.copy(
        f"/var/lib/collegium-hospital/kit/request/{request}", node.machine, f"/root/{request}"
    )
    signed_file = re.search(r"/\S+\.signed\.zip", node.step("certify", KEY=key))
    assert signed_file
    node.machine.copy(signed_file[0], hospital.machine, f"/var/lib/collegium-hospital/{name}.signed.zip")
    hospital.step("hospital starts")


@pytest.fixture(scope="module")
def deployed(namespaces: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder = tmp_path_factory.mktemp("networks")
    toy_data.build(1, folder / "records", NETWORKS, 2)
    with consortium(folder, *NETWORKS, *(f"{network}{number}" for network, number in SITES)) as created:
        ca_fingerprints = {network: join(created, folder, network) for network in NETWORKS}
        for network, number in SITES:
            connect(created, folder, network, number, ca_fingerprints[network])
        yield created


def execute_create_task(deployed: Consortium) -> None:
    """Create the task from the first hospital's machine, with a sample of its records."""
    author = site(deployed, *SITES[0])
    records = [json.loads(line) for line in author.machine.file("/srv/records/train.jsonl").open()]
    with author.machine.file(f"{SOURCES}/notes.csv").open("w", newline="") as file:
        csv.writer(file).writerows([records[0].keys(), *(record.values() for record in records)])
    deployed.hub.copy("/var/lib/collegium/tokens/admin", author.machine, "/root/token")
    deployed.hub.copy("/etc/collegium/tls/ca.pem", author.machine, "/root/ca.pem")
    hub_variables = {"COLLEGIUM_URL": "https://hub.example.org", "COLLEGIUM_TOKEN_FILE": "/root/token"}
    council_signs(
        deployed, author.step("task", MODEL=MODEL, COLLEGIUM_CA_FILE="/root/ca.pem", **hub_variables)
    )
    until(lambda: deployed.request("GET", "/v1/tasks/1").is_success, WAIT_S, "the task")


def approve(deployed: Consortium, network: str) -> None:
    node = Operator(deployed.machines[network], network)

    def are_connected() -> bool:
        return "hospitals: all " in node.machine.attempt("collegium node doctor")[1]

    until(are_connected, WAIT_S, f"the hospitals of {network}")
    code, output = node.machine.attempt(node.commands("node approves"), typed="yes\n")
    assert code == 3, output
    assert "collegium hospital approve" in output
    for number in (1, 2):
        site(deployed, network, number).step("hospital approves", typed="yes\n")
    if network != NETWORKS[0]:
        code, output = node.machine.attempt(node.commands("node approves"), typed="yes\n")
        assert code == 3, output
        assert "hospital fetch-model" in output
        for number in (1, 2):
            hospital = site(deployed, network, number)
            hospital.machine.run(f"{hospital.commands('hospital fetches the model').strip()} --path {MODEL}")
    node.step("node approves", typed="yes\n")
    assert "trial round" in site(deployed, network, 1).step("hospital doctor")


def test_task_runs_from_draft_to_fetched_adapter(deployed: Consortium) -> None:
    execute_create_task(deployed)
    for network in NETWORKS:
        approve(deployed, network)

    def is_closed() -> bool:
        return deployed.request("GET", "/v1/tasks/1/rounds/1").json().get("phase") in (
            "final",
            "rejected",
            "aborted",
        )

    until(is_closed, ROUND_S, "the first round")
    first = deployed.request("GET", "/v1/tasks/1/rounds/1").json()
    assert (first["phase"], len(first["proposals"]), first["faults"]) == ("final", len(NETWORKS), [])
    node = Operator(deployed.machines[NETWORKS[1]], NETWORKS[1])
    node.step("fetch")
    models = {
        each["aggregate_digest"] for each in deployed.request("GET", "/v1/tasks/1/rounds").json()["items"]
    }
    assert file_digest(node.machine.file("/root/trained/adapter.safetensors")) in models
    assert not list(node.machine.file("/opt/collegium/lib").glob("*/site-packages/torch"))


def test_every_guide_step_was_run_and_command_counts_match() -> None:
    assert PAGE.not_run == set()
    counted = {
        ("node",): 4,
        ("hospital", "hospital starts"): 3,
        ("task", "member approves", "hospital approves", "node approves", "fetch"): 6,
    }
    assert {steps: sum(len(commands_in(PAGE[step])) for step in steps) for steps in counted} == counted
