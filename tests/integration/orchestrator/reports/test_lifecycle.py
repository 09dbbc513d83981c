"""A task's life cycle at the hub: each party's state, and for whom the task waits, why and since when."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from sqlalchemy import select

from collegium.common.access.audit_log import AuditLogRow
from contracts.api.lifecycle import MAX_SITES, MAX_TASKS, MAX_WAITS, NetworkTask, TaskPart, TaskStatus
from contracts.protocol.governance_actions import Cancel, Pause
from contracts.protocol.phase import Phase
from orchestrator.chain.ports import ChainError
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.database.tables import Lease
from orchestrator.events.tables import StreamRow
from orchestrator.identity.tokens import TokenService
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.rounds.tables import AbsenceNote
from orchestrator.tasks.tables import TaskReport
from orchestrator.worker.waits import OVERDUE_S, RoundPrerequisites, WaitTracker
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    DOUBS,
    NAMES,
    SPEC,
    STUCK_AFTER_S,
    TERMS,
    Scenario,
    create_test_app,
    signed_in_client,
)
from tests.support.dashboard_showcase import add_task_template, build_task_report
from tests.support.databases import statements
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS


@dataclass
class Hub:
    scenario: Scenario
    app: FastAPI

    def client(self, node: str | None = None) -> TestClient:
        tokens = TokenService(self.scenario.database, self.scenario)
        token = tokens.issue("operator" if node else "admin", "test", node=node)
        return TestClient(self.app, headers={"Authorization": f"Bearer {token}"})

    def put(self, node: str, *tasks: NetworkTask) -> int:
        body = {"sites": [], "tasks": [each.model_dump(mode="json") for each in tasks]}
        return self.client(node).put(f"/v1/nodes/{node}/sites", json=body).status_code

    def report(self, node: str, decision: str, hospitals: dict[str, str], **changes: object) -> None:
        assert self.put(node, build_task_report(self.scenario, node, decision, hospitals, **changes)) == 200

    def read(self, node: str | None = None) -> TaskStatus:
        return TaskStatus.model_validate(self.client(node).get("/v1/tasks/1/lifecycle").json())

    def waits(self, after_s: int = 2) -> set[str]:
        self.scenario.track_waits(after_s)
        return {f"{(each.name or each.party).split()[0]} {each.cause}" for each in self.read().waits}

    def events(self, kind: str) -> list[dict[str, Any]]:
        with self.scenario.database.read() as unit:
            return list(unit.scalars(select(StreamRow.facts).filter_by(kind=kind)))


def list_hospitals(network: TaskPart) -> list[tuple[str, str | None]]:
    return [(each.state, each.waits[0].cause if each.waits else None) for each in network.parts or ()]


@pytest.fixture
def hub(scenario: Scenario) -> Hub:
    return Hub(scenario, create_test_app(scenario))


@pytest.mark.parametrize("decision", ["offered", "approved"])
def test_a_hospitals_refusal_is_not_shown_as_silence(scenario: Scenario, hub: Hub, decision: str) -> None:
    scenario.set_up_task(approved=(AARE, BIRS, CASSARATE), min_seats=4)
    refusal = {"party": "network", "cause": "hospitals_refused", "since_unix_s": 1}
    hub.report(DOUBS, decision, {"East": "refused"}, waits=[refusal])
    assert hub.waits() == {"council too_few_networks", "Doubs hospitals_refused"}


def test_each_network_is_awaited_for_its_own_reason_until_enough_have_signed(
    scenario: Scenario, hub: Hub
) -> None:
    scenario.set_up_task(approved=(AARE,), min_seats=3, voters=3)
    assert hub.waits() == {"Birs decision", "Cassarate decision", "Doubs decision"}
    hub.report(BIRS, "approved", {"East": "ready", "West": "approved no_records"})
    hub.report(CASSARATE, "refused", {})
    assert hub.waits() == {"Birs hospitals_not_ready", "Doubs decision"}
    overviews = [hub.client(node).get("/v1/overview").json() for node in (BIRS, CASSARATE, DOUBS)]
    assert [len(each["decisions"]) for each in overviews] == [0, 0, 1], "only Doubs is still asked"
    assert (
        "approval-declined"
        in signed_in_client(scenario, hub.app, "operator", CASSARATE).get("/tasks/1/approval").text
    )
    assert [each.state for each in hub.read().parts] == ["ready", "approved", "refused", "offered"]

    assert hub.client(DOUBS).put(f"/v1/tasks/1/refusals/{DOUBS}", json={"reason": "No data"}).is_success
    refusals = {"council too_few_networks", "Cassarate refused", "Doubs refused"}
    assert hub.waits() == {"Birs hospitals_not_ready", *refusals}
    assert [hub.read(node).parts[3].reason for node in (None, DOUBS, BIRS)] == ["No data", "No data", None]

    hub.report(DOUBS, "approved", {"East": "ready", "West": "refused"})
    assert hub.waits() == {"Birs hospitals_not_ready", "Doubs working"}
    no_chain = {"party": "chain", "cause": "not_connected", "since_unix_s": 1}
    hub.report(DOUBS, "approved", {"East": "ready"}, waits=[no_chain])
    assert hub.waits() == {"Birs hospitals_not_ready", "Doubs failed"}
    for node in (BIRS, DOUBS):
        scenario.approve(node)
    assert hub.waits() == {"Doubs failed"}, "a round would abort while it cannot read the chain"
    hub.report(DOUBS, "ready", {"East": "ready"})
    assert hub.waits() == {"hub working"}
    assert hub.waits(OVERDUE_S) == {"hub overdue"}
    hub.report(DOUBS, "ready", {"East": "ready"})
    scenario.revoke(DOUBS)
    assert hub.waits() == refusals


def test_a_round_waits_for_those_who_work_and_says_why_the_others_do_not(
    scenario: Scenario, hub: Hub
) -> None:
    scenario.set_up_task()
    scenario.request()
    assert hub.waits() == {"chain working"}
    scenario.advance()
    hub.report(AARE, "ready", {"East": "ready", "West": "ready not_connected", "North": "refused"})
    assert hub.waits() == {"Aare working", "Cassarate working", "Doubs working"}
    own = hub.read(AARE)
    assert (own.state, own.round, own.parts[0].state) == ("in_round", 1, "in_round")
    assert list_hospitals(own.parts[0]) == [
        ("in_round", None),
        ("refused", None),
        ("in_round", "not_connected"),
    ]

    waits = [
        {"party": "hospital", "name": "Aare West", "cause": "not_connected", "since_unix_s": 1},
        {"party": "network", "name": "another", "cause": "too_few_hospitals", "since_unix_s": 1},
    ]
    hub.report(AARE, "ready", {"East": "ready", "West": "ready not_connected"}, waits=waits)
    scenario.readiness = RoundPrerequisites(online=(AARE, DOUBS))
    with scenario.database.write() as unit:
        unit.add(AbsenceNote(TASK, 1, Phase.TRAINING, DOUBS, "inner_failed", scenario.time_unix_s))
        unit.add(FlowerRunRecord(TASK, 1, scenario.time_unix_s, status="lost"))
    assert hub.waits() == {"Aare too_few_hospitals", "Cassarate not_connected", "Doubs failed", "hub failed"}
    assert {each.since_unix_s for each in hub.read().waits} == {scenario.time_unix_s}
    assert "Aare West" in hub.read().model_dump_json()
    assert "Aare West" not in hub.read(BIRS).model_dump_json()
    browser = signed_in_client(scenario, hub.app, "operator", BIRS)
    for path in ("/", "/tasks/1", "/tasks/1/rounds/1"):
        page = browser.get(path).text
        assert ('data-wait="network-too_few_hospitals"' in page, "Aare West" in page) == (True, False), path

    scenario.propose([AARE])
    assert not [each for each in hub.read().waits if each.name == NAMES[AARE]], "even before the worker looks"
    hub.waits(TERMS.training_s)
    assert "hub overdue" in hub.waits(OVERDUE_S)


def test_a_pause_a_stopped_worker_and_the_end(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(not_before_unix_s=scenario.time_unix_s + 1000)
    hub.report(AARE, "ready", {"East": "ready paused", "West": "refused"})
    assert hub.waits() == hub.waits(STUCK_AFTER_S) == {"council scheduled"}
    assert hub.events("task.stuck") == []
    scenario.execute(Pause(task=TASK))
    assert hub.waits() == {"council paused"}
    with scenario.database.write() as unit:
        unit.add(Lease("worker", 1, scenario.time_unix_s + 15))
        unit.add(EndpointHealth("RPC endpoint", 1, seen_unix_s := scenario.time_unix_s, None))
    scenario.time_unix_s += 31
    assert [(each.party, each.cause, each.since_unix_s) for each in hub.read().waits] == [
        ("hub", "not_connected", seen_unix_s),
        ("council", "paused", seen_unix_s),
    ]
    scenario.execute(Cancel(task=TASK))
    assert hub.put(AARE) == 200
    ended = hub.read()
    assert ended.waits == ()
    assert list_hospitals(ended.parts[0]) == [
        ("finished", None),
        ("refused", None),
    ]


def test_a_missing_model_shows_for_as_long_as_its_node_reports_it(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.execute(Cancel(task=TASK))
    wait = {"party": "hospital", "name": "Aare East", "cause": "undelivered", "since_unix_s": 1}
    outage = {"party": "network", "name": "Aare", "cause": "server_unreachable", "since_unix_s": 2}
    hub.report(AARE, "ready", {"East": "ready undelivered", "West": "ready paused"}, waits=[wait, outage])
    part = hub.read().parts[0]
    assert list_hospitals(part) == [("finished", "undelivered"), ("finished", None)]
    assert [each.model_dump() for each in part.waits] == [wait, outage]
    page = signed_in_client(scenario, hub.app, "operator", AARE).get("/tasks/1").text
    assert 'data-wait="network-server_unreachable"' in page
    assert hub.put(AARE) == 200
    part = hub.read().parts[0]
    assert (part.waits, set(list_hospitals(part))) == ((), {("finished", None)})


def test_a_wait_keeps_its_start_and_is_announced_once_across_restarts(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(approved=(AARE, BIRS, CASSARATE))
    with scenario.database.write() as unit:
        unit[NameRepository].set_name(DOUBS, "<not a name>")
    scenario.track_waits()
    wait = {"party": "network", "name": DOUBS, "cause": "decision", "since_unix_s": scenario.time_unix_s}
    for after_s, announced in ((STUCK_AFTER_S - 1, []), (1, [wait]), (STUCK_AFTER_S, [wait])):
        scenario.time_unix_s += after_s
        WaitTracker(scenario.database, scenario, STUCK_AFTER_S).run_once({})
        assert [each.model_dump() for each in hub.read().waits] == [wait]
        assert hub.events("task.stuck") == announced
    assert hub.events("task.waiting") == [{"waits": 1}]


def test_worker_reports_a_chain_that_it_cannot_reach(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise ChainError("down")

    rig = Rig(tmp_path)
    rig.start_task()
    rig.round_in("training")
    rig.worker.waits = WaitTracker(rig.database, rig.clock, STUCK_AFTER_S)
    with rig.database.write() as unit:
        unit.add(EndpointHealth("RPC endpoint", None, rig.clock.unix_s, "it does not respond"))
    monkeypatch.setattr(rig.chain, "head", fail)
    with pytest.raises(ChainError):
        rig.worker.run_once()
    wait = rig.make_node_client(NETWORKS[0].address).lifecycle(1).waits[0]
    rig.close()
    assert (wait.party, wait.cause) == ("chain", "not_connected")


def test_reports_and_reads_are_cheap_and_leave_the_audit_log_alone(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.start_round(Phase.OPENING)
    operator, reports = hub.client(AARE), []
    for decision in ("offered", "approved", "ready"):
        task = build_task_report(scenario, AARE, decision, {"East": decision}).model_dump(mode="json")
        assert operator.put(f"/v1/nodes/{AARE}/sites", json={"sites": [], "tasks": [task]}).is_success
        with statements(scenario.database) as sent:
            reports.append(operator.get("/v1/tasks/1/lifecycle").json()["parts"][0]["parts"][0]["state"])
        assert len(sent) <= 12
    assert reports == ["offered", "approved", "in_round"]
    with scenario.database.read() as unit:
        assert unit.count(AuditLogRow) == 0


def test_the_largest_report_is_accepted_and_what_is_left_out_is_deleted(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    hospitals = {f"{number:090}": "approved plugin_not_approved" for number in range(MAX_SITES)}
    waits = [{"party": "hospital", "name": "n" * 100, "cause": "failed", "since_unix_s": 1}] * MAX_WAITS
    tasks = [
        build_task_report(scenario, AARE, "offered", hospitals, waits=waits, spec_digest=digest(str(number)))
        for number in range(MAX_TASKS)
    ]
    assert hub.put(AARE, *tasks) == 200
    assert hub.read().parts[0].parts == (), "task 1 has another spec"
    assert hub.put(AARE, tasks[0], tasks[0]) == 422
    assert hub.put(AARE, tasks[0]) == 200
    with scenario.database.read() as unit:
        assert unit.count(TaskReport) == 1


@pytest.mark.parametrize("extra", [{"detail": "free text"}, {"cause": "signatures"}, {"cause": "wrong_key"}])
def test_a_report_cannot_hold_a_detailed_wait(scenario: Scenario, hub: Hub, extra: dict[str, str]) -> None:
    scenario.set_up_task()
    task = build_task_report(scenario, AARE, "offered", {}).model_dump(mode="json")
    task["waits"] = [{"party": "network", "cause": "failed", "since_unix_s": 1} | extra]
    response = hub.client(AARE).put(f"/v1/nodes/{AARE}/sites", json={"sites": [], "tasks": [task]})
    assert response.status_code == 422


def test_a_template_shows_who_has_agreed_or_refused_to_count(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    add_task_template(scenario)
    hub.report(AARE, "approved", {"East": "ready", "West": "refused"}, task=None)
    hub.report(BIRS, "refused", {}, task=None)
    parts = hub.client().get(f"/v1/task-templates/{SPEC.digest}/networks").json()["items"]
    assert [each["state"] for each in parts] == ["approved", "refused", "offered", "offered"]
    assert [each["state"] for each in parts[0]["parts"]] == ["ready", "refused"]
    assert hub.read().parts[0].parts == (), "the task with the same spec is separate"
    page = signed_in_client(scenario, hub.app, "admin").get(f"/tasks/new?template={SPEC.digest}").text
    assert f'id="counts-{BIRS}" data-part="refused"' in page
    assert 'data-state="refused"' in page
