"""The task page shows each network's evidence of new work, and the admin acts on pay and enrolment."""

import re

import pytest

from contracts.api.tasks import WorkEvidence
from contracts.protocol.governance_actions import SetPayWeight
from orchestrator.tasks.tables import WorkEvidenceRecord
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    DOUBS,
    NAMES,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.memory_consortium import TASK

NOTES = ("work-evidence-caution", "work-evidence-too-few", "work-evidence-inconclusive")


def show(scenario: Scenario, evidence: WorkEvidence) -> tuple[dict[str, str], list[str]]:
    """Return the text of each network's evidence, and the notes on the page."""
    scenario.set_up_task()
    with scenario.database.write() as unit:
        unit.add(WorkEvidenceRecord(TASK, [], evidence.model_dump(mode="json")))
    html = signed_in_client(scenario, create_test_app(scenario), "auditor").get(f"/tasks/{TASK}").text
    rows = re.findall(r'<td id="work-evidence-(\w+)"[^>]*>(.*?)</td>', html, re.S)
    notes = [each for each in NOTES if message(each) in visible_text(html)]
    return {node: visible_text(row) for node, row in rows}, notes


def test_flagged_network_is_shown_with_a_caution(scenario: Scenario) -> None:
    rows, notes = show(
        scenario, WorkEvidence(compared_rounds=2, scores={AARE: 1, DOUBS: 0.04}, flagged=(DOUBS,))
    )
    assert rows[AARE] == f"{message('work-evidence-shown')} 1.00"
    assert rows[DOUBS] == f"{message('work-evidence-flagged')} 0.04"
    assert rows[BIRS] == message("work-evidence-unknown")
    assert notes == ["work-evidence-caution"]


@pytest.mark.parametrize(
    ("rounds", "note"), [(0, "work-evidence-too-few"), (2, "work-evidence-inconclusive")]
)
def test_task_without_evidence_says_why(scenario: Scenario, rounds: int, note: str) -> None:
    assert show(scenario, WorkEvidence(compared_rounds=rounds, scores={}, flagged=())) == ({}, [note])


def test_the_admin_drafts_a_pay_weight(scenario: Scenario) -> None:
    scenario.set_up_task()
    admin, path = signed_in_client(scenario, create_test_app(scenario), "admin"), f"/networks/{AARE}"
    assert not admin.post(f"{path}/pay-weight", data={"weight_percent": "0"}).is_success
    drafted = admin.post(f"{path}/pay-weight", data={"weight_percent": "250"})
    assert message("action-set_pay_weight", name=NAMES[AARE], n=250) in visible_text(drafted.text)

    scenario.execute(SetPayWeight(group=scenario.chain.state.nodes[AARE].group, weight_percent=250))
    assert message("progress-percent", n=250) in visible_text(admin.get(path).text)


def test_the_admin_starts_a_task_with_those_who_are_ready(scenario: Scenario) -> None:
    scenario.set_up_task(approved=(AARE, BIRS), enrolment_s=86_400, min_seats=2)
    admin, path = signed_in_client(scenario, create_test_app(scenario), "admin"), f"/tasks/{TASK}"
    assert f"{path}/start" in admin.get(path).text
    scenario.track_waits()
    started = admin.post(f"{path}/start").raise_for_status()
    assert message("summary-task-stalled") not in visible_text(started.text)
    assert f"{path}/start" not in admin.get(path).text
