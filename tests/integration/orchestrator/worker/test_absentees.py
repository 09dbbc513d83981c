"""When the hub lets a round go on without a network, and when it keeps waiting."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import ClassVar

import pytest
from sqlalchemy import select

from contracts.protocol.phase import Phase
from contracts.protocol.settlement import GRACE_PERIOD_S
from orchestrator.chain.outbox.tables import IntentRow
from orchestrator.chain.ports import AnnounceEarlyEnd, EndPhaseEarly
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.governance.members.tables import Contact
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.notices import list_notices
from orchestrator.rounds.absences import load_absences
from orchestrator.tasks.lifecycle import store_reports
from orchestrator.worker.absentees import MAX_REPORT_AGE_S, MIN_ABSENCE_S, RECOVERY_S, AbsenteeTracker
from orchestrator.worker.waits import RoundPrerequisites
from tests.support.dashboard_scenario import NAMES, PROPOSERS, Scenario
from tests.support.dashboard_showcase import build_task_report
from tests.support.memory_consortium import TASK

ABSENT, *OTHER_PROPOSERS = PROPOSERS
OTHERS = [node for node in NAMES if node != ABSENT]
MAX_HEARTBEAT_INTERVAL_S = 23


class Hub(Scenario):
    """Four seats, and a worker that checks for absences while time passes."""

    delays_s: ClassVar[Mapping[type, int]] = {}

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._absentees = AbsenteeTracker(self.database, self, lambda: self.readiness)

    def start(self, min_seats: int = 3) -> None:
        self.set_up_task(min_seats=min_seats, training_s=3600, committing_s=3600, attesting_s=3600)
        self.train_without_one()
        assert self.wait(2 * RECOVERY_S) == [], "a slow network is not absent"

    def train_without_one(self) -> None:
        self.request()
        self.propose(OTHER_PROPOSERS)

    def end_phase_early(self) -> None:
        """Pass the grace period, in which the hub keeps watching, and end the phase."""
        place = TASK, self.round_number, self.round.phase
        self.send(AnnounceEarlyEnd(*place))
        assert place[2] not in self.wait(GRACE_PERIOD_S - 5, "end_phase_early")
        self.wait(5)
        self.send(EndPhaseEarly(*place))

    def skip_to_voting(self) -> None:
        self.end_phase_early()
        self.play_until(Phase.COMMITTING)

    def report(self, **hospitals: str) -> None:
        with self.database.write() as unit:
            report = build_task_report(self, ABSENT, "ready", hospitals)
            store_reports(unit, ABSENT, [report], self.time_unix_s)
            unit.merge(Contact(ABSENT, self.time_unix_s, None))

    def wait(self, seconds: int = 2 * MIN_ABSENCE_S, kind: str = "announce_early_end") -> list[Phase]:
        """Let time pass, and return all the phases for which the hub has queued this kind of call."""
        for _ in range(0, seconds, 5):
            self.time_unix_s += 5
            self._absentees.run_once()
        with self.database.read() as unit:
            query = select(IntentRow).filter_by(kind=kind).order_by(IntentRow.id)
            return [Phase(row.payload["phase"]) for row in unit.scalars(query)]


@pytest.fixture
def hub(tmp_path: Path) -> Iterator[Hub]:
    hub = Hub(tmp_path)
    yield hub
    hub.database.close()


def test_only_the_first_phase_waits_for_a_node_that_is_off(hub: Hub) -> None:
    hub.start()
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait(MIN_ABSENCE_S) == []
    assert hub.wait() == [Phase.TRAINING]
    hub.skip_to_voting()
    hub.commit(OTHERS)
    assert hub.wait(1) == [Phase.TRAINING, Phase.COMMITTING]
    hub.end_phase_early()
    hub.reveal()
    hub.attest(OTHERS)
    assert hub.wait(1) == [Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING]

    hub.end_phase_early()
    with hub.database.read() as unit:
        state = unit[ProjectionRepository].round(TASK, 1)
        assert state is not None
        shown = {each.phase: each.cause for each in load_absences(unit, state) if each.node == ABSENT}
        (notice,) = list_notices(ConsortiumView(unit, hub), "https://hub.example.org", 300)
    assert NAMES[ABSENT] in notice.text
    assert shown == dict.fromkeys(("training", "committing", "attesting"), "not_connected")


@pytest.mark.parametrize("keeps_deadline", [False, True])
def test_the_end_follows_the_grace_period_unless_the_node_objects(hub: Hub, keeps_deadline: bool) -> None:
    hub.start()
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait() == [Phase.TRAINING]
    hub.send(AnnounceEarlyEnd(TASK, 1, Phase.TRAINING))
    if keeps_deadline:
        hub.mine(lambda state: state.keep_deadline(TASK, 1, Phase.TRAINING, ABSENT), sender=ABSENT)
    assert hub.wait(GRACE_PERIOD_S - 5, "end_phase_early") == []
    assert hub.wait(10, "end_phase_early") == ([] if keeps_deadline else [Phase.TRAINING])


@pytest.mark.parametrize(
    "state", ["approved paused", "refused", "ready policy_refused", "ready not_connected"]
)
def test_a_network_is_absent_once_none_of_its_hospitals_can_work(hub: Hub, state: str) -> None:
    hub.start()
    hub.report(east=state, west="ready")
    assert hub.wait() == []
    hub.report(east=state, west=state)
    assert hub.wait() == [Phase.TRAINING]


def test_an_outdated_report_excludes_nobody(hub: Hub) -> None:
    hub.start()
    hub.report(east="approved paused")
    hub.time_unix_s += MAX_REPORT_AGE_S
    assert hub.wait(2 * RECOVERY_S) == []


def test_a_network_that_has_revoked_its_approval_is_absent(hub: Hub) -> None:
    hub.start()
    hub.revoke(ABSENT)
    assert hub.wait() == [Phase.TRAINING]


def test_short_outages_and_a_failed_job_are_waited_for(hub: Hub) -> None:
    hub.start()
    hub.report(east="ready failed")
    for online in (OTHERS, NAMES, OTHERS, NAMES):
        hub.readiness = RoundPrerequisites(online=online)
        assert hub.wait(MIN_ABSENCE_S) == []


def test_a_round_waits_if_too_few_would_remain(hub: Hub) -> None:
    hub.start(min_seats=4)
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait() == []


@pytest.mark.parametrize(
    "outage", [None, RoundPrerequisites(has_coordinator=False), RoundPrerequisites(online=())]
)
def test_nodes_get_time_to_reconnect_after_the_hubs_own_outage(
    hub: Hub, outage: RoundPrerequisites | None
) -> None:
    hub.start()
    if outage is None:
        hub.time_unix_s += RECOVERY_S
    else:
        hub.readiness = outage
        hub.wait()
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait(RECOVERY_S) == []
    assert hub.wait() == [Phase.TRAINING]


def test_the_hubs_own_outage_excludes_nobody_although_heartbeats_expire_in_turn(hub: Hub) -> None:
    hub.start()
    hub.readiness = RoundPrerequisites(online=OTHERS)
    hub.wait(MAX_HEARTBEAT_INTERVAL_S)
    hub.readiness = RoundPrerequisites(online=())
    assert hub.wait() == []


@pytest.mark.parametrize(("objection", "ended"), [(1, [Phase.REVEALING]), (-8_000_000, [])])
def test_a_deciding_vote_is_waited_for(hub: Hub, objection: int, ended: list[Phase]) -> None:
    hub.start()
    hub.skip_to_voting()
    hub.commit(scores={OTHERS[0]: (objection, objection)})
    hub.reveal(OTHERS)
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait() == ended


@pytest.mark.parametrize(("outcome", "ended"), [(Phase.FINAL, [Phase.TRAINING]), (Phase.ABORTED, [])])
def test_the_next_round_waits_if_the_others_could_not_decide(
    hub: Hub, outcome: Phase, ended: list[Phase]
) -> None:
    hub.start()
    hub.skip_to_voting()
    hub.play_until(Phase.ATTESTING)
    hub.play_until(outcome)
    hub.train_without_one()
    assert hub.wait(2 * RECOVERY_S) == []
    hub.readiness = RoundPrerequisites(online=OTHERS)
    assert hub.wait() == ended
