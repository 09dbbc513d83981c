"""Funded tasks: the hub books each round and triggers payouts automatically, exactly once."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from contracts.protocol import events
from contracts.protocol.governance_actions import Admit, Dismiss, Waive
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import BY_ADDRESS, COLLATERAL, DEPLOYMENT, NETWORKS, POOL, task_terms


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def get_treasury(rig: Rig) -> Any:
    return rig.get("/v1/tasks/1")["treasury"]


def test_fines_are_booked_and_everybody_is_paid_when_it_is_due(rig: Rig) -> None:
    rig.start_task_with_money(rounds=1)
    silent = rig.round_in("training")["voters"][0]
    rig.play_round(1, silent)
    rig.step_until(lambda: set(get_treasury(rig)["collateral"].values()) == {"0"})
    (fault,) = rig.get(f"/v1/faults?task=1&node={silent}")["items"]
    assert (fault["fault"], fault["fine"]["amount"]) == ("silent", str(COLLATERAL // 100))

    rig.execute_action(Waive(task=1, round=1, node=silent))
    assert rig.get("/v1/tasks/1/rounds/1")["faults"][0]["fine"]["is_waived"]
    rig.step()
    withdrawn = [each.amount for each in rig.chain.all_events if isinstance(each, events.Withdrawn)]
    assert sum(withdrawn) == len(NETWORKS) * COLLATERAL
    assert (get_treasury(rig)["claimed"], get_treasury(rig)["refunded"]) == ({}, "0")

    rig.chain.mine(seconds=task_terms().appeal_s)
    rig.step()
    paid, points = get_treasury(rig), rig.get("/v1/tasks/1")["points"]
    assert len(paid["claimed"]) == 3
    assert paid["claimed"] == {
        group: str(POOL * units // 10**6) for group, units in points.items() if units > 0
    }
    assert sum(map(int, paid["claimed"].values())) + int(paid["refunded"]) == POOL
    assert not rig.worker.reconciler.run_once().has_queued
    assert rig.get("/v1/intents?status=refused")["items"] == []


def test_held_pay_is_claimed_once_it_is_released(rig: Rig) -> None:
    rig.start_task_with_money(rounds=1)
    rig.play_round(1)
    group = next(int(group) for group, points in rig.get("/v1/tasks/1")["points"].items() if points > 0)
    owner = NETWORKS[group - 1].address
    rig.execute_action(Dismiss(node=owner))

    rig.chain.mine(seconds=task_terms().appeal_s)
    rig.step_until(lambda: bool(get_treasury(rig)["claimed"]))
    rig.step()
    assert str(group) not in get_treasury(rig)["claimed"]
    assert rig.get("/v1/intents?status=refused")["items"] == []

    rig.execute_action(Admit(node=owner, signer=owner, group=group))
    rig.step_until(lambda: str(group) in get_treasury(rig)["claimed"])


def test_no_round_is_requested_until_collateral_covers_enough_seats(rig: Rig) -> None:
    rig.start_task(gate=DEPLOYMENT.treasury)
    rig.step()
    rig.step()
    assert "request_round" not in {each["kind"] for each in rig.get("/v1/intents")["items"]}
    rig.consortium.pay_in(POOL, BY_ADDRESS)
    rig.round_in("training")
