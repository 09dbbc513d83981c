"""What the hub does when a model on chain is not the aggregate that its coordinator computed."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.api.lineage import hash_aggregate_inputs
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Cancel, Pause, VoidRound
from orchestrator.events.queries import StreamRepository
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import task_spec

TASK = "/v1/tasks/1"
OTHER = sha256_digest(b"another model")


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(rounds=5, appeal_s=86_400)
    yield rig
    rig.close()


def report(rig: Rig, state: Any, digest: str) -> None:
    view = RoundResponse.model_validate(state)
    inputs = hash_aggregate_inputs(view.parent_digest, [each for each in view.proposals if each.accepted])
    body = {"inputs_digest": inputs, "digest": digest}
    rig.coordinator.put(f"{TASK}/rounds/{view.round}/aggregate", json=body).raise_for_status()


def list_forged(rig: Rig) -> list[int]:
    rounds = [each["round"] for each in rig.get("/v1/overview")["problems"] if each["cause"] == "forged"]
    assert f"collegium_forged_rounds {len(rounds)}.0" in rig.admin.get("/metrics").text
    return rounds


def test_forged_model_and_its_descendants_are_withheld_until_voided(rig: Rig) -> None:
    good, forged, child = (rig.play_round(number) for number in (1, 2, 3))
    report(rig, good, good["aggregate_digest"])
    rig.round_in("training", 4)
    for _ in range(2):
        report(rig, forged, OTHER)
        rig.worker = rig.new_worker()
        rig.worker.indexer.rebuild()
        rig.chain.mine(seconds=20_000)
        rig.step()
        rig.step()

    assert rig.get(f"{TASK}/rounds/4")["phase"] == "training", "nodes that refuse must not be fined"
    assert list_forged(rig) == [2]
    with rig.database.read() as unit:
        events = [each.announcement for each in unit[StreamRepository].after(0, 10_000)]
    assert [each.round for each in events if each.kind == "round.forged"] == [2]
    assert [each["round"] for each in rig.get("/v1/models?limit=1")["items"]] == [1]
    for state in (forged, child):
        assert rig.admin.get(f"/v1/models/{state['aggregate_digest']}").json()["code"] == "aggregate_mismatch"
        draft = {"name": "next", "purpose": "Goes on.", "task_template": task_spec().digest}
        draft["start_from"] = state["aggregate_digest"]
        assert rig.admin.post("/v1/drafts", json=draft).json()["detail"].startswith("start_from:")

    rig.execute_action(VoidRound(task=1, round=2))
    resumed = rig.play_round(5)

    assert resumed["parent_digest"] == good["aggregate_digest"]
    assert list_forged(rig) == []
    assert rig.admin.get(f"/v1/models/{child['aggregate_digest']}").json()["code"] == "round_voided"
    card = rig.get(f"/v1/models/{resumed['aggregate_digest']}")
    assert [each["round"] for each in card["lineage"]] == [0, 1, 5]
    assert [each["round"] for each in rig.get(f"{TASK}/improvements")["items"]] == [1, 5]


def test_aggregate_from_before_a_reorganisation_proves_nothing(rig: Rig) -> None:
    state = rig.play_round(1)
    card = f"/v1/models/{state['aggregate_digest']}"
    report(rig, state | {"proposals": state["proposals"][1:]}, OTHER)
    assert rig.get(f"{TASK}/aggregate-checks") == {"forged_round": None, "unchecked_rounds": [1]}
    assert "aggregates_unchecked" in rig.get(card)["limits"]
    report(rig, state, state["aggregate_digest"])
    assert "aggregates_unchecked" not in rig.get(card)["limits"]


def test_alert_ends_with_the_task_but_the_model_stays_withheld(rig: Rig) -> None:
    report(rig, rig.play_round(1), OTHER)
    rig.execute_action(Pause(task=1))
    rig.chain.mine(seconds=2 * 86_400)
    rig.step()
    assert list_forged(rig) == [1]
    rig.execute_action(Cancel(task=1))
    rig.step()
    assert (list_forged(rig), rig.get("/v1/models")["items"]) == ([], [])
