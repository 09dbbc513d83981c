"""The learning curve and early stopping, through the API, a real database and an in-memory chain."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.protocol.governance_actions import Cancel, CreateTask, Pause, Unpause
from contracts.protocol.terms import Terms
from orchestrator.chain.ports import RequestRound
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import (
    BY_ADDRESS,
    DEPLOYMENT,
    INITIAL_ADAPTER,
    NETWORKS,
    POOL,
    REPORT,
    build_terms,
    task_spec,
)
from tests.support.task_specs import changed

TASK = "/v1/tasks/1"


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def start_task(rig: Rig, stop_after: int, *, at_hub: bool = True, **changes: Any) -> Terms:
    spec = changed(task_spec(), early_stopping={"rounds": stop_after, "min_improvement_micronats": 100})
    terms = Terms.parse(build_terms(spec, **{"rounds": 5} | changes))
    rig.admit_networks()
    if not at_hub:
        rig.execute_action(CreateTask(terms=terms))
    for data in (spec.canonical_bytes(), INITIAL_ADAPTER, REPORT):
        rig.put(data)
    if at_hub:
        rig.sign_action(rig.post("/v1/tasks", {"name": spec.name, "terms": terms.model_dump()}))
    rig.step_until(lambda: rig.chain.state.tasks)
    for network in NETWORKS:
        rig.post(
            f"{TASK}/approvals", network.approval(DEPLOYMENT, 1, terms.digest, rig.clock.unix_s + 10_000)
        )
    return terms


def play(rig: Rig, number: int, score_micronats: int) -> Any:
    rig.propose_all(number)
    rig.commit_all(number)
    rig.reveal_all(number)
    rig.attest_all(number, score_micronats)
    return rig.round_in("final" if score_micronats >= 0 else "rejected", number)


def settle(rig: Rig) -> Any:
    """Give the worker the chance to request a round, and return the task."""
    for _ in range(3):
        rig.step()
    return rig.get(TASK)


def list_decisions(rig: Rig) -> list[str]:
    return [each["kind"] for each in rig.get("/v1/overview")["decisions"]]


def test_a_task_stops_and_stays_stopped_after_a_restart_and_a_rebuild(rig: Rig) -> None:
    start_task(rig, stop_after=2)
    play(rig, 1, 500)
    model = play(rig, 2, 99)["aggregate_digest"]
    rig.round_in("training", 3)
    rig.execute_action(Pause(task=1))
    rig.execute_action(Unpause(task=1))
    play(rig, 4, -30)
    rig.worker = rig.new_worker()
    rig.worker.indexer.rebuild()

    task = settle(rig)
    assert (task["status"], task["rounds_requested"], task["parent_digest"]) == ("stopped_early", 4, model)
    assert task["early_stop"] == {
        "rounds": 2,
        "min_improvement_micronats": 100,
        "improvements_micronats": [99, 0],
    }
    curve = rig.make_node_client(NETWORKS[0].address).improvements(1)
    assert [(each.round, each.median_micronats, each.total_improvement_micronats) for each in curve] == [
        (1, 500, 500),
        (2, 99, 599),
        (4, -30, 599),
    ]
    assert rig.get(f"/v1/models/{model}")
    assert rig.get(f"{TASK}/processing-record")["status"] == "stopped_early"
    assert rig.admin.get("/v1/tasks/2/improvements").json()["code"] == "not_found"


def test_a_task_created_on_chain_stops_and_a_good_round_resumes_it(rig: Rig) -> None:
    start_task(rig, stop_after=1, at_hub=False)
    play(rig, 1, 0)
    assert settle(rig)["status"] == "stopped_early"
    rig.chain.send(RequestRound(1), NETWORKS[0].address)
    play(rig, 2, 100)
    task = settle(rig)
    assert (task["status"], task["early_stop"], task["open_round"]) == ("active", None, 3)


def test_a_task_that_plays_all_its_rounds_has_not_stopped_early(rig: Rig) -> None:
    start_task(rig, stop_after=1, rounds=1)
    play(rig, 1, 0)
    assert rig.get(TASK)["status"] == "finished"


def test_ending_a_stopped_task_pays_its_rounds_and_refunds_the_rest(rig: Rig) -> None:
    terms = start_task(rig, stop_after=1, gate=DEPLOYMENT.treasury)
    rig.step()
    rig.chain.pay_in(1, POOL, BY_ADDRESS)
    play(rig, 1, 0)
    assert settle(rig)["treasury"]["rounds_booked"] == 1
    assert list_decisions(rig) == ["stopped_early"]

    rig.execute_action(Cancel(task=1))
    rig.chain.mine(seconds=terms.appeal_s + 1)
    rig.step_until(lambda: int(rig.get(TASK)["treasury"]["refunded"]) >= POOL * 4 // 5)
    task = settle(rig)
    assert (task["status"], list_decisions(rig)) == ("stopped_early", [])
    assert task["treasury"]["claimed"]
    assert set(task["treasury"]["collateral"].values()) == {"0"}
