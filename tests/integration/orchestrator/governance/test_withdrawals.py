"""Consent withdrawals at the hub: affected models, visibility and valid remedies."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from contracts.digests import sha256_digest
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import (
    ApprovalState,
    PhaseStart,
    ProposalState,
    RoundState,
    TaskState,
)
from orchestrator.governance.members import withdrawals
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS, task_terms
from tier_global.errors import SetupError
from tier_global.node.withdrawal import format_withdrawal, resolve_round

NODE, OTHER, UNKNOWN_NODE = (network.address for network in NETWORKS[:3])


def model(task: int, number: int) -> str:
    return sha256_digest(f"{task}/{number}".encode())


def final(task: int, number: int, parent: str, accepted: str) -> RoundState:
    """Return a final round in which both networks proposed."""
    proposals = tuple(
        ProposalState(
            node, model(0, 0), model(0, 0), Standing.ACCEPTED if node == accepted else Standing.NONE
        )
        for node in (NODE, OTHER)
    )
    phases = (PhaseStart(Phase.FINAL, 1),)
    return RoundState(
        task,
        number,
        Phase.FINAL,
        parent,
        (),
        phases,
        aggregate_digest=model(task, number),
        proposals=proposals,
    )


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    """A hub where task 1 accepted NODE's updates in rounds 1 and 3.

    Task 2 continues from the end of task 1, task 3 from task 2, and task 4 from round 2 of task 1.
    """
    rig = Rig(tmp_path, databases.new(tmp_path))
    with rig.database.write() as unit:
        save = unit[ProjectionRepository].save
        for task, initial_adapter in enumerate((model(1, 0), model(1, 4), model(2, 1), model(1, 2)), start=1):
            save(
                TaskState(
                    task,
                    task_terms(spec_digest=model(task, 99), initial_adapter_digest=initial_adapter),
                    initial_adapter,
                )
            )
        for number, accepted in enumerate((NODE, OTHER, NODE, OTHER), start=1):
            save(final(1, number, model(1, number - 1), accepted))
        save(final(2, 1, model(1, 4), OTHER), final(4, 1, model(1, 2), OTHER))
        save(*(ApprovalState(1, node, model(0, 0), model(0, 0)) for node in (NODE, OTHER)))
    yield rig
    rig.close()


def report_withdrawal(rig: Rig, first_round: int, node: str = NODE) -> Any:
    body = {"task": 1, "first_round": first_round, "records": 2}
    return rig.operator(node).post(f"/v1/nodes/{node}/withdrawals", json=body)


def task_rounds(response: Any) -> list[tuple[int, int]]:
    return [(each["task"], each["round"]) for each in response["models"]]


def test_models_are_affected_from_the_first_accepted_update(rig: Rig) -> None:
    found = report_withdrawal(rig, 2).json()
    assert task_rounds(found) == [(1, 3), (1, 4), (2, 0), (2, 1), (3, 0)]
    assert found["last_model_before"] == {"task": 1, "round": 2, "digest": model(1, 2)}
    assert report_withdrawal(rig, 1).json()["last_model_before"] == {
        "task": 1,
        "round": 0,
        "digest": model(1, 0),
    }
    harmless = report_withdrawal(rig, 4).json()
    assert (harmless["models"], harmless["last_model_before"]) == ([], None)

    with rig.database.write() as unit:
        unit[ProjectionRepository].save(final(1, 5, model(1, 4), NODE))
    assert task_rounds(rig.get("/v1/withdrawals/3")) == [(1, 5)], "the task went on"
    with rig.database.read() as unit:
        assert [each.id for each in list_related_withdrawals(unit, digest=model(2, 1))] == [1, 2]
        assert [each.id for each in list_related_withdrawals(unit, task=4)] == [2]
        assert list_related_withdrawals(unit, digest=model(1, 0)) == []


def test_proposals_that_were_not_accepted_are_reported_as_published(rig: Rig) -> None:
    with rig.database.write() as unit:
        aborted = replace(final(1, 5, model(1, 4), OTHER), phase=Phase.ABORTED, aggregate_digest=None)
        unit[ProjectionRepository].save(aborted, replace(aborted, round=6, proposals=aborted.proposals[1:]))
    found = report_withdrawal(rig, 4).json()
    assert (found["models"], found["published_rounds"]) == ([], [4, 5])
    assert report_withdrawal(rig, 6).json()["published_rounds"] == []
    assert "4, 5" in format_withdrawal(
        rig.make_node_client(NODE).report_withdrawal(NODE, task=1, first_round=4, records=2)
    )


def test_network_reports_and_sees_only_its_own_withdrawals(rig: Rig) -> None:
    report_withdrawal(rig, 2)
    report_withdrawal(rig, 2, OTHER)
    body = {"task": 1, "first_round": 1, "records": 1}
    assert rig.operator(OTHER).post(f"/v1/nodes/{NODE}/withdrawals", json=body).status_code == 403
    assert report_withdrawal(rig, 1, UNKNOWN_NODE).json()["code"] == "not_approved"
    assert report_withdrawal(rig, 9).status_code == 404
    assert [each["id"] for each in rig.operator(OTHER).get("/v1/withdrawals").json()["items"]] == [2]
    assert rig.operator(OTHER).get("/v1/withdrawals/1").status_code == 404
    first = rig.auditor.get("/v1/withdrawals?limit=1").json()
    assert rig.get(f"/v1/withdrawals?cursor={first['next_cursor']}")["items"][0]["id"] == 2


def test_remedy_must_not_start_from_an_affected_model(rig: Rig) -> None:
    report_withdrawal(rig, 2)

    def record(**body: Any) -> Any:
        return rig.admin.put("/v1/withdrawals/1/remedy", json=body)

    for task in (2, 3):
        assert record(remedy="retrained", next_task=task).json()["code"] == "initial_adapter_is_affected"
    assert record(remedy="continued", next_task=9).status_code == 404
    assert record(remedy="continued", next_task=1).status_code == 422
    assert record(remedy="continued").status_code == record(remedy="kept", reason=" ").status_code == 422
    assert record(remedy="kept", reason="not in use").json()["reason"] == "not in use"
    assert record(remedy="continued", next_task=4).is_success
    with rig.database.read() as unit:
        (found,) = list_related_withdrawals(unit, task=4)
    assert (found.remedy, found.next_task, found.reason) == ("continued", 4, None)


def test_open_withdrawals_are_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(withdrawals, "MAX_OPEN", 1)
    assert [report_withdrawal(rig, 1, node).status_code for node in (NODE, NODE, OTHER)] == [201, 409, 201]
    rig.admin.put("/v1/withdrawals/1/remedy", json={"remedy": "kept", "reason": "why not"})
    assert report_withdrawal(rig, 1).status_code == 201


def test_a_node_finds_the_round_that_a_hospital_names_by_digests(rig: Rig) -> None:
    hub = rig.make_node_client(NODE)
    assert resolve_round(hub, model(1, 99), model(1, 2)) == resolve_round(hub, "1", "3") == (1, 3)
    for task, first_round in (("1", "9"), (model(2, 99), model(1, 2)), ("one", "1")):
        with pytest.raises(SetupError):
            resolve_round(hub, task, first_round)
    text = format_withdrawal(hub.report_withdrawal(NODE, task=1, first_round=3, records=2))
    assert f"round 2: {model(1, 2)}" in text
