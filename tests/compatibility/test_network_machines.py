"""The node and hospital commands against a real hub, with unusual folders and separate Unix users."""

import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from contracts.api.council import GovernanceActionResponse
from contracts.protocol.invite import Invite
from deploy.consortium.deployed.ports import reserve_port
from deploy.demo import random_llama
from deploy.hub.superlink_client import register_node
from orchestrator.identity.node_sign_in import NodeSignInService
from tests.chain.anvil import running_anvil
from tests.chain.consortium import COUNCIL_KEYS, MEMBERS, ChainConsortium
from tests.chain.hub_on_anvil import Hub, hub_on
from tests.support.certificates import self_signed
from tests.support.commands import run_command
from tests.support.flower_rig import BINARIES, FlowerRig, until
from tests.support.local_world import draft, run, write_records
from tests.support.orchestrator_server import serving
from tier_local.learning.models.model_cache import resolve_source

TIMEOUT_S = 400.0
pytestmark = [pytest.mark.timeout(2400), pytest.mark.usefixtures("forks")]


@dataclass
class Consortium:
    """Chain, API, SuperLink and proxy. The worker runs only when it is stepped."""

    hub: Hub
    rig: FlowerRig
    url: str

    def invite(self, network: str, file: Path) -> Path:
        """Write an invite as Windows might save it: UTF-16 with CRLF."""
        assert self.rig.tls is not None
        self.hub.clock.unix_s = int(time.time())
        secret = self.hub.request("POST", "/v1/enrolments/invites", {"network": network, "group": 9}).json()[
            "secret"
        ]
        invite = Invite.without_secret(
            network, self.url, self.rig.tls[0].read_text(), self.hub.consortium.deployment
        )
        file.write_text(invite.to_json_with_secret(secret), encoding="utf-16", newline="\r\n")
        return file

    def execute_action(self, digest: str) -> GovernanceActionResponse:
        file = GovernanceActionResponse.model_validate(
            self.hub.request("GET", f"/v1/governance-actions/{digest}").json()
        ).file
        self.hub.submit(file.signed(COUNCIL_KEYS[0]).signed(COUNCIL_KEYS[1]))
        done = self.hub.until(file, "executed")
        self.hub.step()
        self.hub.clock.unix_s = int(time.time())
        return done

    def admit(self, enrolment: int) -> dict[str, str]:
        """Admit an enrolled node and return its statement."""
        approval = self.hub.request("POST", f"/v1/enrolments/{enrolment}/approval").json()
        self.execute_action(approval["action"])
        statement: dict[str, str] = approval["enrolment"]["statement"]
        return statement


@pytest.fixture(scope="module")
def consortium(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder = tmp_path_factory.mktemp("hub")
    with running_anvil(folder / "anvil.log") as anvil:
        scripted = ChainConsortium.deploy(anvil, folder, groups=())
        with hub_on(scripted, folder) as hub, serving(hub) as api:  # type: ignore[arg-type]
            rig = FlowerRig(folder, {}, tls=self_signed(folder), api_port=httpx.URL(api).port or 0)
            url = f"https://127.0.0.1:{rig.proxy_port}"
            object.__setattr__(hub.app.state.services[NodeSignInService], "public_url", url)
            rig.write_connection()
            try:
                rig.start_superlink()
                rig.start_proxy()
                yield Consortium(hub, rig, url)
            finally:
                for name in list(rig.daemons):
                    rig.kill(name)


@dataclass
class Terminal:
    """Runs ``collegium`` commands. Services start as in an installation, and never as forks."""

    logs: Path
    prefix: Sequence[str] = ()
    environment: dict[str, str] = field(default_factory=dict)
    started: list["subprocess.Popen[bytes]"] = field(default_factory=list)

    def of(self, settings: Path) -> "Terminal":
        return replace(self, environment={"COLLEGIUM_CONFIG": str(settings)})

    def run(self, *arguments: object, exit_code: int = 0) -> "subprocess.CompletedProcess[str]":
        done = run_command([*self.prefix, *arguments], environment=os.environ | self.environment)
        assert done.returncode == exit_code, done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        return done

    def collegium(self, *arguments: object, exit_code: int = 0) -> str:
        done = self.run(BINARIES / "collegium", *arguments, exit_code=exit_code)
        print(done.stdout + done.stderr)  # noqa: T201 # shown when a test fails
        return done.stdout + done.stderr

    def data(self, *arguments: object) -> Any:
        return json.loads(self.run(BINARIES / "collegium", *arguments, "--json").stdout)["data"]

    def start(self, *arguments: object) -> psutil.Popen:
        with (self.logs / f"{arguments[0]}.log").open("ab") as log:
            process = psutil.Popen(
                [*self.prefix, str(BINARIES / "collegium"), *map(str, arguments)],
                env=os.environ | self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.started.append(process)
        return process


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    for process in terminal.started:
        with suppress(psutil.NoSuchProcess):
            process.terminate()
        process.wait(60)


def files_in(folder: Path) -> dict[Path, tuple[bytes, int]]:
    """Return the files of a machine, apart from its audit log."""
    files = (path for path in folder.rglob("*") if path.is_file() and not path.name.startswith("api.sqlite"))
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in files}


def find_children(node: psutil.Process, word: str) -> list[psutil.Process]:
    found = []
    for child in node.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            found += [child] * (word in child.cmdline())
    return found


def are_gone(processes: Sequence[psutil.Process]) -> bool:
    def lives(process: psutil.Process) -> bool:
        with suppress(psutil.NoSuchProcess):
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        return False

    return not any(map(lives, processes))


def is_connected(terminal: Terminal, node: Path) -> bool:
    log = node / "federation" / "server" / "run" / "log.txt"
    return "New client nord@" in terminal.run("sh", "-c", 'cat "$0" || true', log).stdout


def require_hardened(units: Sequence[Path]) -> None:
    assert units
    for unit in units:
        for arguments in (("verify",), ("security", "--offline=true", "--threshold=25")):
            output = subprocess.run(
                ["systemd-analyze", *arguments, unit], capture_output=True, text=True, check=False
            )
            assert (output.returncode, output.stderr) == (0, ""), output.stdout


def test_invite_to_round_works_after_moving_the_folders(
    consortium: Consortium, terminal: Terminal, tmp_path: Path
) -> None:
    made_at, carried = tmp_path / "first place", tmp_path / "Klinikverbund Süd's #2"
    invite = consortium.invite("Aurora Nord-1", tmp_path / "invite")
    init = ("node", "init", "--invite", invite, "--folder", made_at / "node", "--site", "nord")
    init += (
        "--server-host",
        "localhost",
        "--server-port",
        reserve_port(),
        "--supernode-port",
        reserve_port(),
    )
    assert "--rpc-url is missing" in terminal.collegium(*init, exit_code=2)
    init += ("--rpc-url", consortium.hub.consortium.anvil.rpc_url)
    killed = terminal.start(*init)
    until((made_at / "node" / "federation" / "server").exists, TIMEOUT_S, "init to be half done")
    for process in (killed, *killed.children()):
        process.kill()
    killed.wait()
    output = terminal.collegium(*init)
    assert all(address in output for address in (consortium.hub.consortium.deployment.council, *MEMBERS))
    before = files_in(made_at)
    node = terminal.data("node", "init", "--folder", made_at / "node")
    assert files_in(made_at) == before

    write_records(made_at / "site" / "Befunde ä" / "train.jsonl", 24, random.Random(1))
    # The server runs only while the hospital joins, and the command signs in place of the node's API.
    at_node, site_invite = terminal.of(made_at / "node"), tmp_path / "nord.invite"
    server = at_node.start("node", "start", "--only=server")
    inviting = at_node.start("node", "invite", "nord", "--out", site_invite, "--wait")
    until(site_invite.exists, TIMEOUT_S, "the invite")
    terminal.collegium(
        *("hospital", "init", "--folder", made_at / "site", "--invite", site_invite, "--threads", 1),
        *("--data", made_at / "site" / "Befunde ä"),
    )
    assert inviting.wait(TIMEOUT_S) == 0
    server.send_signal(signal.SIGTERM)
    server.wait(TIMEOUT_S)

    made_at.rename(carried)
    at_node, at_site = terminal.of(carried / "node"), terminal.of(carried / "site" / "hospital.toml")
    output = at_node.collegium("node", "doctor")
    assert all(
        f"note   {name}" in output for name in ("node", "admission", "Flower", "certificate of the hub")
    )
    statement = consortium.admit(node["enrolment"])
    assert "FAILED Flower" in at_node.collegium("node", "doctor", exit_code=1)
    register_node(consortium.rig.client_home, statement["node"], statement["flower_key"])
    running = at_node.start("node", "start")

    # There are no held-out records.
    output = at_site.collegium("hospital", "doctor", exit_code=1)
    assert "FAILED records for voting" in output
    policy = carried / "site" / "policy" / "policy.json"
    policy.write_text(policy.read_text(), "utf-8-sig", newline="\r\n")
    shutil.copy(
        carried / "site" / "Befunde ä" / "train.jsonl", carried / "site" / "Befunde ä" / "heldout.jsonl"
    )
    at_site.start("hospital", "start")
    until(lambda: is_connected(terminal, carried / "node"), TIMEOUT_S, "the hospital")
    until(lambda: "SuperNode ID" in (tmp_path / "node.log").read_text(), TIMEOUT_S, "the SuperLink")
    assert "already running" in at_node.collegium("node", "start", exit_code=2)

    random_llama.write(tmp_path / "random-llama")
    resolve_source(str(tmp_path / "random-llama"), tmp_path / "models")
    (tmp_path / "draft.json").write_text(json.dumps(draft(), indent=2), "utf-8-sig", newline="\r\n")
    (tmp_path / "token").write_text(consortium.hub.tokens["admin"] + "\n", "utf-16", newline="\r\n")
    action = terminal.data(
        *("submit", tmp_path / "draft.json", "--model-cache", tmp_path / "models"),
        *("--purpose", "Prüft Befunde."),
        *("--out", tmp_path / "task", "--token-file", tmp_path / "token"),
        *("--url", f"http://127.0.0.1:{consortium.rig.api_port}"),
    )
    approve = (
        "node",
        "approve",
        "--task",
        consortium.execute_action(action["action"]).task,
        "--yes",
        "--now",
    )
    assert re.search("FAILED nord:.*rule tasks", at_node.collegium(*approve, exit_code=3))
    at_site.collegium("hospital", "fetch-model", "--path", tmp_path / "random-llama", exit_code=3)
    (offered,) = at_site.data("hospital", "tasks")["items"]
    at_site.collegium("hospital", "waive", "default", "--yes")
    at_site.collegium(
        "hospital",
        "approve",
        offered["spec_digest"],
        "--dataset=default",
        "--accept-weights=base-model",
        "--yes",
    )
    output = at_node.collegium(*approve, exit_code=3)
    assert re.search("FAILED nord:.*hospital fetch-model", output)
    assert "fetch-model --path FOLDER" in at_site.collegium("hospital", "doctor", exit_code=1)
    at_site.collegium("hospital", "fetch-model", "--path", tmp_path / "random-llama")
    assert "ok     trial round" in at_site.collegium("hospital", "doctor")
    assert "approves task 1 " in at_node.collegium(*approve)

    # A setup that passes the checks can really train.
    trained = run(
        *("train", f"--network={carried}/node/node.toml", f"--out={carried}/round"),
        *(f"--spec={tmp_path}/task/task.json", f"--parent={tmp_path}/task/adapter.safetensors"),
    )
    assert trained.returncode == 0, trained.stderr
    assert not made_at.exists()
    for process in running.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            assert not any("libtorch" in each.path for each in process.memory_maps()), process.cmdline()

    for word in ("signer", "serve"):
        (old,) = find_children(running, word)
        old.kill()
        until(
            lambda old=old, word=word: set(find_children(running, word)) - {old}, TIMEOUT_S, f"a new {word}"
        )
    until(lambda: find_children(running, "tier_local.nvflare.main_process"), TIMEOUT_S, "the server")
    everything = running.children(recursive=True)
    running.kill()
    until(lambda: are_gone(everything), TIMEOUT_S, "all processes of the node to end")

    shutil.rmtree(carried / "node" / "systemd")
    terminal.collegium("node", "init", "--folder", carried / "node")
    require_hardened(sorted((carried / "node" / "systemd").iterdir()))


@pytest.fixture
def machine(terminal: Terminal) -> Iterator[Terminal]:
    """A root terminal with private /etc and /var/lib, in which every user can read this Python."""
    if os.geteuid() != 0:
        pytest.skip("creating users needs root")
    python = Path(sys.base_prefix).resolve()
    closed = next((each for each in reversed(python.parents) if not each.stat().st_mode & 1), None)
    with tempfile.TemporaryDirectory() as scratch:
        script = """
            set -e; mount -t tmpfs tmpfs "$0"; cp -a /etc "$0"; mount --bind "$0/etc" /etc
            mount -t tmpfs -o mode=755,size=4g tmpfs /var/lib
            if [ -n "$1" ]; then
                mkdir "$0/python"; mount --bind "$2" "$0/python"; mount -t tmpfs -o mode=755 tmpfs "$1"
                mkdir -p "$2"; mount --bind "$0/python" "$2"
            fi
            echo; exec cat
        """
        command = ["unshare", "--mount", "sh", "-c", script, scratch, str(closed or ""), str(python)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout is not None
            assert holder.stdout.readline(), "no mount namespace"
            yield replace(terminal, prefix=("nsenter", "--mount", f"--target={holder.pid}"))


def test_init_as_root_gives_each_component_its_own_user(
    consortium: Consortium, machine: Terminal, tmp_path: Path
) -> None:
    assert "`collegium node init`" in machine.collegium("node", "doctor", exit_code=2)
    node = machine.data(
        *("node", "init", "--invite", consortium.invite("boreas", tmp_path / "invite"), "--site", "nord"),
        *("--rpc-url", consortium.hub.consortium.anvil.rpc_url, "--server-host", "localhost"),
        *("--server-port", reserve_port(), "--supernode-port", reserve_port()),
    )
    records = "/var/lib/records"
    machine.collegium("node", "invite", "nord", "--out", tmp_path / "nord.invite")
    running = machine.start("node", "start", "--only=server", "--only=api")
    hospital = machine.data("hospital", "init", "--invite", tmp_path / "nord.invite", "--data", records)
    everything = running.children(recursive=True)
    running.send_signal(signal.SIGTERM)
    running.wait(TIMEOUT_S)
    until(lambda: are_gone(everything), TIMEOUT_S, "the server and the API to end")
    assert "--data FOLDER" in machine.collegium("hospital", "start", exit_code=2)
    files = "umask 077; mkdir $0; cd $0; touch train.jsonl names.csv; ln -s /etc/shadow heldout.jsonl"
    machine.run("sh", "-c", files, records)
    assert "may now read" not in machine.collegium("hospital", "init")
    assert "may now read" in machine.collegium("hospital", "init", "--data", records)
    assert "may now read" not in machine.collegium("hospital", "init", "--data", records)
    for name, exit_code in (("train.jsonl", 0), ("names.csv", 1), ("heldout.jsonl", 1)):
        machine.run(
            "runuser", "-u", "collegium-hospital", "--", "cat", f"{records}/{name}", exit_code=exit_code
        )
    home = Path(node["config"]).parent
    server_key = home / "federation" / "server" / "startup" / "server.key"
    old_key = machine.run("cat", server_key).stdout
    machine.collegium("node", "renew")
    assert machine.run("cat", server_key).stdout != old_key

    running, site = machine.start("node", "start"), machine.start("hospital", "start")
    until(lambda: is_connected(machine, home), TIMEOUT_S, "the hospital")
    until(lambda: find_children(running, "signer"), TIMEOUT_S, "the signer")
    output = machine.collegium("node", "doctor")
    assert "ok     node: running" in output
    assert re.search("ok +hospitals: all .*nord", output)
    nvflare = "tier_local.nvflare.main_process"
    parts = (
        *find_children(running, "signer"),
        *find_children(running, nvflare),
        *find_children(site, nvflare),
    )
    users = ("collegium-node", "collegium-server", "collegium-hospital")
    assert [part.uids().effective for part in parts] == [
        int(machine.run("id", "-u", user).stdout) for user in users
    ]
    for user, secret in (("collegium-server", home / "node.key"), ("collegium-node", server_key)):
        machine.run("runuser", "-u", user, "--", "cat", secret, exit_code=1)
    assert machine.run("find", home, Path(hospital["config"]).parent, "-user", "root").stdout == ""
    machine.run("runuser", "-u", "collegium-server", "--", "ls", home / "state", exit_code=2)
    machine.run("sh", "-c", f"cp /etc/systemd/system/collegium-*.service {shlex.quote(str(tmp_path))}")
    units = sorted(tmp_path.glob("*.service"))
    assert [f"User={unit.stem.removesuffix('-api')}\n" in unit.read_text() for unit in units] == [True] * 5
    require_hardened(units)

    everything = running.children(recursive=True)
    running.send_signal(signal.SIGTERM)
    assert running.wait(60) == 0
    until(lambda: are_gone(everything), TIMEOUT_S, "all processes of the node to end")
