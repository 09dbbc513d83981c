"""The task page shows each network's evidence of new work, or says why there is none."""

import re

import pytest

from contracts.api.tasks import WorkEvidence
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
    """Return the text of each network's row, and the notes on the page."""
    scenario.set_up_task()
    with scenario.database.write() as unit:
        unit.add(WorkEvidenceRecord(TASK, [], evidence.model_dump(mode="json")))
    html = signed_in_client(scenario, create_test_app(scenario), "auditor").get(f"/tasks/{TASK}").text
    rows = re.findall(r'<tr id="work-evidence-(\w+)">(.*?)</tr>', html, re.S)
    notes = [each for each in NOTES if message(each) in visible_text(html)]
    return {node: visible_text(row) for node, row in rows}, notes


def test_flagged_network_is_shown_with_a_caution(scenario: Scenario) -> None:
    rows, notes = show(
        scenario, WorkEvidence(compared_rounds=2, scores={AARE: 1, DOUBS: 0.04}, flagged=(DOUBS,))
    )
    assert rows[AARE] == f"{NAMES[AARE]} {message('work-evidence-shown')} 1.00"
    assert rows[DOUBS] == f"{NAMES[DOUBS]} {message('work-evidence-flagged')} 0.04"
    assert rows[BIRS] == f"{NAMES[BIRS]} {message('work-evidence-unknown')} —"
    assert notes == ["work-evidence-caution"]


@pytest.mark.parametrize(
    ("rounds", "note"), [(0, "work-evidence-too-few"), (2, "work-evidence-inconclusive")]
)
def test_task_without_evidence_says_why(scenario: Scenario, rounds: int, note: str) -> None:
    assert show(scenario, WorkEvidence(compared_rounds=rounds, scores={}, flagged=())) == ({}, [note])
