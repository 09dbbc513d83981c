"""Every operation of a hospital and a node: its route, its command, its scope, and its audit row."""

import json
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import wraps
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import click
import httpx
import pytest
from fastapi.testclient import TestClient
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.cli.plugins import load_command
from collegium.common.access.audit_log import AuditLogRow
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.operations.declaration import InBody, Operation, get_input
from deploy.node import api as node_api
from deploy.node import cli as node_cli
from deploy.node.operations import OPERATIONS as NODE_OPERATIONS
from tests.support.node_settings import set_settings, write_hospital_settings
from tests.support.operator_api import authorize, open_client
from tests.support.task_specs import task_spec
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_global.keys import create_key
from tier_local.hospital import api as hospital_api
from tier_local.hospital import cli as hospital_cli
from tier_local.hospital.operations import OPERATIONS as HOSPITAL_OPERATIONS
from tier_local.site.policy.approval import store_offered_task
from tier_local.site.policy.defaults import build_default_policy, write_policy

SPEC = task_spec()
OPERATIONS = {"hospital": HOSPITAL_OPERATIONS, "node": NODE_OPERATIONS}
ALL = [(role, each) for role, operations in OPERATIONS.items() for each in operations]
HANDWRITTEN = {"hospital": {"leakage"}, "node": {"join", "renew", "flock"}}
VERBS = {"init", "start", "stop", "backup", "restore", "upgrade"}
COMMANDS = {"hospital": hospital_cli, "node": node_cli}
FIRST_CHANGES = (
    "tier_local.nvflare.provisioning.hospital.init_hospital",
    "tier_local.hospital.cli.run_site",
    "tier_local.hospital.cli.supervise_services",
    "deploy.node.setup.set_up_node",
    "deploy.node.cli.run_node",
    "collegium.common.machine.maintenance.stop_services",
)
"""What `init`, `start` and `stop` do first."""
WITHOUT_ROUTE = {
    # They take a path on the machine, or a key.
    "hospital": {"recover_privacy_budget", "cache_model", "recalibrate_run"},
    "node": {
        "accept_restored_chain",
        "validate_adapter",
        "submit_message",
        "consent_to_member",
        "set_payee",
        "transfer_group",
    },
}
UNAUDITED = {
    "run_doctor",
    "forecast_task",
    "preview_dataset",
    "list_columns",
    "inspect_plugin",
    "cache_model",
    "recalibrate_run",
    "validate_adapter",
}
"""Apart from GET, these alone change nothing of an installation."""
DOWNLOAD = "download_export"
"""It changes nothing and has no command, but the log must say who took a model."""
VALUES: dict[str, Any] = {
    **dict.fromkeys(
        ("digest", "disclosure_digest", "terms_digest", "task_digest", "parent_digest"), SPEC.digest
    ),
    **dict.fromkeys(("task", "token_id", "records"), 1),
    **dict.fromkeys(("member", "payee", "successor"), CONFIG["address"]),
    "name": "south",
    "file": "task.json",
}
"""Valid values of the required inputs."""


def select(cases: list[tuple[str, Operation]]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(
        ("role", "operation"), cases, ids=[f"{role} {each.name}" for role, each in cases]
    )


@dataclass
class Machine:
    """An installation, and both ways to call its operations with valid arguments."""

    role: str
    file: Path
    client: TestClient
    scratch: Path

    def request(self, operation: Operation, headers: dict[str, str] | None = None) -> httpx.Response:
        method, path = str(operation.route).split()
        body = {
            name: VALUES[name]
            for name, each in operation.inputs.items()
            if isinstance(get_input(each), InBody) and each.default is each.empty and name != "changes"
        }
        query = {"adapter": "shared"} if operation.name == DOWNLOAD else None
        return self.client.request(method, path.format(**VALUES), params=query, json=body, headers=headers)

    def run(self, operation: Operation) -> dict[str, Any]:
        files = dict.fromkeys(("file", "changes"), self.scratch / "empty.json")
        words = [
            (VALUES | files)[word.strip("[]").lower()] if word.isupper() else word
            for word in str(operation.command).split()
        ]
        words += {
            "renew_certificate": ["--invite", files["file"]],
            "invite_hospital": ["--out", self.scratch / "out"],
            "create_hub_token": ["--out", self.scratch / "out"],
            "submit_message": ["--task=1", "--payer-key-file", self.scratch / "payer.key"],
            "report_withdrawal": ["--task=1", "--round=1", "--records=1"],
            "upload_dataset": ["--task", SPEC.digest],
            "approve_task": ["--task=1" if self.role == "node" else "--dataset=south"],
            "fetch_model": ["--task=1", "--out", self.scratch]
            if self.role == "node"
            else ["--task", SPEC.digest],
        }.get(operation.name, [])
        done = CliRunner().invoke(
            COMMANDS[self.role].app, [*map(str, words), f"--config={self.file}", "--json"]
        )
        assert done.stdout, (done.stderr, done.exception)
        return json.loads(done.stdout)

    def read_files(self) -> dict[Path, bytes]:
        files = (each for each in self.file.parent.rglob("*") if each.is_file())
        return {each: each.read_bytes() for each in files if not each.name.startswith("api.sqlite")}

    def read_log(self) -> list[tuple[str, str, str | None]]:
        return [
            (row.operation, row.outcome, row.reason)
            for row in ApiStore(self.file).list_events(None, 99).items
        ]


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("machines")
    for name in ("hospital", "node", "scratch"):
        (folder / name).mkdir()
    write_hospital_settings(folder / "hospital", data_folder="records")
    write_policy(folder / "hospital/policy/policy.json", build_default_policy("north"))
    store_offered_task(folder / "hospital/state", SPEC)
    set_settings(
        folder / "node/node.toml", **CONFIG, network={"name": "aurora", "sites": [{"name": "north"}]}
    )
    (folder / "scratch/empty.json").write_text("{}")
    create_key(folder / "scratch/payer.key")
    return folder


@pytest.fixture
def machine(role: str, templates: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    monkeypatch.setattr("collegium.common.database.engine.LOCK_TIMEOUT_S", 0.05)
    shutil.copytree(templates, tmp_path, dirs_exist_ok=True)
    file, api = tmp_path / role / f"{role}.toml", {"hospital": hospital_api, "node": node_api}[role].API
    return Machine(role, file, open_client(api, file), tmp_path / "scratch")


@pytest.fixture
def seen_logs(operation: Operation, machine: Machine) -> Iterator[list[object]]:
    """Replace an operation's function, and yield the audit log as it was at each of its calls.

    Its dialogue is skipped, because a node's would need the chain.
    """
    seen: list[object] = []

    @wraps(operation.function)
    def function(**_: object) -> None:
        seen.append(machine.read_log())
        raise MachineStateError("it was reached", "reached")

    original = replace(operation)
    # Routes and commands hold on to the operation, which is frozen.
    vars(operation).update(function=function, ask=None)
    yield seen
    vars(operation).update(function=original.function, ask=original.ask)


@pytest.mark.parametrize("role", OPERATIONS)
def test_each_operation_has_its_route_and_its_command(role: str, machine: Machine) -> None:
    operations, paths = OPERATIONS[role], machine.client.get("/openapi.json").json()["paths"]
    routes = {
        f"{method.upper()} {path}": each["operationId"]
        for path in paths
        for method, each in paths[path].items()
    }
    assert {each.route: each.name for each in operations if each.route}.items() <= routes.items()
    assert {route.split()[0] for route in routes.keys() - {each.route for each in operations}} == {"GET"}
    assert {each.name for each in operations if each.route is None} == WITHOUT_ROUTE[role]

    group = load_command(role)
    assert isinstance(group, click.Group)
    declared = {each.command.split()[0] for each in operations if each.command}
    assert group.commands.keys() - VERBS == declared | HANDWRITTEN[role]
    assert [each.name for each in operations if each.audit and not each.command] in ([], [DOWNLOAD])


def test_only_what_changes_nothing_is_not_audited() -> None:
    changing = [each for _, each in ALL if not str(each.route).startswith("GET ")]
    assert {each.name for each in changing if each.audit is None} == UNAUDITED
    assert [each.name for _, each in ALL if each.is_emergency] == ["pause"]


@select([(role, each) for role, each in ALL if each.route])
def test_a_route_needs_its_scope(
    operation: Operation, machine: Machine, seen_logs: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    # The last request may still be writing its audit row when the next token is created.
    monkeypatch.setattr("collegium.common.database.engine.LOCK_TIMEOUT_S", 10)
    assert machine.request(operation, {"Authorization": "Bearer wrong"}).status_code == 401
    for scope in Scope:
        is_enough = scope.includes(operation.scope) or (scope is Scope.REVIEW and operation.for_reviewers)
        code = machine.request(operation, authorize(machine.file, scope)).json()["code"]
        assert (code, len(seen_logs)) == (("reached", 1) if is_enough else ("not_allowed", 0))
        seen_logs.clear()


CHANGES = [(role, each) for role, each in ALL if each.audit and each.name != DOWNLOAD]


@select(CHANGES)
def test_both_ways_write_the_same_row_before_a_change(
    operation: Operation, machine: Machine, seen_logs: list[object]
) -> None:
    action = str(operation.audit).format(**VALUES)
    attempt = [(action, "started", None), (action, "refused", "reached")]
    assert machine.run(operation)["error"]["code"] == "reached"
    assert (seen_logs.pop(), machine.read_log()) == (attempt[:1], attempt)
    if operation.route:
        assert machine.request(operation).json()["code"] == "reached"
        assert (seen_logs.pop(), machine.read_log()) == (attempt + attempt[:1], 2 * attempt)


@select([(role, each) for role, each in CHANGES if not each.is_emergency])
def test_nothing_changes_while_the_audit_log_is_locked(
    operation: Operation, machine: Machine, seen_logs: list[object]
) -> None:
    before = machine.read_files()
    with closing(sqlite3.connect(machine.file.with_name("api") / "api.sqlite", isolation_level=None)) as log:
        log.execute("BEGIN IMMEDIATE")
        assert machine.run(operation)["error"]["code"] == "unavailable"
        if operation.route:
            assert machine.request(operation).status_code == 503
    assert (seen_logs, machine.read_files(), machine.read_log()) == ([], before, [])


def run_verb(machine: Machine, verb: str, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Run `init`, `start` or `stop` up to its first change, and return the audit log if it got there."""
    seen: list[object] = []

    def change(*_: object, **__: object) -> None:
        seen.append(machine.read_log())
        raise MachineStateError("it was reached", "reached")

    for name in FIRST_CHANGES:
        monkeypatch.setattr(name, change)
    words = [verb, f"--config={machine.file}"]
    if verb == "init":
        invite = SimpleNamespace(name="north", network="aurora", ca_fingerprint="ab" * 32)
        monkeypatch.setattr(COMMANDS[machine.role], "_read_invite", lambda _: invite)
        words = [verb, f"--folder={machine.file.parent}", f"--invite={machine.scratch / 'empty.json'}"]
        if machine.role == "node":
            words += ["--site=north", "--rpc-url=http://127.0.0.1:1", "--server-host=localhost"]
    CliRunner().invoke(app, [machine.role, *words])
    return seen


@pytest.mark.parametrize("role", OPERATIONS)
@pytest.mark.parametrize("verb", ["init", "start", "stop"])
def test_a_verb_writes_its_row_before_a_change(
    verb: str, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    if verb == "init":
        shutil.rmtree(machine.file.parent)
    assert run_verb(machine, verb, monkeypatch) == [[(verb, "started", None)]]
    assert machine.read_log()[1:] == ([] if verb == "start" else [(verb, "refused", "reached")])


@pytest.mark.parametrize("role", OPERATIONS)
@pytest.mark.parametrize("verb", ["init", "start", "stop"])
@pytest.mark.parametrize("is_broken", [False, True])
def test_a_machine_starts_and_stops_without_its_audit_log_but_is_not_set_up(
    verb: str, is_broken: bool, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    if verb == "init":
        machine.file.unlink()
    with closing(sqlite3.connect(machine.file.with_name("api") / "api.sqlite", isolation_level=None)) as log:
        log.execute(f"DROP TABLE {AuditLogRow.__tablename__}" if is_broken else "BEGIN IMMEDIATE")
        monkeypatch.setattr(Machine, "read_log", lambda _: [])
        assert len(run_verb(machine, verb, monkeypatch)) == (verb != "init")


@pytest.mark.parametrize("role", ["hospital"])
@pytest.mark.parametrize(
    "words", [["waive", "south", "--yes"], ["approve", SPEC.digest, "--dataset=south", "--yes"]]
)
def test_a_dialogue_changes_nothing_either(machine: Machine, words: list[str]) -> None:
    before = machine.read_files()
    with closing(sqlite3.connect(machine.file.with_name("api") / "api.sqlite", isolation_level=None)) as log:
        log.execute("BEGIN IMMEDIATE")
        assert CliRunner().invoke(hospital_cli.app, [*words, f"--config={machine.file}"]).exit_code == 1
    # The dialogue's forecast is only a cache.
    after = {
        path: data
        for path, data in machine.read_files().items()
        if path.parent.name not in ("forecasts", "models")
    }
    assert after == before


@pytest.mark.parametrize("role", ["hospital"])
@pytest.mark.parametrize(
    "words",
    [
        ["dataset", "--revoke-tasks"],
        ["token", "--create=a", "--revoke=1"],
        ["waive", "a", "--revoke", "--yes"],
    ],
)
def test_options_of_another_form_are_refused(machine: Machine, words: list[str]) -> None:
    done = CliRunner().invoke(hospital_cli.app, [*words, f"--config={machine.file}", "--json"])
    assert (json.loads(done.stdout)["error"]["code"], machine.read_log()) == ("bad_usage", [])


@pytest.mark.parametrize("role", ["node"])
def test_the_log_gets_no_key_and_no_secret(machine: Machine) -> None:
    by_name = {each.name: each for each in NODE_OPERATIONS}
    machine.run(by_name["submit_message"])
    secret = machine.run(by_name["create_token"])["data"]["secret"]
    log = machine.client.get("/v1/audit").text
    assert "payer_key" in log
    assert secret not in log
    assert (machine.scratch / "payer.key").read_text().strip().removeprefix("0x") not in log


@pytest.mark.parametrize("role", ["hospital"])
def test_an_upload_holds_no_shared_thread(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    held = []

    async def receive(*_: object) -> None:
        held.append(anyio.to_thread.current_default_thread_limiter().borrowed_tokens)
        raise MachineStateError("it was reached", "reached")

    monkeypatch.setattr("collegium.common.machine.operations.routes._RequestBody._receive", receive)
    machine.client.put(f"/v1/tasks/{SPEC.digest}/approval?dataset=south", content=b"adapter")
    assert held == [0]


@pytest.mark.parametrize("role", ["hospital"])
def test_a_command_deletes_its_copy_and_those_of_killed_commands(machine: Machine) -> None:
    (left := machine.file.with_name("staging") / "killed").mkdir(parents=True)
    (left / "records.csv").touch()
    renew = next(each for each in HOSPITAL_OPERATIONS if each.name == "renew_certificate")
    assert machine.run(renew)["error"]["code"] == "invalid_invite"
    assert list(left.parent.iterdir()) == []


def test_the_commands_import_nothing_that_a_started_service_would_keep_in_vain() -> None:
    heavy = "{'fastapi', 'sqlalchemy', 'torch', 'nvflare'}"
    script = f"import sys, deploy.node.cli, tier_local.hospital.cli; print(*{heavy} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", script], text=True).strip() == ""
