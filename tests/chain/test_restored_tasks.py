"""A task after its chain and hub went back to a backup, while its nodes kept their later state."""

import shutil

import pytest

from collegium.verify import verify_task
from contracts.api.lifecycle import NetworkTask, Wait
from contracts.protocol.governance_actions import Cancel
from contracts.protocol.phase import Phase
from orchestrator.identity.tokens import TokenService
from orchestrator.worker.waits import WaitTracker
from tests.chain.hub_on_anvil import hub_on
from tests.chain.test_compressed_rounds import SPEC, TASK, Consortium
from tests.support.orchestrator_server import serving
from tier_global.node.database import NodeDatabase
from tier_global.node.status import find_forged_rounds
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.exchange import TrainRequest
from tier_global.rounds.hub_client import HttpHub


@pytest.fixture
def restored(make_consortium, tmp_path):
    """Back up during round 2 of 3, finish the task, and restore."""
    scripted, backup = make_consortium(), tmp_path / "restored"
    with hub_on(scripted, tmp_path) as hub, serving(hub) as url:
        consortium = Consortium(hub, url, tmp_path, rounds=3)
        consortium.play(1)
        consortium.await_phase(2, Phase.TRAINING)
        shutil.copytree(tmp_path / "stored", backup / "stored")
        with scripted.anvil.rolled_back():
            consortium.play(2)
            consortium.play(3)
        with hub_on(scripted, backup) as consortium.hub, serving(consortium.hub) as consortium.url:
            token = TokenService(consortium.hub.database, consortium.hub.clock).issue("coordinator", "new")
            consortium.api = HttpHub(consortium.url, token)
            yield consortium


def report(consortium, *, has_chain):
    """Send each node's report, which also names a task that was lost."""
    hub = consortium.hub
    waits = () if has_chain else (Wait(party="chain", cause="not_connected", since_unix_s=1),)
    tasks = [
        NetworkTask(spec_digest=SPEC.digest, task=each, decision="ready", hospitals={}, waits=waits)
        for each in (TASK, TASK + 1)
    ]
    for node in consortium.scripted.nodes:
        hub.tokens[node] = TokenService(hub.database, hub.clock).issue("operator", node, node=node)
        body = {"sites": [], "tasks": [each.model_dump(mode="json") for each in tasks]}
        hub.request("PUT", f"/v1/nodes/{node}/sites", body, node).raise_for_status()


def pass_the_open_round(consortium):
    scripted = consortium.scripted
    report(consortium, has_chain=False)
    scripted.close_phase(TASK)
    consortium.hub.clock.unix_s = scripted.reader.head().timestamp_unix_s
    for _ in range(5):
        consortium.hub.step()
    assert (scripted.phase(TASK, 2), scripted.phase(TASK, 3)) == (Phase.ABORTED, Phase.NONE)
    assert not any(each.fault for each in scripted.views.round(TASK, 2).results)


def list_waits(hub):
    WaitTracker(hub.database, hub.clock, 300).run_once({})
    waits = hub.request("GET", f"/v1/tasks/{TASK}/lifecycle").json()["waits"]
    return {(each["party"], each["cause"]) for each in waits}


def verify(consortium):
    scripted, token = consortium.scripted, consortium.hub.tokens["auditor"]
    return verify_task(scripted.anvil.rpc_url, consortium.url, scripted.deployment, TASK, token=token)


def test_the_task_waits_for_its_networks_and_then_repeats_its_lost_rounds(restored):
    scripted = restored.scripted
    for node in scripted.nodes:
        assert restored.send(node, TrainRequest, 2).code == "adapter_lost"
    pass_the_open_round(restored)
    assert list_waits(restored.hub) == {("network", "failed")}
    for node in scripted.nodes:
        scripted.revoke(TASK, node)
        scripted.approve(TASK, node)
    report(restored, has_chain=True)
    restored.play(3)
    restored.play(4)
    assert scripted.views.task(TASK).is_over
    assert verify(restored).ok
    chain = JsonRpcChainView(scripted.anvil.rpc_url, scripted.deployment)
    for node in scripted.nodes:
        with NodeDatabase(restored.folder / node / "node.sqlite") as database:
            assert not list(find_forged_rounds(chain, database))


def test_the_council_is_asked_to_end_a_task_that_its_networks_leave(restored):
    scripted = restored.scripted
    pass_the_open_round(restored)
    for node in scripted.nodes:
        scripted.revoke(TASK, node)
    report(restored, has_chain=True)
    restored.hub.step()
    assert ("council", "too_few_networks") in list_waits(restored.hub)
    scripted.execute_action(Cancel(task=TASK))
    view = scripted.views.task(TASK)
    assert (view.is_over, view.parent_digest) == (True, scripted.views.round(TASK, 1).aggregate_digest)
    assert verify(restored).ok
