"""``collegium node …`` and the node's own view of the chain, against a real chain."""

import json
import os
import re
import signal
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from eth_account import Account
from typer.testing import CliRunner

from collegium.common.system.files import write_private
from contracts.api.lifecycle import NetworkTask, Participation, WaitCause
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Dismiss
from contracts.protocol.messages import ZERO_ADDRESS, Attestation, Opening, Proposal
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import recover_signer
from contracts.protocol.views import NodeView
from deploy.node.cli import app
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.consortium import RELAYER_KEY, ChainConsortium
from tests.chain.scripted_nodes import RoundScript, build_adapter
from tests.support.flower_rig import until
from tests.support.hub_double import TOKEN_TEXT, HubDouble
from tests.support.node_settings import set_settings
from tier_global.daemon.doctor import check_gas
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.flower.bundle import installed_bundle
from tier_global.keys import create_key
from tier_global.node.config import NodeConfig
from tier_global.node.database import StoredAttestation, StoredProposal, StoredVote
from tier_global.node.factory import open_node_database
from tier_global.node.transaction import answer_early_end
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.hub_client import HttpHub
from tier_global.rounds.stages import Stage
from tier_global.signer.unix_socket import SocketSigner

run = CliRunner()
UNUSED_GROUPS = count(100)


@pytest.fixture(scope="module")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    with running_anvil(tmp_path_factory.mktemp("anvil") / "anvil.log") as running:
        yield running


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    """A chain shared by all tests; each test has its own task and node."""
    return ChainConsortium.deploy(
        anvil, tmp_path_factory.mktemp("consortium"), groups=(1, 2, 3, 4), collateral=700
    )


@pytest.fixture
def deployment_file(consortium: ChainConsortium, tmp_path: Path) -> Path:
    path = tmp_path / "deployment.json"
    path.write_bytes(consortium.deployment.to_json())
    return path


def init(
    folder: Path, consortium: ChainConsortium, deployment_file: Path, address: str | None = None
) -> "dict[str, str]":
    """Write a node's key and settings. `collegium node init` is tested against the real hub."""
    folder.mkdir()
    address = address or create_key(folder / "node.key").address
    site = {"name": "hospital-1", "data_folder": "records"}
    set_settings(
        folder / "node.toml",
        address=address,
        rpc_url=consortium.anvil.rpc_url,
        hub_url="http://127.0.0.1:9",
        deployment_file=str(deployment_file),
        allowed_bundles=[installed_bundle()],
        network={"name": "aurora", "sites": [site], "model_cache": "models"},
    )
    return {"address": address}


# The chain view


def test_a_played_round_is_read_with_its_verdicts(consortium: ChainConsortium) -> None:
    task = consortium.create_task(gate=ZERO_ADDRESS)
    number = consortium.play_round(task)
    view = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment).round(task, number)

    assert view.phase == Phase.FINAL
    assert [int(proposal.node, 16) for proposal in view.proposals] == sorted(
        int(node, 16) for node in view.proposers
    )
    assert all(proposal.accepted for proposal in view.proposals)
    assert {vote.node for vote in view.votes if vote.committed} == set(consortium.nodes)


def test_tasks_and_nodes_are_read(consortium: ChainConsortium) -> None:
    chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
    task = consortium.create_task(gate=ZERO_ADDRESS)

    assert set(chain.task(task).approved) == set(consortium.nodes)
    for node in consortium.nodes.values():
        facts = chain.node(node.address)
        assert (facts.signer, facts.group, facts.admitted) == (node.signer, node.group, True)


def test_the_policy_of_the_newest_approval_is_read(consortium: ChainConsortium) -> None:
    chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
    task, other = consortium.create_task(gate=ZERO_ADDRESS), consortium.create_task(gate=ZERO_ADDRESS)
    node = next(iter(consortium.nodes.values()))
    before = chain.approved_policy_digest(task, node.address)
    digest = "0x" + "ab" * 32
    consortium.approve(task, node.address, policy_digest=digest)

    assert before != digest == chain.approved_policy_digest(task, node.address)
    assert chain.approved_policy_digest(other, node.address) == before
    with pytest.raises(NodeRefusalError, match="no approval"):
        chain.approved_policy_digest(task, consortium.deployment.anchors)


def test_unreachable_chain_is_reported(consortium: ChainConsortium) -> None:
    chain = JsonRpcChainView("http://127.0.0.1:9", consortium.deployment)
    with pytest.raises(ChainUnavailableError):
        chain.round(1, 1)


def test_missing_contract_is_reported(consortium: ChainConsortium) -> None:
    elsewhere = consortium.deployment.model_copy(update={"lens": consortium.deployment.anchors})
    with pytest.raises(ChainUnavailableError):
        JsonRpcChainView(consortium.anvil.rpc_url, elsewhere).round(1, 1)


# node approve


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    path = tmp_path / "token"
    path.write_text(TOKEN_TEXT + "\n")
    return path


def approve(config: Path, task: int, url: str, token_file: Path) -> "tuple[int, str]":
    set_settings(config, hub_url=url)
    result = run.invoke(
        app,
        [
            *("approve", "--yes", "--no-doctor", "--config", str(config), "--task", str(task)),
            *("--token-file", str(token_file)),
        ],
    )
    return result.exit_code, result.stderr


def test_an_approval_gets_to_the_chain(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> None:
    node = init(tmp_path / "node", consortium, deployment_file)["address"]
    task = consortium.create_task(gate=ZERO_ADDRESS)
    config = tmp_path / "node" / "node.toml"
    with HubDouble(consortium).serving() as url:
        code, output = approve(config, task, url, token_file)
        assert (code, "0x0000" in output) == (3, True), output

        consortium.admit(node, next(UNUSED_GROUPS))
        assert approve(config, task, url, token_file)[0] == 0
    assert node in consortium.views.task(task).approved


def test_spec_that_differs_from_the_chain_is_not_approved(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> None:
    node = init(tmp_path / "node", consortium, deployment_file)["address"]
    consortium.admit(node, next(UNUSED_GROUPS))
    task = consortium.create_task(gate=ZERO_ADDRESS)
    spec_digest = consortium.views.task(task).terms.spec_digest
    consortium.artifacts.path(spec_digest).write_bytes(b'{"schema": "another"}')

    with HubDouble(consortium).serving() as url:
        code, output = approve(tmp_path / "node" / "node.toml", task, url, token_file)

    assert code == 3
    assert "does not match" in output
    assert node not in consortium.views.task(task).approved


def test_a_task_that_was_never_created_is_not_approved(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> None:
    node = init(tmp_path / "node", consortium, deployment_file)["address"]
    consortium.admit(node, next(UNUSED_GROUPS))
    with HubDouble(consortium).serving() as url:
        code, output = approve(tmp_path / "node" / "node.toml", 99, url, token_file)
    assert (code, "no task 99" in output) == (3, True), output


# node approve (interactive), revoke, rotate


class Operator:
    """Runs CLI commands as the operator of an admitted node."""

    def __init__(
        self, consortium: ChainConsortium, folder: Path, deployment_file: Path, token_file: Path
    ) -> None:
        self.consortium = consortium
        self.folder = folder
        self.config = folder / "node.toml"
        self.token_file = token_file
        self.url = ""
        self.node = init(folder, consortium, deployment_file)["address"]
        consortium.admit(self.node, 1)

    def run(self, command: str, *more: str, typed: str = "yes\n") -> "tuple[int, str]":
        """Run a command and return its exit code and output."""
        set_settings(self.config, hub_url=self.url)
        result = run.invoke(
            app,
            [
                *(command, "--config", str(self.config), *["--no-doctor"] * (command == "approve")),
                *("--token-file", str(self.token_file), *more),
            ],
            input=typed,
        )
        return result.exit_code, result.output

    def facts(self) -> NodeView:
        return JsonRpcChainView(self.consortium.anvil.rpc_url, self.consortium.deployment).node(self.node)


@pytest.fixture
def operator(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> Iterator[Operator]:
    operator = Operator(consortium, tmp_path / "node", deployment_file, token_file)
    with HubDouble(consortium).serving() as url:
        operator.url = url
        yield operator


def test_approval_is_revoked(operator: Operator) -> None:
    consortium, task = operator.consortium, operator.consortium.create_task(gate=ZERO_ADDRESS)
    assert operator.run("revoke", "--task", str(task))[0] == 3, "nothing to take back yet"
    assert operator.run("approve", "--task", str(task))[0] == 0
    assert operator.run("revoke", "--task", str(task))[0] == 0
    assert operator.node not in consortium.views.task(task).approved


def test_node_leaves_all_tasks_but_not_during_a_round(operator: Operator) -> None:
    consortium = operator.consortium
    chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
    tasks = [consortium.create_task(gate=ZERO_ADDRESS) for _ in range(2)]
    for task in tasks:
        assert operator.run("approve", "--task", str(task))[0] == 0
    assert operator.run("revoke", "--all")[0] == 0
    assert not any(operator.node in chain.task(task).approved for task in tasks)

    seated = chain.round(tasks[0], consortium.open_round(tasks[0])).proposers[0]
    set_settings(operator.config, address=seated)
    write_private(operator.folder / "node.key", consortium.nodes[seated].key)
    code, output = operator.run("revoke", "--all")
    assert (code, "revoke --task" in output) == (3, True), output
    assert all(seated in chain.task(task).approved for task in tasks)


def test_fetch_downloads_the_adapter_recorded_on_chain(
    operator: Operator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    consortium, out = operator.consortium, tmp_path / "at home"
    task = consortium.create_task(gate=ZERO_ADDRESS)
    # The fake hub has no sign-in.
    monkeypatch.setattr("tier_global.node.hub_link.request_token", lambda *_: TOKEN_TEXT)
    config = set_settings(operator.config, hub_url=operator.url)
    fetch = ["fetch", "--config", str(config), "--task", str(task), "--out", str(out)]
    assert "is final yet" in run.invoke(app, fetch).stderr
    consortium.play_round(task)

    assert run.invoke(app, fetch).exit_code == 0
    facts = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment).task(task)
    assert sha256_digest((out / "task.json").read_bytes()) == facts.terms.spec_digest
    assert sha256_digest((out / "adapter.safetensors").read_bytes()) == facts.parent_digest
    consortium.artifacts.path(facts.parent_digest).write_bytes(b"another adapter")
    assert "does not match" in run.invoke(app, fetch).stderr


def test_fetch_refuses_a_forged_model_and_status_says_why(
    operator: Operator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    consortium, out = operator.consortium, tmp_path / "model"
    task = consortium.create_task(gate=ZERO_ADDRESS)
    monkeypatch.setattr("tier_global.node.hub_link.request_token", lambda *_: TOKEN_TEXT)
    options = ["--config", str(set_settings(operator.config, hub_url=operator.url)), "--json"]
    consortium.play_round(
        task,
        RoundScript(attested=dict.fromkeys(consortium.nodes, consortium.artifacts.store(build_adapter(1)))),
    )

    fetched = run.invoke(app, ["fetch", *options, "--task", str(task), "--out", str(out)])

    assert json.loads(fetched.stdout)["error"]["code"] == "aggregate_mismatch"
    assert not out.exists()
    (wait,) = json.loads(run.invoke(app, ["status", *options]).stdout)["data"]["waits"]
    assert (wait["task"], wait["round"], wait["cause"]) == (task, 1, "forged")


def test_message_dropped_by_the_hub_is_not_reported_as_success(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = str(operator.consortium.create_task(gate=ZERO_ADDRESS))
    assert operator.run("approve", "--task", task)[0] == 0
    monkeypatch.setattr(HttpHub, "submit", lambda *_: sys.stderr.write("DROPPED"))
    monkeypatch.setattr("tier_global.daemon.membership.CONFIRMATION_TIMEOUT_S", 0.0, raising=False)

    for command in (
        ("rotate",),
        ("revoke", "--task", task),
    ):
        code, output = operator.run(*command)
        assert (code, "--payer-key-file" in output) == (1, True), output
    assert output.index("Warning") < output.index("DROPPED")


def test_a_node_approves_revokes_and_rotates_without_the_hub(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> None:
    operator = Operator(consortium, tmp_path / "node", deployment_file, token_file)
    chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
    task = consortium.create_task(gate=ZERO_ADDRESS)
    spec_file = consortium.artifacts.path(chain.task(task).terms.spec_digest)
    write_private(tmp_path / "payer", RICH_KEYS[0])
    paid = ("--payer-key-file", tmp_path / "payer")

    def say(code: int, *fragment: object) -> str:
        result = run.invoke(app, [*map(str, fragment), "--config", str(operator.config)], input="yes\n")
        assert result.exit_code == code, result.output
        return result.output

    assert "127.0.0.1:9" in say(1, "revoke", "--task", task)
    assert "--spec" in say(2, "approve", "--task", task, *paid)
    assert "not the spec" in say(3, "approve", "--task", task, *paid, "--spec", token_file)
    say(0, "approve", "--no-doctor", "--task", task, *paid, "--spec", spec_file)
    assert operator.node in chain.task(task).approved
    say(0, "revoke", "--task", task, *paid)
    assert operator.node not in chain.task(task).approved
    say(0, "rotate", *paid)
    assert (
        operator.facts().signer
        == Account.from_key(NodeConfig.load(operator.config).key_file.read_text().strip()).address
    )


def test_dismissed_owner_transfers_its_group_without_the_hub(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    owner = init(tmp_path / "node", consortium, deployment_file)["address"]
    successor, payee = (create_key(tmp_path / name).address for name in ("successor", "payee"))
    write_private(tmp_path / "payer", RICH_KEYS[0])

    def group(code: int, *fragment: str) -> Any:
        paid = () if not fragment else ("--payer-key-file", str(tmp_path / "payer"))
        config = ("--config", str(tmp_path / "node" / "node.toml"))
        result = run.invoke(app, ["group", *fragment, *paid, *config, "--json"])
        assert result.exit_code == code, result.output
        return json.loads(result.stdout).get("data")

    group(3)
    consortium.admit(owner, 77)
    group(3, "--payee", "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAee")  # a wrong checksum
    assert group(0, "--payee", payee)["payee"] == payee
    consortium.execute_action(Dismiss(node=owner))
    assert group(0) == {"group": 77, "owner": owner, "payee": payee, "is_pay_held": True}

    group(3, "--transfer", successor)
    group(0, "--consent", successor)
    consortium.admit(successor, 77)
    after = group(0, "--transfer", successor)
    assert after == {"group": 77, "owner": successor, "payee": successor, "is_pay_held": False}
    group(3, "--payee", payee)


def test_terms_are_shown_and_nothing_is_signed_without_confirmation(operator: Operator) -> None:
    consortium, task = operator.consortium, operator.consortium.create_task(pool=12_345, rounds=7)

    code, output = operator.run("approve", "--task", str(task), typed="")

    assert (code, "--yes" in output) == (3, True), output
    sister = next(iter(consortium.nodes))
    for fragment in (
        "for 7 rounds",
        "\n10. ",
        "collateral of 700",
        "pool holds 12,345",
        f"paid to {sister}",
        f"group belongs to {sister}",
    ):
        assert fragment in output
    assert operator.node not in consortium.views.task(task).approved


@pytest.mark.parametrize("treasury", [None, "0x" + "77" * 20])
def test_a_gate_that_is_not_the_treasury_is_refused(
    operator: Operator, deployment_file: Path, treasury: str | None
) -> None:
    task = operator.consortium.create_task()
    deployment_file.write_bytes(
        operator.consortium.deployment.model_copy(update={"treasury": treasury}).to_json()
    )
    code, output = operator.run("approve", "--task", str(task), "--yes")
    assert (code, "not the treasury" in output) == (3, True), output


def test_a_key_is_rotated_and_the_owner_keeps_its_own(operator: Operator) -> None:
    code, output = operator.run("rotate")
    assert code == 0, output
    new_key_file = NodeConfig.load(operator.config).key_file
    assert stat.S_IMODE(new_key_file.stat().st_mode) == 0o600
    new_signer = Account.from_key(new_key_file.read_text().strip()).address
    assert operator.facts().signer == new_signer
    assert new_key_file.read_text().strip() not in output

    # The new key signs, and the old one cannot. The account's own key can still rotate.
    task = str(operator.consortium.create_task(gate=ZERO_ADDRESS))
    assert operator.run("approve", "--task", task)[0] == 0
    set_settings(operator.config, key_file="node.key")
    code, output = operator.run("approve", "--task", task)
    assert (code, "node's signing key" in output) == (3, True), output
    set_settings(operator.config, key_file=str(new_key_file))
    own_key_file = (operator.folder / "node.key").rename(operator.folder.with_name("own.key"))
    code, output = operator.run("rotate")
    assert (code, "--owner-key-file" in output) == (3, True), output
    assert operator.run("rotate", "--owner-key-file", str(own_key_file))[0] == 0
    assert operator.facts().signer != new_signer


def test_a_wrong_token_is_refused(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path, token_file: Path
) -> None:
    node = init(tmp_path / "node", consortium, deployment_file)["address"]
    consortium.admit(node, next(UNUSED_GROUPS))
    task = consortium.create_task(gate=ZERO_ADDRESS)
    token_file.write_text("another")

    with HubDouble(consortium).serving() as url:
        code, output = approve(tmp_path / "node" / "node.toml", task, url, token_file)

    assert code == 3
    assert "another" not in output


# node submit


def test_node_submits_every_round_message_without_the_hub(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    chain, task = (
        JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment),
        consortium.create_task(gate=ZERO_ADDRESS),
    )
    node = chain.round(task, consortium.open_round(task)).proposers[0]
    init(tmp_path / "node", consortium, deployment_file, node)
    config, key_file, rich = (
        tmp_path / "node" / "node.toml",
        tmp_path / "node" / "node.key",
        tmp_path / "payer",
    )
    write_private(key_file, consortium.nodes[node].key)
    write_private(rich, RICH_KEYS[0])
    own = [node]
    others = RoundScript(silent_proposers=own, unopened=own, silent_voters=own, silent_attesters=own)

    def header() -> dict[str, Any]:
        return {"node": node, "task": task, "round": 1, "context": chain.round(task, 1).context}

    def keep(result: Any) -> None:
        with open_node_database(NodeConfig.load(config)) as record:
            record.store(result, task, 1, header()["context"])

    def submit(payer: Path = rich) -> str:
        options = ("--config", str(config), "--task", str(task), "--payer-key-file", str(payer))
        return run.invoke(app, ["submit", *options], catch_exceptions=False).output

    def play(*phases: Phase) -> None:
        for phase in phases:
            assert consortium.phase(task, 1) is phase
            assert "transaction 0x" in submit()
            assert "on chain already" in submit()
            consortium.submit_phase(task, others)
            assert consortium.reader.is_due(task), "every message has arrived"
            consortium.close_phase(task)

    assert "phase training" in submit()
    digest = consortium.artifacts.store(build_adapter(1))
    opening = Opening(**header(), adapter_digest=digest, report_digest=digest)
    keep(StoredProposal(opening=opening, report="", seconds={}))
    assert "wei for gas" in submit(payer=key_file)
    play(Phase.TRAINING, Phase.OPENING)
    reveal = consortium.script_round(task, 1).build_reveal(node)
    keep(StoredVote(commit=reveal.commit(), reveal=reveal, losses_nats={}, seconds={}))
    play(Phase.COMMITTING, Phase.REVEALING)
    digest = consortium.artifacts.store(consortium.script_round(task, 1).compute_aggregate())
    attestation = Attestation(**header(), aggregate_digest=digest, score_micronats=1)
    keep(StoredAttestation(attestation=attestation, seconds={}))
    play(Phase.ATTESTING)

    assert chain.round(task, 1).phase is Phase.FINAL
    assert "no round" in submit()


def test_a_node_that_can_work_answers_an_announced_early_end(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
    task = consortium.create_task(gate=ZERO_ADDRESS)
    node = (state := chain.round(task, consortium.open_round(task))).proposers[0]
    init(tmp_path / "node", consortium, deployment_file, node)
    write_private(tmp_path / "node/node.key", consortium.nodes[node].key)
    signer = consortium.nodes[node].signer
    assert check_gas(chain, signer).state == "note"
    consortium.anvil.give_gas(signer)
    assert check_gas(chain, signer).state == "ok"
    config = NodeConfig.load(tmp_path / "node/node.toml")

    def answer(obstacle: WaitCause | None = None) -> str | None:
        hospitals = {"north": Participation(decision="ready", obstacle=obstacle, since_unix_s=0)}
        report = NetworkTask(
            spec_digest=state.parent_digest, task=task, decision="ready", hospitals=hospitals
        )
        return answer_early_end(config, chain, task, report)

    consortium.submit_phase(task, RoundScript(silent_proposers=[node]))

    consortium.send("Rounds", "announceEarlyEnd", task, 1, Phase.TRAINING, key=RELAYER_KEY)
    assert answer("paused") is None, "a paused network delays nobody"
    assert answer() is not None, "the hub may be holding back its request"
    assert chain.read(int, "Rounds", "earliestEndOf", task) > state.deadline_unix_s
    assert answer() is None

    digest = consortium.artifacts.store(build_adapter(1))
    header = {"node": node, "task": task, "round": 1, "context": state.context}
    opening = Opening(**header, adapter_digest=digest, report_digest=digest)
    with open_node_database(config) as database:
        database.store(StoredProposal(opening=opening, report="", seconds={}), task, 1, state.context)
    assert answer() is not None
    assert chain.round(task, 1).awaited == ()


# node status and start


def test_status_shows_the_on_chain_state(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    node = init(tmp_path / "node", consortium, deployment_file)["address"]
    config = str(tmp_path / "node" / "node.toml")

    before = json.loads(run.invoke(app, ["status", "--json", "--config", config]).stdout)["data"]
    consortium.admit(node, 9)
    with open_node_database(NodeConfig.load(Path(config))) as record:
        record.record_failure(
            1, 2, Stage.TRAIN, "policy_refused", "hospital-1 does not allow more than 4 steps"
        )
    after = json.loads(run.invoke(app, ["status", "--json", "--config", config]).stdout)["data"]

    assert before["on_chain"].startswith("not admitted")
    assert re.fullmatch(r"admitted\D*group 9", after["on_chain"])
    assert after["replies"] == []
    (failure,) = after["failures"]
    assert (failure["round"], failure["stage"], failure["code"]) == (2, "train", "policy_refused")
    output = run.invoke(app, ["status", "--config", config]).stdout
    assert re.search(r"task 1\b.*round 2\b.*train.*policy_refused.*hospital-1.*4 steps", output)


def test_start_refuses_a_key_that_others_can_read(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    init(tmp_path / "node", consortium, deployment_file)
    (tmp_path / "node" / "node.key").chmod(0o644)

    result = run.invoke(app, ["start", "--config", str(tmp_path / "node" / "node.toml")])

    assert result.exit_code == 2
    assert "chmod 600" in result.stderr


def test_start_refuses_a_port_that_is_taken(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    init(tmp_path / "node", consortium, deployment_file)
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        config = set_settings(tmp_path / "node" / "node.toml", supernode_port=port)
        result = run.invoke(app, ["start", "--config", str(config)])

    assert result.exit_code == 2
    assert f"port {port}" in result.stderr


# node signer


def test_restarted_signer_repeats_signatures_but_signs_no_conflicting_message(
    consortium: ChainConsortium, deployment_file: Path, tmp_path: Path
) -> None:
    task = consortium.create_task(training_s=3600)
    number = consortium.open_round(task)
    facts = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment).round(task, number)
    node = facts.proposers[0]
    init(tmp_path / "node", consortium, deployment_file)
    config = tmp_path / "node" / "node.toml"
    (tmp_path / "node" / "node.key").write_text(consortium.nodes[node].key)
    path = tmp_path / "signer" / "socket"
    set_settings(config, address=node, signer_socket="../signer/socket")
    fields = {
        "node": node,
        "task": task,
        "round": number,
        "context": facts.context,
        "seal": "0x" + "ab" * 32,
    }
    proposal, another = Proposal.parse(fields), Proposal.parse(fields | {"seal": "0x" + "cd" * 32})
    client = SocketSigner(node, path)

    with running_signer(config, path) as signer:
        signature = client.sign(proposal)
        digest = proposal.digest(consortium.deployment.rounds_domain)
        assert recover_signer(digest, signature) == consortium.nodes[node].signer
        os.kill(signer.pid, signal.SIGKILL)
        signer.wait()
    with pytest.raises(NodeRefusalError, match="no usable response"):
        client.sign(proposal)
    with running_signer(config, path):
        assert client.sign(proposal) == signature
        with pytest.raises(NodeRefusalError, match="another proposal"):
            client.sign(another)
        with pytest.raises(NodeRefusalError, match=r"round 7 .*not open"):
            client.identify(task, 7, "0x" + "42" * 32)


@contextmanager
def running_signer(config: Path, path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run the signer and wait until it responds."""
    command = [sys.executable, "-m", "tier_global.daemon", "signer"]
    process = subprocess.Popen([*command, "--config", str(config)], stdin=subprocess.DEVNULL)
    try:
        until(lambda: process.poll() is not None or is_responsive(path), 30.0, "the signer")
        assert process.poll() is None
        yield process
    finally:
        process.kill()
        process.wait()


def is_responsive(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0
