"""Pages state what is true of rounds, results and the audit log, in any language and for any name."""

import re

import pytest
from fastapi.testclient import TestClient

from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Cancel, Pause
from contracts.protocol.phase import Phase
from orchestrator.dashboard.translator import get_translator
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.users import UserService
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    DOUBS,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import add_task_template, build_task_report, report_status
from tests.support.memory_consortium import TASK
from tests.support.orchestrator_rig import INITIAL_ADAPTER, task_spec

DRAFT = {"name": "Sepsis-Frühwarnung", "purpose": "Warns early.", "requested_nodes": [AARE, BIRS, DOUBS]}


@pytest.fixture
def admin(scenario: Scenario) -> TestClient:
    scenario.set_up_task(rounds=2)
    add_task_template(scenario, template := task_spec("template"))
    for data in (template.canonical_bytes(), INITIAL_ADAPTER):
        scenario.artifacts.put(sha256_digest(data), [data])
    return signed_in_client(scenario, create_test_app(scenario), "admin")


def test_a_round_keeps_its_number_after_an_abort(scenario: Scenario, admin: TestClient) -> None:
    scenario.play_round(outcome=Phase.ABORTED)
    scenario.start_round()
    for path in ("/", f"/tasks/{TASK}"):
        text = visible_text(admin.get(path).text)
        assert message("round-after-aborts", n=2, played=0, total=2) in text
        assert message("round-of", n=1, total=2) not in text


def test_a_normal_end_raises_no_alarm_and_an_early_result_says_so(
    scenario: Scenario, admin: TestClient
) -> None:
    scenario.play_round()
    scenario.play_round()
    report = build_task_report(scenario, AARE, "ready", {"West": "ready undelivered"})
    report_status(admin.app.state.services, AARE, None, tasks=(report,))
    scenario.validate(2, accuracy=0.8)
    page = admin.get(f"/tasks/{TASK}").text
    assert 'data-hospital="Aare West" data-activity="receiving"' in page
    assert 'data-activity="blocked"' not in page
    assert message("summary-quality-partial", n=1, total=4) in visible_text(page)


def test_nobody_is_asked_to_pause_a_cancelled_task(scenario: Scenario, admin: TestClient) -> None:
    action = admin.app.state.services[GovernanceActionService].draft_action(Pause(task=TASK)).action
    assert all(action in admin.get(path).text for path in ("/", f"/tasks/{TASK}"))
    assert "council sign" in admin.get(f"/council/{action}").text
    scenario.execute(Cancel(task=TASK))
    assert not any(action in admin.get(path).text for path in ("/", f"/tasks/{TASK}"))
    assert message("action-status-obsolete") in admin.get("/council").text
    assert "council sign" not in admin.get(f"/council/{action}").text


def test_a_reload_creates_no_second_invite_until_the_first_is_withdrawn(admin: TestClient) -> None:
    form, withdrawal = {"network": "Emme"}, "/invites/1/withdrawal"
    admin.post("/networks/invite", data=form).raise_for_status()
    again = admin.post("/networks/invite", data=form)
    assert (again.status_code, message("error-invite_open") in again.text) == (409, True)
    assert re.findall(r"/invites/\d+/withdrawal", admin.get("/networks").text) == [withdrawal]
    admin.post(withdrawal)
    assert withdrawal not in admin.get("/networks").text
    admin.post("/networks/invite", data=form).raise_for_status()


def test_a_user_who_signs_in_by_link_has_been_seen(scenario: Scenario, admin: TestClient) -> None:
    users, sessions = (admin.app.state.services[each] for each in (UserService, SessionService))
    link = users.create_local_link("Ada", is_new_admin=True)
    assert users.get(1).seen_unix_s is None
    sessions.redeem_ticket(link.url.partition("ticket=")[2])
    assert users.get(1).seen_unix_s == scenario.time_unix_s


def test_each_change_is_found_by_its_subject_in_any_case(admin: TestClient) -> None:
    def search(text: str) -> list[str]:
        page = admin.get("/audit", params={"text": text, "outcome": "done"}).text
        rows = list(map(visible_text, re.findall(r'<tr id="row-.*?</tr>', page, re.DOTALL)))
        assert all(text.lower() in each.lower() for each in rows)
        return rows

    admin.post("/settings/users/new", data={"name": "Jürgen", "role": "auditor"}).raise_for_status()
    link, user = search("JÜRGEN")
    assert link.startswith(message("operation-create_user_link"))
    assert user.startswith(message("operation-create_user") + " an-admin")
    admin.post("/networks/invite", data={"network": "Universitätsklinikum Köln"}).raise_for_status()
    admin.post("/settings/tokens/new", data={"name": "東京 monitor", "role": "auditor"}).raise_for_status()
    admin.post("/tasks/new", data=DRAFT).raise_for_status()
    assert [len(search(each)) for each in ("UNIVERSITÄTSKLINIKUM KÖLN", "東京", "frühwarnung", "ü(.*")] == [
        1,
        1,
        1,
        0,
    ]


@pytest.mark.parametrize(
    ("path", "form", "rule", "limit"),
    [
        ("/networks/invite", {"network": "<Köln>"}, "invalid_name", None),
        ("/tasks/new", DRAFT | {"name": "a b"}, "invalid_task_name", None),
        ("/tasks/new", DRAFT | {"requested_nodes": []}, "no_networks", None),
        ("/tasks/new", DRAFT | {"rounds": "0"}, "greater_than_equal", 1),
    ],
)
def test_an_error_is_a_sentence_in_the_pages_language(admin: TestClient, path, form, rule, limit) -> None:
    page = admin.post(path, data=form, headers={"accept-language": "de"}).text
    problem = re.search(r'id="problem">(.*?)</div>', page, re.DOTALL)[1]
    assert get_translator("de")(f"field-error-{rule}", limit=limit) in problem
    assert 'lang="en"' not in problem
