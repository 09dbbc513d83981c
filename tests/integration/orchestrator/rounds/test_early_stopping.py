"""The learning curve, early stopping and expiry, through the API, a real database and an in-memory chain."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.protocol.governance_actions import Pause, Unpause
from contracts.protocol.terms import DAY_S, MAX_IDLE_S
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import (
    NETWORKS,
    POOL,
    task_terms,
)

TASK = "/v1/tasks/1"


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


RULE = {"rounds": 5, "min_improvement_micronats": 100}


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
    return [each["cause"] for each in rig.get("/v1/overview")["decisions"]]


def test_a_task_stops_and_stays_stopped_after_a_restart_and_a_rebuild(rig: Rig) -> None:
    rig.start_task(**RULE, early_stopping_rounds=2)
    play(rig, 1, 500)
    model = play(rig, 2, 99)["aggregate_digest"]
    rig.round_in("training", 3)
    rig.execute_action(Pause(task=1))
    rig.execute_action(Unpause(task=1))
    play(rig, 4, -30)
    rig.worker = rig.new_worker()
    rig.worker.indexer.rebuild()

    task = settle(rig)
    assert (task["status"], task["rounds_requested"], task["parent_digest"]) == ("finished", 4, model)
    assert task["is_stopped_early"]
    curve = rig.make_node_client(NETWORKS[0].address).improvements(1)
    assert [(each.round, each.median_micronats, each.total_improvement_micronats) for each in curve] == [
        (1, 500, 500),
        (2, 99, 599),
        (4, -30, 599),
    ]
    assert rig.get(f"/v1/models/{model}")
    assert rig.get(f"{TASK}/processing-record")["status"] == "finished"
    assert rig.admin.get("/v1/tasks/2/improvements").json()["code"] == "not_found"


def test_a_stopped_task_pays_the_whole_pool_without_the_council(rig: Rig) -> None:
    rig.start_task_with_money(**RULE, early_stopping_rounds=1)
    play(rig, 1, 0)
    assert list_decisions(rig) == []

    rig.chain.mine(seconds=task_terms().appeal_s + 1)
    rig.step_until(lambda: sum(map(int, rig.get(TASK)["treasury"]["claimed"].values())) > 0.999 * POOL)
    task = settle(rig)
    assert set(task["treasury"]["collateral"].values()) == {"0"}


def test_the_hub_expires_a_task_that_is_idle_since_its_last_round(rig: Rig) -> None:
    rig.start_task_with_money(rounds=5)
    rig.execute_action(Pause(task=1))
    rig.chain.mine(seconds=DAY_S)
    rig.execute_action(Unpause(task=1))
    play(rig, 1, 50_000)
    rig.execute_action(Pause(task=1))

    rig.chain.mine(seconds=MAX_IDLE_S)
    assert settle(rig)["status"] == "paused"
    assert "expire" not in {each["kind"] for each in rig.get("/v1/intents")["items"]}
    rig.chain.mine(seconds=task_terms().longest_round_s)
    task = settle(rig)
    assert (task["status"], task["is_stopped_early"]) == ("finished", False)
    rig.chain.mine(seconds=task_terms().appeal_s + 1)
    rig.step_until(lambda: int(rig.get(TASK)["treasury"]["refunded"]) >= POOL * 4 // 5)
