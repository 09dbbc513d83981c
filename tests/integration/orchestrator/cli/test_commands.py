"""CLI commands for tokens, node sign-in and watching, against a real server.

Each command prints one JSON envelope, exits with the code for its outcome and shows no secret.
"""

import json
import re
import stat
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.client.api import Client
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from contracts.digests import sha256_digest
from orchestrator.cli.api import fetch_operations
from orchestrator.events.feed import EventFeed
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.identity.sessions import SessionService
from orchestrator.web.access.principal import Principal
from orchestrator.worker.retention import is_referenced
from tests.support.node_settings import set_settings
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig
from tests.support.orchestrator_rig import INITIAL_ADAPTER, NETWORKS, task_spec
from tests.support.orchestrator_server import serving
from tests.support.plugins import make_wheel
from tests.support.task_specs import changed
from tier_global.flower.bundle import installed_bundle
from tier_global.node import hub_link as node_side

NODE = NETWORKS[0]
DEADLINE_S = 60.0


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    (tmp_path / "hub").mkdir()
    rig = Rig(tmp_path / "hub")
    yield rig
    rig.close()


@pytest.fixture
def url(rig: Rig) -> Iterator[str]:
    with serving(rig) as url:
        yield url


@pytest.fixture(autouse=True)
def _no_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("COLLEGIUM_URL", "COLLEGIUM_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)


class CommandRunner:
    """Runs commands and checks that none of them prints a known secret."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url = url
        self.folder = folder
        self.secrets: list[str] = []

    def token_file(self, name: str, secret: str) -> Path:
        file = self.folder / name
        file.write_text(secret)
        self.secrets.append(secret)
        return file

    def written(self, file: Path) -> str:
        """Return the secret that a command wrote to a file."""
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        secret = file.read_text().strip()
        self.secrets.append(secret)
        return secret

    def run(self, *arguments: str) -> tuple[int, Any]:
        """Run a command; return its exit code and the data or error code of its envelope."""
        done = CliRunner().invoke(app, [*arguments, "--json"])
        envelope = json.loads(done.stdout)
        assert set(envelope) == ({"ok", "data"} if envelope["ok"] else {"ok", "error"})
        assert envelope["ok"] == (done.exit_code == ExitCode.OK)
        assert len(done.stdout.splitlines()) == 1
        if not envelope["ok"]:
            assert envelope["error"]["message"] in done.stderr
        for secret in [*self.secrets, *self._written()]:
            assert secret not in done.output
        return done.exit_code, envelope["data"] if envelope["ok"] else envelope["error"]["code"]

    def as_holder(self, file: Path, *arguments: str) -> tuple[int, Any]:
        return self.run(*arguments, "--url", self.url, "--token-file", str(file))

    def _written(self) -> list[str]:
        return [file.read_text().strip() for file in self.folder.glob("*.token")]


@pytest.fixture
def runner(url: str, tmp_path: Path) -> CommandRunner:
    return CommandRunner(url, tmp_path)


def bearer(client: Any) -> str:
    return str(client.headers["Authorization"]).removeprefix("Bearer ")


def get_status(url: str, secret: str) -> int:
    return httpx.get(f"{url}/v1/tasks", headers={"Authorization": f"Bearer {secret}"}).status_code


def test_token_lifecycle(rig: Rig, runner: CommandRunner, tmp_path: Path) -> None:
    admin = runner.token_file("admin", bearer(rig.admin))
    out = tmp_path / "export.token"
    create = (
        "admin",
        "create-token",
        "--name",
        "export",
        "--role",
        "auditor",
        "--expires-in",
        "7d",
        "--out",
        str(out),
    )
    code, made = runner.as_holder(admin, *create, "--operation", "list_tasks", "--operation", "list_nodes")
    assert (code, made["role"], made["operations"]) == (
        ExitCode.OK,
        "auditor",
        ["list_nodes", "list_tasks"],
    )
    assert (made["file"], "secret" in made) == (str(out), False)
    assert made["expires_unix_s"] - made["created_unix_s"] == 7 * 86_400
    secret = runner.written(out)
    assert get_status(runner.url, secret) == 200

    code, listed = runner.as_holder(admin, "api", "list_tokens")
    assert code == ExitCode.OK
    assert {item["name"] for item in listed["items"]} >= {"admin", "auditor", "coordinator", "export"}
    assert all("secret" not in item for item in listed["items"])

    rotated = tmp_path / "rotated.token"
    rotate = ("api", "rotate_token", "--out", str(rotated))
    code, again = runner.as_holder(admin, *rotate, f"token={made['token']}")
    assert (code, again["token"]) == (ExitCode.OK, made["token"])
    new_secret = runner.written(rotated)
    assert (get_status(runner.url, secret), get_status(runner.url, new_secret)) == (401, 200)

    assert runner.as_holder(admin, "api", "revoke_token", f"token={made['token']}") == (ExitCode.OK, {})
    assert get_status(runner.url, new_secret) == 401
    assert runner.as_holder(rotated, "api", "list_tokens") == (ExitCode.REFUSED, "unauthenticated")


def test_caller_rotates_its_own_token(rig: Rig, runner: CommandRunner, tmp_path: Path) -> None:
    auditor = runner.token_file("auditor", bearer(rig.auditor))
    own = runner.as_holder(auditor, "api", "get_current_token")[1]["token"]
    code, _ = runner.as_holder(auditor, "api", "rotate_token", f"token={own}", "--out", str(auditor))
    assert code == ExitCode.OK
    assert get_status(runner.url, bearer(rig.auditor)) == 401
    assert get_status(runner.url, runner.written(auditor)) == 200
    assert runner.as_holder(auditor, "api", "list_tokens")[0] == ExitCode.OK


def test_refused_request_leaves_no_file(rig: Rig, runner: CommandRunner, tmp_path: Path) -> None:
    auditor, admin = (
        runner.token_file("auditor", bearer(rig.auditor)),
        runner.token_file("admin", bearer(rig.admin)),
    )
    out = tmp_path / "new.token"
    create = ("admin", "create-token", "--name", "x", "--out", str(out), "--role")
    assert runner.as_holder(auditor, *create, "admin") == (ExitCode.REFUSED, "not_allowed")
    assert runner.as_holder(admin, *create, "emperor") == (ExitCode.BAD_INPUT, "invalid_request")
    assert runner.as_holder(admin, *create, "operator") == (ExitCode.BAD_INPUT, "unprocessable")
    assert runner.as_holder(admin, "api", "revoke_token", "token=99")[0] == ExitCode.BAD_INPUT
    assert not out.exists()
    (tmp_path / "file").write_text("no folder")
    nowhere = ("api", "rotate_token", "token=1", "--out", str(tmp_path / "file" / "token"))
    assert runner.as_holder(admin, *nowhere) == (ExitCode.BAD_INPUT, "bad_file")
    assert get_status(runner.url, bearer(rig.admin)) == 200, "nothing was replaced that could not be kept"
    assert runner.as_holder(tmp_path / "none", "api", "list_tokens") == (
        ExitCode.BAD_INPUT,
        "bad_token_file",
    )


def test_api_lists_operations_and_refuses_wrong_requests(rig: Rig, runner: CommandRunner) -> None:
    admin, node = runner.token_file("admin", bearer(rig.admin)), NODE.address
    listed = {each["operation"]: each["fields"] for each in runner.as_holder(admin, "api")[1]["items"]}
    assert (listed["pause_task"], "follow_events" in listed) == (["task", "If-Match"], False)
    tokens = rig.get("/v1/tokens")
    for words, code in (
        ("list_node", "unknown_operation"),
        ("list_nodes colour=blue", "unknown_field"),
        ("get_task task", "unknown_field"),
        ("get_task", "missing_field"),
        ("get_task task=..", "invalid_request"),
        (f"admit_node node={node} signer={node} name=a group=one", "bad_field"),
        (f"get_node node=0x{node[2:].swapcase()}", "bad_address"),
        ("create_token name=a role=auditor", "bad_usage"),
        ("export_audit_log", "bad_usage"),
    ):
        assert runner.as_holder(admin, "api", *words.split()) == (ExitCode.BAD_INPUT, code), words
    assert len(rig.get("/v1/tokens")["items"]) == len(tokens["items"])


def test_api_types_its_fields_and_reads_all_pages(rig: Rig, runner: CommandRunner, tmp_path: Path) -> None:
    admin, out, body = (
        runner.token_file("admin", bearer(rig.admin)),
        tmp_path / "new.token",
        tmp_path / "body",
    )
    body.write_text(json.dumps({"name": "replaced", "role": "auditor"}))
    fields = ("name=7", "ttl_s=3600", 'operations=["describe", "list_tasks"]', "--input", str(body))
    _, made = runner.as_holder(admin, "api", "create_token", *fields, "--out", str(out))
    assert (made["name"], made["expires_unix_s"] - made["created_unix_s"]) == ("7", 3600)
    runner.written(out)
    assert runner.as_holder(out, "api", "list_tasks") == (ExitCode.OK, {"items": []})
    assert runner.as_holder(out, "api", "list_nodes") == (ExitCode.REFUSED, "not_allowed")

    for number in range(51):
        rig.app.state.services[SessionService].open(Principal(str(number), "auditor", rig.clock.unix_s + 60))
    assert len(runner.as_holder(admin, "api", "list_sessions")[1]["items"]) == 51
    _, page = runner.as_holder(admin, "api", "list_sessions", "limit=2")
    assert (len(page["items"]), bool(page["next_cursor"])) == (2, True)
    assert runner.as_holder(admin, "api", "get_metrics", "--out", str(tmp_path / "metrics"))[0] == ExitCode.OK


def test_api_sends_a_precondition(rig: Rig, runner: CommandRunner) -> None:
    admin = runner.token_file("admin", bearer(rig.admin))
    rig.start_task()
    hub = ("--url", runner.url, "--token-file", str(admin))
    headers = CliRunner().invoke(app, ["api", "get_task", "task=1", "--include", *hub]).stderr
    (etag,) = re.findall("^etag: (.*)$", headers, re.MULTILINE)
    pause = ("api", "pause_task", "task=1")
    assert runner.as_holder(admin, *pause, 'If-Match="stale"') == (ExitCode.REFUSED, "precondition_failed")
    assert runner.as_holder(admin, *pause, f"If-Match={etag}")[1]["status"] == "waiting"


@pytest.mark.parametrize("path", ["https://elsewhere.test/x", "//elsewhere.test/x"])
def test_api_never_follows_a_description_to_another_host(path: str) -> None:
    operation = {"operationId": "list_nodes", "summary": "", "responses": {"204": {}}}
    transport = httpx.MockTransport(lambda _: httpx.Response(200, json={"paths": {path: {"get": operation}}}))
    with pytest.raises(HubUnavailableError):
        fetch_operations(Client("https://hub.test", "token", transport=transport))


def test_a_round_is_watched_to_its_end(rig: Rig, runner: CommandRunner) -> None:
    rig.start_task()
    auditor = runner.token_file("auditor", bearer(rig.auditor))
    watch = ("task", "watch", "--task", "1", "--url", runner.url, "--token-file", str(auditor))
    with ThreadPoolExecutor(1) as thread:
        watching = thread.submit(CliRunner().invoke, app, [*watch, "--round", "1", "--json"])
        subscribers = rig.app.state.services[EventFeed]
        deadline_s = time.monotonic() + DEADLINE_S
        while subscribers.subscribers == 0:
            assert time.monotonic() < deadline_s
            time.sleep(0.01)
        rig.play_round(1)
        done = watching.result(DEADLINE_S)
    assert done.exit_code == ExitCode.OK, done.output
    assert json.loads(done.stdout)["data"]["rounds"][0]["phase"] == "final"
    assert done.stderr.splitlines()[-1].startswith("round 1: final")
    rig.round_in("training", 2)
    rig.sign_action(rig.post("/v1/tasks/1/pause", {}))
    rig.round_in("aborted", 2)
    assert runner.as_holder(auditor, "task", "watch", "--task", "1", "--round", "2") == (
        ExitCode.FAILED,
        "not_final",
    )
    assert runner.as_holder(auditor, "task", "watch", "--task", "9")[0] == ExitCode.BAD_INPUT


def test_unreachable_hub_and_wait_timeout(
    rig: Rig, runner: CommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin = runner.token_file("admin", bearer(rig.admin))
    rig.execute_create_task()
    rig.step_until(lambda: rig.admin.get("/v1/tasks/1").is_success)
    watch = ("task", "watch", "--task", "1", "--timeout-s", "0.5")
    assert runner.as_holder(admin, *watch) == (ExitCode.TIMED_OUT, "timed_out")
    # No council member signs.
    digest = runner.as_holder(admin, "api", "pause_task", "task=1")[1]["action"]
    (file := runner.folder / "action.json").write_text(
        json.dumps(rig.get(f"/v1/governance-actions/{digest}")["file"])
    )
    assert runner.as_holder(admin, "council", "submit", str(file), "--wait", "--timeout-s", "0.5") == (
        ExitCode.TIMED_OUT,
        "timed_out",
    )
    monkeypatch.setattr("collegium.client.session.MAX_ATTEMPTS", 1)
    runner.url = "http://127.0.0.1:9"
    assert runner.as_holder(admin, "api", "list_tokens") == (ExitCode.FAILED, "unreachable")


@pytest.fixture
def node_config(rig: Rig, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A node's configuration, with the hub's public URL set to the one that the node connects to."""
    rig.admit_networks()
    rig.worker.run_once()
    object.__setattr__(rig.app.state.services[NodeSignInService], "public_url", url)
    monkeypatch.setattr(node_side.time, "time", lambda: float(rig.clock.unix_s))
    folder = tmp_path / "node"
    folder.mkdir()
    (folder / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    settings = {
        "address": NODE.address,
        "key_file": "node.key",
        "rpc_url": "http://127.0.0.1:9",
        "deployment_file": "deployment.json",
        "state_folder": "state",
        "hub_url": url,
        "allowed_bundles": [installed_bundle()],
    }
    return set_settings(folder / "node.toml", **settings)


def write_key(config: Path, key: bytes) -> str:
    file = config.with_name("node.key")
    file.write_text("0x" + key.hex())
    file.chmod(0o600)
    return file.read_text()


def test_a_node_signs_in(rig: Rig, runner: CommandRunner, node_config: Path, tmp_path: Path) -> None:
    runner.secrets.append(write_key(node_config, NODE.key))
    out = tmp_path / "operator.token"
    login = (
        "node",
        "login",
        "--config",
        str(node_config),
        "--out",
        str(out),
    )
    code, written = runner.run(*login)
    assert (code, written.keys(), written["file"]) == (ExitCode.OK, {"url", "file"}, str(out))
    runner.written(out)
    code, listed = runner.as_holder(out, "api", "list_tokens")
    assert code == ExitCode.OK
    assert {item["node"] for item in listed["items"]} == {NODE.address}

    write_key(node_config, NETWORKS[1].key)
    out.unlink()
    assert runner.run(*login)[0] == ExitCode.REFUSED
    assert not out.exists()
    node_config.with_name("node.key").chmod(0o644)
    assert runner.run(*login)[0] == ExitCode.BAD_INPUT
    node_config.write_text("{}")
    assert runner.run(*login)[0] == ExitCode.BAD_INPUT


def test_browser_session_is_revoked_immediately(rig: Rig, runner: CommandRunner) -> None:
    sessions = rig.app.state.services[SessionService]
    expires_unix_s = rig.clock.unix_s + 3_600
    secrets = [
        sessions.open(Principal(name, "auditor", expires_unix_s)) for name in ("ada (SSO)", "bob (SSO)")
    ]
    runner.secrets += secrets
    admin, auditor = (
        runner.token_file(name, bearer(client))
        for name, client in (("admin", rig.admin), ("auditor", rig.auditor))
    )
    code, listed = runner.as_holder(auditor, "api", "list_sessions")
    assert (code, [item["name"] for item in listed["items"]]) == (ExitCode.OK, ["ada (SSO)", "bob (SSO)"])
    session = f"session={listed['items'][0]['session']}"
    assert runner.as_holder(auditor, "api", "end_session", session)[0] == ExitCode.REFUSED
    assert runner.as_holder(admin, "api", "end_session", session)[0] == ExitCode.OK
    assert [sessions.authenticate(secret) is None for secret in secrets] == [True, False]
    assert runner.as_holder(admin, "api", "end_session", session) == (
        ExitCode.BAD_INPUT,
        "not_found",
    )


def test_a_published_plugin_is_kept_and_reaches_networks_once_a_spec_names_it(
    rig: Rig, runner: CommandRunner, tmp_path: Path
) -> None:
    rig.admit_networks()
    rig.put(INITIAL_ADAPTER)
    node = rig.make_node_client(NETWORKS[0].address)
    admin, file, wheel = runner.token_file("admin", bearer(rig.admin)), tmp_path / "own.whl", make_wheel()
    digest, spec = sha256_digest(wheel), task_spec("own")

    def add_template(trainer: str) -> str | None:
        own = changed(
            spec, plugin=digest, training=spec.training.model_dump(mode="json") | {"trainer": trainer}
        )
        return rig.admin.put(f"/v1/task-templates/{rig.put(own.canonical_bytes())}").json().get("code")

    assert add_template("own") == "artifact_missing"
    for data, result in ((wheel[:100], "invalid_plugin"), (wheel, {"digest": digest})):
        file.write_bytes(data)
        assert runner.as_holder(admin, "plugin", "publish", str(file))[1] == result
    assert add_template("other") == "invalid_plugin"
    with pytest.raises(HubRejectedError):
        node.download(digest, tmp_path / "copy")
    assert add_template("own") is None
    node.download(digest, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == wheel
    with rig.database.read() as unit:
        assert is_referenced(unit, digest)


def test_submit_stores_a_template_without_asking_the_council(
    rig: Rig, runner: CommandRunner, tmp_path: Path
) -> None:
    spec, admin = task_spec("template"), runner.token_file("admin", bearer(rig.admin))
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    (tmp_path / "adapter.safetensors").write_bytes(INITIAL_ADAPTER)
    submit = ("submit", str(tmp_path), "--template")
    assert runner.as_holder(admin, *submit, "--term", "voters=3") == (ExitCode.BAD_INPUT, "bad_usage")
    assert runner.as_holder(admin, *submit)[1]["task_template"] == spec.digest
    assert [each["asks_for_counts"] for each in rig.get("/v1/task-templates")["items"]] == [True]
    assert rig.get("/v1/governance-actions")["items"] == []
