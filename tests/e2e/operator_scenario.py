"""Follows the operator guide against a real hub and chain, then fuzzes both APIs.

The network's server listens on port 443. The hospital cannot resolve its name, and reaches it only through a
proxy with a password. A second network is simulated. `test_operator_guide` provides the namespaces.
"""

import csv
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings, strategies
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi import checks

from collegium.common.machine.api.tokens import Scope
from contracts.digests import file_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit
from contracts.protocol.invite import Invite
from deploy.consortium.deployed.consortium import InnerMode, LocalDeployment
from deploy.consortium.deployed.council import council_approval
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import BIN
from deploy.consortium.layout import RunLayout
from deploy.demo import toy_data
from deploy.demo.profile import TINY
from deploy.node.setup import NodeOptions, set_up_node
from tests.deploy.pages import Page
from tests.support.consortium import create_demo_consortium
from tests.support.operator_api import authorize
from tests.support.tinyproxy import running_tinyproxy

PAGE = Page("operator-api.md")
PORTS = {"hospital": 8110, "node": 8111}
TIMEOUT_S = 600
CHECKS = [
    not_a_server_error,
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_schema_conformance,
]


class Operators:
    """Runs the guide's steps in one folder, which stands for the files that the operators exchange."""

    def __init__(self, folder: Path, *machines: str) -> None:
        self.folder = folder
        self.variables = {
            f"{machine.upper()}_TOKEN": (folder / machine / "api/operator.token").read_text().strip()
            for machine in machines
        }

    def run(self, commands: str) -> Any:
        """Run commands with the guide's functions, and return the last response."""
        script = f"{PAGE['connect']}{{\n{commands}\n}} | jq -s last"
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.folder,
            env=os.environ | self.variables,
            capture_output=True,
            text=True,
            check=False,
        )
        sys.stdout.write(f"{commands.strip()}\n  {' '.join(done.stdout.split())[:2000]} {done.stderr}\n")
        assert done.returncode == 0
        return json.loads(done.stdout)

    def step(self, name: str, **variables: str) -> Any:
        self.variables |= variables
        return self.run(PAGE[name])

    def job(self, name: str) -> Any:
        job = self.step(name)
        assert job["state"] == "succeeded"
        return job["result"]


def wait_until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(2)


def init(machine: str, folder: Path, *options: str, **variables: str) -> Any:
    command = [BIN / "collegium", machine, "init", f"--folder={folder / machine}", *options, "--json"]
    return json.loads(subprocess.check_output(command, env=os.environ | variables))["data"]


def install_and_start(hub: LocalHub, folder: Path, proxy_url: str) -> None:
    secret = hub.client.invite_network("aurora", group=2, ttl_s=3600).secret
    deployment = Deployment.parse(hub.layout.deployment.read_bytes())
    addresses, hub_ca = hub.addresses, hub.layout.superlink_certificate.read_text()
    invite = Invite(
        network="aurora", secret=secret, hub_url=addresses.hub_url, hub_ca=hub_ca, deployment=deployment
    )
    # The demo's SuperLink has an address of its own, for which `init` has no option.
    extra = {"superlink_url": addresses.superlink_url, "api": {"port": PORTS["node"]}}
    network, server = {"sites": [{"name": "hospital-1"}]}, ("fl.aurora.example", 443)
    (folder / "node").mkdir()
    set_up_node(
        folder / "node", invite, NodeOptions(addresses.rpc_url, network, server, extra_settings=extra), None
    )
    node = init("node", folder, "--server-port=443")
    hub.client.approve_enrolment(node["enrolment"], node["check_number"])
    with council_approval(
        hub.client, hub.layout, Admit(node=node["address"], signer=node["address"], group=2)
    ):
        hub.wait_for_flower_keys(2)
    hub.supervisor.launch("node", [BIN / "collegium", "node", "start", f"--config={folder / 'node'}"])
    hub.supervisor.wait_for(
        lambda: hub.addresses.host.accepts_connections(PORTS["node"]), "the node's API", TIMEOUT_S
    )
    Operators(folder, "node").step("invite")
    init("hospital", folder, f"--invite={folder / 'hospital-1.invite'}", "--threads=1", https_proxy=proxy_url)
    shutil.copytree(hub.layout.folder / "random-llama", folder / "hospital/import/random-llama")
    without_name = ("unshare", "--mount", "sh", "-c", 'umount /etc/hosts && exec "$@"', "sh")
    start = (BIN / "collegium", "hospital", "start", f"--config={folder / 'hospital'}")
    hub.supervisor.launch("hospital", [*without_name, *start])
    hub.supervisor.wait_for(
        lambda: all(hub.addresses.host.accepts_connections(port) for port in PORTS.values()),
        "the APIs",
        TIMEOUT_S,
    )


def write_notes(folder: Path) -> None:
    toy_data.build(2, folder / "export", ["aurora"], 1)
    lines = (folder / "export/aurora/hospital-1/train.jsonl").read_text().splitlines()
    with (folder / "notes.csv").open("w", newline="") as file:
        csv.writer(file).writerows([json.loads(lines[0]), *(json.loads(line).values() for line in lines)])


def renew_key(operators: Operators) -> None:
    old_key = operators.step("status")["key_fingerprint"]
    operators.step("invite")
    assert operators.job("renew") == operators.job("renew") != {"key_fingerprint": old_key}
    wait_until(lambda: operators.run("node_api status")["problems"] == [])


def take_part(operators: Operators, hub: LocalHub) -> None:
    wait_until(lambda: operators.step("pending")["items"])
    (pending,) = operators.step("pending")["items"]
    assert operators.step("review", DIGEST=pending["spec_digest"])["state"] == "offered"
    assert operators.step("waive", DISCLOSURE=operators.step("disclosure")["disclosure_digest"])["is_waived"]
    operators.job("hospital approves")
    write_notes(operators.folder)
    assert operators.job("records")["rejected"] == []
    doctor = operators.job("doctor")
    assert doctor["is_ok"]
    assert {"server", "trial round"} <= {check["name"] for check in doctor["checks"]}
    assert not list(operators.folder.glob("hospital/api/tmp/*/upload"))

    # The round must work with new keys on both machines, and without a restart.
    renew_key(operators)
    signer = operators.job("rotate")["signer"]
    wait_until(lambda: operators.run("node_api activity || true").get("signer") == signer)
    operators.variables["TERMS"] = operators.step("terms")["terms_digest"]
    operators.job("node approves")
    wait_until(lambda: operators.step("progress")["rounds_played"])
    wait_until(lambda: next(hub.client.rounds(1)).phase.closed)
    (closed,) = hub.client.rounds(1)
    assert (len(closed.proposals), closed.faults) == (2, ())
    operators.job("download")
    for name in ("adapter.safetensors", "adapter_model.safetensors"):
        assert file_digest(operators.folder / name) == closed.aggregate_digest


def do_routine_tasks(operators: Operators) -> None:
    assert operators.step("pause")["problems"] == ["paused"]
    assert operators.step("policy")["min_records"] == 50
    record = (operators.folder / "hospital/records/notes/train.jsonl").read_text().splitlines()[0]
    (operators.folder / "record.jsonl").write_text(record)
    (notice,) = operators.step("withdraw")["notices"]
    assert operators.step("report withdrawal", NOTICE=json.dumps(notice))["published_rounds"] == [1]
    assert operators.step("hub token")["expires_unix_s"] > time.time() + 300 * 86_400
    headers = {"Authorization": f"Bearer {operators.step('token')['secret']}"}
    own, other = (httpx.get(f"http://127.0.0.1:{port}/metrics", headers=headers) for port in PORTS.values())
    assert 'collegium_site_connected{site="hospital-1"} 1.0' in own.text
    assert other.status_code == 401
    operators.run("node_api hospitals/hospital-2 -X PUT --json '{}'")
    operators.step("remove")
    wait_until(lambda: operators.step("status")["connection"]["code"] == "not_a_member")


def fuzz(operation: Any, settings_file: Path, known: dict[str, object]) -> None:
    """Send valid and invalid requests with each scope, and with ids that exist as well as random ones."""
    (required,) = operation.definition.raw["security"][0]["HTTPBearer"]
    tokens = {scope: authorize(settings_file, scope) for scope in Scope}
    cases = strategies.one_of(
        operation.as_strategy(generation_mode=mode) for mode in schemathesis.GenerationMode
    )

    @settings(
        max_examples=100 if os.environ.get("COLLEGIUM_DEEP") == "1" else 10,
        deadline=None,
        database=None,
        derandomize=True,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(cases, strategies.booleans())
    def send(case: Any, is_random: bool) -> None:
        if not is_random and case.path_parameters:
            case.path_parameters = {
                name: known.get(name, value) for name, value in case.path_parameters.items()
            }
        for scope in Scope:
            response = case.call_and_validate(headers=tokens[scope], checks=CHECKS, timeout=TIMEOUT_S)
            if scope == required:
                return
            assert response.status_code in (401, 403, 404, 405)

    send()


def main(folder: Path) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    (layout := RunLayout(folder / "run")).make()
    profile = replace(TINY, networks=("boreas",)).with_terms(min_seats=2)
    run = LocalDeployment(layout, inner=InnerMode.SIMULATOR)
    with running_tinyproxy(folder, 443) as proxy_url:
        try:
            simulated = run.start(create_demo_consortium(profile, layout, folder / "models"))
            install_and_start(run.hub, folder, proxy_url)
            simulated.create_task()
            operators = Operators(folder, *PORTS)
            wait_until(lambda: not operators.step("status")["problems"])
            take_part(operators, run.hub)
            do_routine_tasks(operators)
            assert PAGE.not_run == set()
            known = {"digest": operators.variables["DIGEST"], "task": 1, "name": "hospital-2"}
            for machine, port in PORTS.items():
                schema = schemathesis.openapi.from_url(f"http://127.0.0.1:{port}/openapi.json")
                schema.config.generation.update(with_security_parameters=False)
                for operation in (result.ok() for result in schema.get_all_operations()):
                    if "security" in operation.definition.raw:
                        fuzz(operation, folder / machine / f"{machine}.toml", known)
        finally:
            run.hub.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
