"""Absences from a round: the chain says who was absent, and the coordinator reports why."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.protocol.events import PhaseChanged
from contracts.protocol.phase import Phase
from orchestrator.chain.ports import IndexedEvent
from orchestrator.chain.projection.rules import Ledger
from orchestrator.chain.projection.state import RoundState
from orchestrator.rounds.absences import build_absences
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

ABSENCES = "/v1/tasks/1/rounds/1/absences"
SINCE_UNIX_S = 1_790_000_000


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task()
    rig.round_in("training")
    yield rig
    rig.close()


def note(node: str, reason: str) -> dict[str, object]:
    return {"party": "network", "node": node, "cause": reason, "since_unix_s": SINCE_UNIX_S}


def test_absence_from_a_phase_is_reported_with_its_reason(rig: Rig) -> None:
    first, second = rig.get("/v1/tasks/1/rounds/1")["proposers"][:2]
    notes = {"items": [note(first, "policy_refused"), note(second, "no_reply")]}

    response = rig.coordinator.put(f"{ABSENCES}/training", json=notes)

    assert response.status_code == 200, response.text
    # The other node may still be working.
    (absence,) = rig.auditor.get(ABSENCES).json()["items"]
    assert absence == response.json()["items"][0]
    assert "collegium node status" in absence.pop("detail")
    shown = {name: value for name, value in absence.items() if value is not None}
    assert shown == note(first, "policy_refused") | {"task": 1, "round": 1, "phase": "training"}
    assert rig.coordinator.put(f"{ABSENCES}/training", json={"items": []}).json() == {"items": []}


@pytest.mark.parametrize(("closed_unix_s", "absences"), [(100, 0), (101, 1)])
def test_nobody_is_absent_from_a_phase_that_a_pause_cut_short(closed_unix_s: int, absences: int) -> None:
    nodes = (NETWORKS[0].address,)
    requested: Any = RoundState(1, 1, Phase.REQUESTED, ZERO_DIGEST, nodes, (), proposers=nodes)
    ledger = Ledger(lambda kind, keys: [requested])
    for phase, deadline_unix_s, now_unix_s in ((Phase.TRAINING, 100, 1), (Phase.ABORTED, 0, closed_unix_s)):
        event = PhaseChanged(1, 1, phase, requested.context, deadline_unix_s)
        ledger.apply(IndexedEvent(event, now_unix_s, ZERO_DIGEST, ZERO_DIGEST, 0), now_unix_s)
    assert len(build_absences(ledger.get(RoundState, 1, 1), [])) == absences


def test_only_drawn_nodes_are_recorded_once_each(rig: Rig) -> None:
    state = rig.get("/v1/tasks/1/rounds/1")
    drawn = state["proposers"][0]
    outside = next(
        (each.address for each in NETWORKS if each.address not in (*state["proposers"], *state["voters"])),
        "0x" + "42" * 20,
    )
    for body, status, code in (
        ([note(outside, "refused")], 403, "not_drawn"),
        ([note(drawn, "refused"), note(drawn, "no_reply")], 422, "invalid_request"),
        ([note(drawn, "signatures")], 422, "invalid_request"),
        ([note(drawn, "refused") | {"node": None}], 422, "invalid_request"),
        ([note(drawn, "whatever the node says")], 422, "invalid_request"),
        ([note(drawn, "refused") | {"explanation": "<b>"}], 422, "invalid_request"),
    ):
        response = rig.coordinator.put(f"{ABSENCES}/training", json={"items": body})
        assert (response.status_code, response.json()["code"]) == (status, code)
    assert rig.get(ABSENCES) == {"items": []}
    assert (
        rig.coordinator.put("/v1/tasks/1/rounds/9/absences/training", json={"items": []}).status_code == 404
    )
