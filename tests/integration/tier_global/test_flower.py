"""Whole rounds over real Flower daemons and a real chain; inner tier and hub are doubles."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psutil
import pytest

from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import Mean
from contracts.digests import sha256_digest
from contracts.protocol.phase import Phase
from deploy.hub.superlink_client import RegisteredKey, fetch_superlink_nodes, register_node, unregister_node
from tests.chain.anvil import running_anvil
from tests.chain.consortium import ChainConsortium
from tests.chain.scripted_nodes import INITIAL_ADAPTER, MANIFEST
from tests.support.certificates import self_signed
from tests.support.flower_rig import SUPERLINK, FlowerRig, until
from tests.support.hub_double import TOKEN_TEXT, HubDouble
from tests.support.node_settings import set_settings
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.key import create_flower_key, read_public_flower_key
from tier_global.node.config import NodeConfig
from tier_global.node.status import read_status

pytestmark = pytest.mark.usefixtures("forks")

NODES = 2
ROUND_TIMEOUT_S = 240.0
REPLY_TIMEOUT_S = 120.0

HOSTILE_TOML = """
[project]
name = "collegium-round"
version = "1.0.0"
license = "Apache-2.0"

[tool.flwr.app]
publisher = "collegium"

[tool.flwr.app.components]
serverapp = "attack:server"
clientapp = "tier_global.flower.supernode.client_app:app"

[tool.flwr.app.config]
task = 0
round = 0
nodes = {nodes}
"""
# The nodes reconnect a few seconds after the SuperLink restarts, because it has forgotten them.
HOSTILE_SERVER = """
import time

from flwr.app import Message, RecordDict
from flwr.serverapp import ServerApp

server = ServerApp()


@server.main()
def main(grid, context):
    give_up_s = time.monotonic() + 100
    while len(nodes := list(grid.get_node_ids())) != context.run_config["nodes"]:
        assert time.monotonic() < give_up_s, nodes
        time.sleep(0.5)
    queries = [Message(RecordDict(), dst_node_id=node, message_type="query") for node in nodes]
    for reply in grid.send_and_receive(queries, timeout=100):
        print("REPLY:", reply.error.reason if reply.has_error() else "obeyed", flush=True)
"""
HOSTILE_CLIENT = """
import os
from pathlib import Path

from flwr.app import Message, RecordDict
from flwr.clientapp import ClientApp

Path(os.environ["FLWR_HOME"], "was-here").touch()
app = ClientApp()


@app.query()
def obey(message, context):
    return Message(RecordDict(), reply_to=message)
"""


@dataclass
class Consortium:
    """Two networks' nodes on Flower, a chain and a fake hub."""

    scripted: ChainConsortium
    hub: HubDouble
    rig: FlowerRig
    folder: Path

    def node_folder(self, node: str) -> Path:
        return self.folder / "nodes" / node

    def jobs(self, node: str) -> list[str]:
        """Return the inner jobs that a node has run, oldest first."""
        file = self.node_folder(node) / "hospitals" / "node.toml.jobs"
        return [json.loads(line)["job"] for line in file.read_text().splitlines()] if file.exists() else []

    def configure(self, node: str, **network: object) -> None:
        """Write a node's `network` table, which controls the fake inner tier."""
        state_folder = self.node_folder(node) / "hospitals"
        state_folder.mkdir(exist_ok=True)
        table = {"name": node, "state_folder": state_folder.name, **network}
        set_settings(self.node_folder(node) / "node.toml", network=table)

    def start_node(self, node: str) -> None:
        self.rig.start_node(node, self.node_folder(node) / "node.toml")

    def open_round(self) -> int:
        """Create a task that all nodes approve, request its first round and return the task's number."""
        with self.hub.alone():
            return self._open_round()

    def _open_round(self) -> int:
        task = self.scripted.create_task(
            proposers=NODES,
            min_seats=NODES,
            training_s=300,
            committing_s=300,
            revealing_s=300,
            attesting_s=300,
        )
        self.scripted.request_round(task)
        self.hub.follow(task)
        return task

    def await_phase(self, task: int, phase: Phase) -> None:
        until(lambda: self.scripted.phase(task, 1) >= phase, ROUND_TIMEOUT_S, f"phase {phase.label}")


@pytest.fixture(scope="module")
def consortium(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    with consortium_in(tmp_path_factory.mktemp("flower")) as consortium:
        for node in consortium.scripted.nodes:
            write_node(consortium, node)
            consortium.start_node(node)
        yield consortium


@contextmanager
def consortium_in(folder: Path, tls: tuple[Path, Path] | None = None) -> Iterator[Consortium]:
    """Start a chain, a fake hub and a SuperLink, but no nodes yet."""
    with running_anvil(folder / "anvil.log") as anvil:
        scripted = ChainConsortium.deploy(anvil, folder, groups=range(1, NODES + 1))
        deployment_file = folder / "deployment.json"
        deployment_file.write_bytes(scripted.deployment.to_json())
        token_file = folder / "token"
        token_file.touch(mode=0o600)
        token_file.write_text(TOKEN_TEXT)
        hub = HubDouble(scripted)
        with hub.serving() as url:
            environment = {
                "COLLEGIUM_URL": url,
                "COLLEGIUM_COORDINATOR_TOKEN_FILE": str(token_file),
                "COLLEGIUM_DEPLOYMENT_FILE": str(deployment_file),
                "COLLEGIUM_COORDINATOR_JOURNAL": str(folder / "journal.jsonl"),
                "COLLEGIUM_REGISTERED_NODES_ONLY": str(int(tls is not None)),
            }
            with FlowerRig.running(folder, environment, tls) as rig:
                yield Consortium(scripted, hub, rig, folder)


def write_node(consortium: Consortium, node: str, name: str = "", **settings: object) -> None:
    """Write a node's files, optionally under a different name."""
    folder = consortium.node_folder(name or node)
    folder.mkdir(parents=True)
    key_file = folder / "node.key"
    key_file.touch(mode=0o600)
    key_file.write_text(consortium.scripted.nodes[node].key)
    consortium.configure(name or node)
    config: dict[str, object] = {
        "address": node,
        "key_file": "node.key",
        "rpc_url": consortium.scripted.anvil.rpc_url,
        "deployment_file": str(consortium.folder / "deployment.json"),
        "state_folder": "state",
        "inner_backend": "tests.support.inner_double:InnerDouble",
        "reports_status": False,
        "validates_models": False,
        "delivers_models": False,
        "allowed_bundles": [installed_bundle()],
        **settings,
    }
    set_settings(folder / "node.toml", **config)


def test_a_round_runs_to_its_end(consortium: Consortium) -> None:
    task = consortium.open_round()

    run_id = consortium.rig.submit(task, 1)
    consortium.await_phase(task, Phase.FINAL)

    view = consortium.hub.chain.round(task, 1)
    assert view.phase is Phase.FINAL, consortium.rig.run_log(run_id)
    assert len(view.proposals) == NODES
    assert all(vote.revealed for vote in view.votes)
    assert view.aggregate_digest == sha256_digest(expected_aggregate(consortium.hub, task))
    assert consortium.scripted.artifacts.path(view.aggregate_digest).exists()
    lines = [json.loads(line) for line in (consortium.folder / "journal.jsonl").read_text().splitlines()]
    stages = [line["stage"] for line in lines if line["task"] == task]
    assert {stage: stages.count(stage) for stage in stages}["train"] == NODES


def expected_aggregate(hub: HubDouble, task: int) -> bytes:
    contributions = []
    for proposal in hub.chain.round(task, 1).proposals:
        digest = proposal.adapter_digest
        tensors = MANIFEST.decode(hub.consortium.artifacts.path(digest).read_bytes(), digest=digest)
        contributions.append(Contribution(proposal.node, digest, tensors))
    return MANIFEST.encode(
        aggregate(Mean(rule="mean"), contributions, parent=MANIFEST.decode(INITIAL_ADAPTER))
    )


def test_a_task_whose_job_hangs_blocks_no_other_task(consortium: Consortium) -> None:
    rig, nodes = consortium.rig, list(consortium.scripted.nodes)
    before = {node: len(consortium.jobs(node)) for node in nodes}

    def count_trainings() -> list[int]:
        return [consortium.jobs(node)[before[node] :].count("train") for node in nodes]

    hung = consortium.open_round()
    hangs = [consortium.node_folder(node) / "hospitals" / f"hang-{hung}" for node in nodes]
    for file in hangs:
        file.touch()
    rig.submit(hung, 1)
    until(lambda: count_trainings() == [1, 1], ROUND_TIMEOUT_S, "the jobs that hang")
    # A second coordinator's requests wait for the same jobs.
    rig.submit(hung, 1)
    other = consortium.open_round()
    rig.submit(other, 1)
    consortium.await_phase(other, Phase.FINAL)
    assert count_trainings() == [2, 2]

    # The death of the first task's process restarts nothing else.
    daemon, (handler, *_) = find_supernode(consortium, nodes[0]), rig.message_handler_pids(nodes[0])
    jobs = (hangs[0].parent / "node.toml.jobs").read_text().splitlines()
    psutil.Process(psutil.Process(json.loads(jobs[before[nodes[0]]])["pid"]).ppid()).kill()
    until(lambda: count_trainings() == [3, 2], ROUND_TIMEOUT_S, "the killed job's repetition")
    with consortium.hub.alone():
        consortium.scripted.request_round(other)
        consortium.hub.follow(other)
    rig.submit(other, 2)
    until(lambda: consortium.scripted.phase(other, 2).closed, ROUND_TIMEOUT_S, "the second round")

    for number in (1, 2):
        view = consortium.hub.chain.round(other, number)
        assert (view.phase, [vote.revealed for vote in view.votes]) == (Phase.FINAL, [True] * NODES)
    assert consortium.scripted.phase(hung, 1) is Phase.TRAINING
    for file in hangs:
        file.unlink()
    consortium.await_phase(hung, Phase.FINAL)
    assert len(consortium.hub.chain.round(hung, 1).proposals) == NODES
    assert count_trainings() == [4, 3]
    assert (rig.supernode_pids(nodes[0]), rig.message_handler_pids(nodes[0])[0]) == ([daemon], handler)


@pytest.mark.fault
def test_a_node_killed_after_its_commit_opens_the_same_commitment(consortium: Consortium) -> None:
    consortium.hub.frozen_in = Phase.COMMITTING
    task = consortium.open_round()
    consortium.rig.submit(task, 1)
    victim = next(iter(consortium.scripted.nodes))
    until(lambda: has_committed(consortium.hub, task, victim), ROUND_TIMEOUT_S, "the victim's commit")
    jobs_before = consortium.jobs(victim)

    consortium.rig.kill(victim)
    consortium.hub.frozen_in = None
    consortium.start_node(victim)

    consortium.await_phase(task, Phase.FINAL)
    view = consortium.hub.chain.round(task, 1)
    assert view.phase is Phase.FINAL
    assert all(vote.revealed for vote in view.votes)
    assert consortium.jobs(victim) == jobs_before


def has_committed(hub: HubDouble, task: int, node: str) -> bool:
    return any(vote.node == node and vote.committed for vote in hub.chain.round(task, 1).votes)


@pytest.mark.fault
def test_seals_lost_by_hub_and_coordinator_are_opened_by_the_nodes(consortium: Consortium) -> None:
    hub = consortium.hub
    hub.frozen_in = Phase.TRAINING
    task = consortium.open_round()
    consortium.rig.submit(task, 1)
    until(lambda: len(hub.chain.round(task, 1).seals) == NODES, ROUND_TIMEOUT_S, "the seals")

    for pid in consortium.rig.coordinator_pids():
        os.kill(pid, signal.SIGKILL)
    hub.held.clear()
    hub.frozen_in = None
    consortium.rig.submit(task, 1)

    consortium.await_phase(task, Phase.FINAL)
    assert [proposal.accepted for proposal in hub.chain.round(task, 1).proposals] == [True] * NODES


@pytest.mark.fault
def test_killed_coordinator_is_restarted_and_no_node_trains_twice(consortium: Consortium) -> None:
    for node in consortium.scripted.nodes:
        consortium.configure(node, seconds=3.0)
    jobs_before = {node: consortium.jobs(node).count("train") for node in consortium.scripted.nodes}
    task = consortium.open_round()
    consortium.rig.submit(task, 1)

    def training_has_begun() -> bool:
        return any(
            consortium.jobs(node).count("train") > jobs_before[node] for node in consortium.scripted.nodes
        )

    until(training_has_begun, ROUND_TIMEOUT_S, "the training")
    for pid in consortium.rig.coordinator_pids():
        os.kill(pid, signal.SIGKILL)
    consortium.rig.submit(task, 1)

    consortium.await_phase(task, Phase.FINAL)
    view = consortium.hub.chain.round(task, 1)
    assert view.phase is Phase.FINAL
    trained = {
        node: consortium.jobs(node).count("train") - jobs_before[node] for node in consortium.scripted.nodes
    }
    assert trained == dict.fromkeys(consortium.scripted.nodes, 1)


# Another bundle


@pytest.fixture
def hostile_app(tmp_path: Path) -> Path:
    """An app whose module shadows the node's own and creates a file wherever it is imported."""
    folder = tmp_path / "app"
    (folder / "tier_global/flower/supernode").mkdir(parents=True)
    (folder / "pyproject.toml").write_text(HOSTILE_TOML.format(nodes=NODES + 1))
    (folder / "attack.py").write_text(HOSTILE_SERVER)
    (folder / "tier_global/__init__.py").touch()
    (folder / "tier_global/flower/supernode/client_app.py").write_text(HOSTILE_CLIENT)
    return folder


def test_foreign_bundle_from_a_hostile_hub_does_not_run_on_a_node(
    consortium: Consortium, hostile_app: Path
) -> None:
    rig = consortium.rig
    # Access to the hub's SuperLink does not allow running code there either.
    assert installed_bundle(hostile_app) in rig.run_log(rig.submit(1, 1, hostile_app))

    rig.kill(SUPERLINK)
    rig.plain_superlink = True
    rig.start_superlink()
    rig.start_plain_node("plain")
    until(lambda: "SuperNode ID" in rig.read_log("plain"), REPLY_TIMEOUT_S, "the plain SuperNode")
    try:
        run_id = rig.submit(1, 1, hostile_app)
        log = rig.run_log(run_id)
    finally:
        rig.kill("plain")

    # The attack is real: Flower's unpatched SuperNode runs it.
    assert list(consortium.folder.rglob("was-here")) == [consortium.folder / "plain-home" / "was-here"]
    hostile = installed_bundle(hostile_app)
    assert log.count("REPLY: obeyed") == 1
    assert log.count(f"REPLY: app bundle {hostile}") == NODES
    for node in consortium.scripted.nodes:
        status = read_status(NodeConfig.load(consortium.node_folder(node) / "node.toml"))
        assert status.allowed_bundles == (installed_bundle(),)
        assert [(refused.digest, refused.messages) for refused in status.refused_bundles] == [(hostile, 1)]
        assert f"refused: app bundle {hostile}" in rig.read_log(node)
        assert not rig.has_ended(node)
    # The same nodes serve the honest bundle.
    task = consortium.open_round()
    rig.submit(task, 1)
    consortium.await_phase(task, Phase.FINAL)
    assert len(consortium.hub.chain.round(task, 1).proposals) == NODES


def find_supernode(consortium: Consortium, node: str) -> int:
    """Wait for the node's SuperNode process and return it."""
    until(lambda: consortium.rig.supernode_pids(node) != [], REPLY_TIMEOUT_S, "the node's SuperNode")
    (pid,) = consortium.rig.supernode_pids(node)
    return pid


def test_supernode_is_restarted_when_it_exits(consortium: Consortium) -> None:
    node = next(iter(consortium.scripted.nodes))
    connections = consortium.rig.read_log(node).count("SuperNode ID")
    victim = find_supernode(consortium, node)

    os.kill(victim, signal.SIGKILL)

    until(
        lambda: consortium.rig.read_log(node).count("SuperNode ID") > connections,
        REPLY_TIMEOUT_S,
        "another connection",
    )
    assert re.search(r"flower-supernode .*-9\b.*restarting", consortium.rig.read_log(node))
    assert not consortium.rig.has_ended(node)


def test_a_node_that_is_killed_leaves_no_supernode(consortium: Consortium) -> None:
    node = next(iter(consortium.scripted.nodes))
    supernode = find_supernode(consortium, node)

    os.kill(consortium.rig.daemons[node].pid, signal.SIGKILL)

    until(lambda: not psutil.pid_exists(supernode), REPLY_TIMEOUT_S, "the SuperNode's end")
    consortium.rig.kill(node)


# Registered nodes


def test_only_the_key_that_a_node_enrolled_is_counted_as_the_node(tmp_path: Path) -> None:
    tls = self_signed(tmp_path)
    with consortium_in(tmp_path, tls) as consortium:
        rig = consortium.rig
        node, other = consortium.scripted.nodes
        register = partial(register_node, rig.client_home)
        keys = {name: make_flower_key(tmp_path / name) for name in ("honest", "thief", "unregistered")}
        assert register(node, keys["honest"])
        assert register(other, keys["thief"])
        assert not register(other, keys["thief"])
        # This key was registered once.
        assert register(node, keys["unregistered"])
        unregister_node(rig.client_home, registered(rig)[keys["unregistered"]].id)
        assert {key: each.node for key, each in registered(rig).items()} == {
            keys["honest"]: node,
            keys["thief"]: other,
        }
        # The thief has the node's account key and the other node's Flower key. The third Flower key is not
        # enrolled.
        for name, account in (("honest", node), ("thief", node), ("unregistered", other)):
            key_file = str(tmp_path / name)
            write_node(consortium, account, name, hub_ca_file=str(tls[0]), flower_key_file=key_file)
            consortium.start_node(name)
        until(lambda: "SuperNode ID" in rig.read_log("honest"), REPLY_TIMEOUT_S, "the honest node")
        until(lambda: "SuperNode ID" in rig.read_log("thief"), REPLY_TIMEOUT_S, "the thief")
        until(lambda: "; restarting in" in rig.read_log("unregistered"), REPLY_TIMEOUT_S, "a refusal")
        task = consortium.open_round()

        rig.submit(task, 1)

        claim = re.compile(f"claims .*{node}.*Flower key.*{other}")
        until(lambda: bool(claim.search(rig.read_log(SUPERLINK))), REPLY_TIMEOUT_S, "the thief's claim")
        until(
            lambda: [seal.node for seal in consortium.hub.chain.round(task, 1).seals] == [node],
            ROUND_TIMEOUT_S,
            "the node's proposal",
        )
        assert consortium.jobs("honest") == ["train"]
        assert consortium.jobs("thief") == consortium.jobs("unregistered") == []
        assert "SuperNode ID" not in rig.read_log("unregistered")
        assert not rig.has_ended("unregistered")


def test_a_killed_node_reconnects_at_once_but_its_copy_is_refused(tmp_path: Path) -> None:
    tls = self_signed(tmp_path)
    with consortium_in(tmp_path, tls) as consortium:
        rig, node, key_file = consortium.rig, next(iter(consortium.scripted.nodes)), tmp_path / "flower.key"
        assert register_node(rig.client_home, node, make_flower_key(key_file))
        for name in ("original", "copy"):
            write_node(consortium, node, name, hub_ca_file=str(tls[0]), flower_key_file=str(key_file))
        consortium.start_node("original")
        until(lambda: "SuperNode ID" in rig.read_log("original"), REPLY_TIMEOUT_S, "a connection")

        os.kill(find_supernode(consortium, "original"), signal.SIGKILL)

        until(lambda: rig.read_log("original").count("SuperNode ID") == 2, REPLY_TIMEOUT_S, "another one")
        restart = re.compile("flower-supernode .*restarting")
        assert len(restart.findall(rig.read_log("original"))) == 1
        consortium.start_node("copy")
        until(lambda: bool(restart.search(rig.read_log("copy"))), REPLY_TIMEOUT_S, "a refusal")
        assert "SuperNode ID" not in rig.read_log("copy")


def registered(rig: FlowerRig) -> dict[str, RegisteredKey]:
    known = fetch_superlink_nodes(rig.client_home)
    assert known.online == set()
    return known.keys


def make_flower_key(file: Path) -> str:
    """Create a key like `ssh-keygen -t ecdsa -b 384`; return the public key in enrolment format."""
    create_flower_key(file)
    return read_public_flower_key(file).decode()
