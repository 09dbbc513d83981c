"""Estimates of the time that each network has left in a round."""

from contracts.api.status import JobProgress
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.reports.progress import MAX_REPORT_AGE_S, load_progress
from tests.support.dashboard_scenario import (
    AARE,
    CASSARATE,
    DOUBS,
    NAMES,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import report_status
from tests.support.memory_consortium import TASK


def read(scenario: Scenario, number: int) -> dict[str, tuple[str, int | None, str | None]]:
    with scenario.database.read() as unit:
        rounds = unit[ProjectionRepository].rounds_after(TASK, 0, number)
        found = load_progress(unit, rounds, scenario.time_unix_s)
    return {each.node: (each.state, each.remaining_s, each.estimated_from) for each in found}


def test_reported_progress_is_extrapolated_until_it_is_stale(scenario: Scenario) -> None:
    app = create_test_app(scenario)
    scenario.set_up_task()
    scenario.start_round()
    scenario.time_unix_s += 100
    for node, number, percent in ((AARE, 1, 25), (DOUBS, 1, 0), (CASSARATE, 9, 50)):
        job = JobProgress(task=TASK, round=number, phase="training", state="running", percent=percent)
        report_status(app.state.services, node, jobs=(job,))
    scenario.time_unix_s += 10

    assert read(scenario, 1) == {
        AARE: ("running", 290, "progress"),
        DOUBS: ("running", None, None),
        CASSARATE: ("pending", None, None),
    }
    page = visible_text(signed_in_client(scenario, app, "auditor").get("/tasks/1").text)
    assert message("progress-percent", n=25) in page
    assert message("time-left-about", time=message("unit-minutes", n=5)) in page
    scenario.time_unix_s += MAX_REPORT_AGE_S
    assert read(scenario, 1)[AARE] == ("pending", None, None)


def test_without_a_percentage_each_network_is_expected_to_take_as_long_as_before(scenario: Scenario) -> None:
    scenario.set_up_task()
    scenario.play_round()  # Aare seals after 29 s, Cassarate after 58 s and Doubs after 87 s.
    scenario.start_round()
    scenario.time_unix_s += 11
    scenario.propose([CASSARATE])

    assert read(scenario, 2) == {
        AARE: ("pending", None, "previous_round"),
        CASSARATE: ("done", None, None),
        DOUBS: ("pending", 47, "previous_round"),
    }
    scenario.play_until(Phase.OPENING)
    assert read(scenario, 1) == read(scenario, 2) == {}
    scenario.play_until(Phase.COMMITTING)
    assert [read(scenario, 2)[voter][1] for voter in NAMES] == [10, 20, 30, 40]
