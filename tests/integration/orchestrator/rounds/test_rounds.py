"""A task from creation to completion through the API, a real database and an in-memory chain."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.protocol.governance_actions import NameHelper
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.rounds.flower.coordinators import LOST_AFTER_S
from orchestrator.rounds.flower.tables import FlowerRunRecord, list_round_runs
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def test_a_task_runs_through_all_its_rounds(rig: Rig) -> None:
    task = rig.start_task()
    first, second = rig.play_round(1), rig.play_round(2)

    assert second["parent_digest"] == first["aggregate_digest"]
    finished = rig.get(f"/v1/tasks/{task}")
    assert finished["status"] == "finished"
    assert (finished["rounds_played"], finished["treasury"]) == (2, None)
    assert [vote["revealed"] for vote in second["votes"]] == [True] * 4
    assert all(proposal["standing"] == "accepted" for proposal in second["proposals"])
    assert set(first["seconds"]) == {
        "requested",
        "training",
        "opening",
        "committing",
        "revealing",
        "attesting",
    }
    assert first["gas"] == {
        "advance": 6 * 21_000,
        "opening": 3 * 21_000,
        "attestation": 4 * 21_000,
        "commit": 4 * 21_000,
        "proposal": 3 * 21_000,
        "request_round": 21_000,
        "reveal": 4 * 21_000,
    }


def test_a_round_waits_for_enough_approved_nodes(rig: Rig) -> None:
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    for _ in range(5):
        rig.step()
    assert rig.get("/v1/tasks/1")["rounds_requested"] == 0
    with rig.database.read() as unit:
        assert "refused" not in {each.status for each in unit[OutboxRepository].backlog()}


def test_round_with_silent_proposers_times_out_and_is_repeated(rig: Rig) -> None:
    rig.start_task(rounds=1)
    rig.round_in("training")
    rig.chain.mine(seconds=200)
    rig.clock.unix_s += 200
    assert rig.round_in("aborted")["aggregate_digest"] is None
    assert (
        rig.round_in("training", 2)["parent_digest"]
        == rig.get("/v1/tasks/1")["terms"]["initial_adapter_digest"]
    )


def test_a_coordinator_is_started_once_for_a_round_and_again_when_it_ended(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    rig.step_until(lambda: rig.flower.submitted)
    for _ in range(15):
        rig.step()
    assert rig.flower.submitted == [(1, 1)]

    rig.flower.statuses["1"] = "failed"
    rig.step_until(lambda: len(rig.flower.submitted) == 2)
    assert rig.flower.submitted == [(1, 1), (1, 1)]


def test_failed_coordinator_start_is_retried_with_backoff(rig: Rig) -> None:
    rig.flower.is_down = True
    rig.start_task()
    rig.round_in("training")
    for _ in range(20):
        rig.step()
    with rig.database.read() as unit:
        tries = list_round_runs(unit, 1, 1)
    assert 2 <= len(tries) <= 6
    assert {run.status for run in tries} <= {"failed", "submitting"}
    rig.flower.is_down = False
    rig.step_until(lambda: rig.flower.submitted)


def test_a_worker_that_was_killed_while_it_submitted_submits_again(rig: Rig) -> None:
    rig.start_task()
    with rig.database.write() as unit:
        unit.add(FlowerRunRecord(1, 1, rig.clock.unix_s))
    rig.round_in("training")
    rig.step_until(lambda: rig.flower.submitted == [(1, 1)])
    with rig.database.read() as unit:
        assert list_round_runs(unit, 1, 1)[0].status == "lost"


def test_coordinator_lost_by_the_superlink_is_replaced(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    rig.step_until(lambda: rig.flower.submitted)
    # A SuperLink that was killed and keeps nothing on disk.
    del rig.flower.statuses["1"]
    rig.step_until(lambda: len(rig.flower.submitted) == 2)
    with rig.database.read() as unit:
        assert list_round_runs(unit, 1, 1)[0].status == "lost"


def test_two_workers_do_not_treat_each_others_submissions_as_lost(rig: Rig) -> None:
    other = rig.new_worker().coordinators
    assert other is not None
    with rig.database.write() as unit:
        unit.add(FlowerRunRecord(1, 1, rig.clock.unix_s))
    rig.clock.unix_s += LOST_AFTER_S - 1
    other.follow()
    with rig.database.read() as unit:
        assert list_round_runs(unit, 1, 1)[0].status == "submitting"
    rig.clock.unix_s += 1
    other.follow()
    with rig.database.read() as unit:
        assert list_round_runs(unit, 1, 1)[0].status == "lost"
    other.close()


def test_round_request_waits_until_due_and_backs_off_while_refused(rig: Rig) -> None:
    def attempts() -> int:
        with rig.database.read() as unit:
            intent = unit[OutboxRepository].by_key("request:1:1")
        return intent.attempts if intent else 0

    rig.start_task(not_before_unix_s=rig.clock.unix_s + 100)
    rig.execute_action(NameHelper(helper=NETWORKS[0].address))
    rig.step()
    rig.step()
    assert attempts() == 0
    rig.chain.mine(seconds=100)
    for _ in range(16):
        rig.step()
    assert 2 <= attempts() <= 6
    rig.execute_action(NameHelper(helper=rig.lane.sender))
    rig.round_in("training")
