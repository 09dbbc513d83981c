"""API tests for users, comments, check numbers, governance actions and audit log checks."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.protocol.messages import Enrolment
from orchestrator.audit import service as audit
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.audit.tables import AuditEpoch
from orchestrator.identity import users
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.tables import PasskeyRecord
from tests.integration.orchestrator.governance.test_enrolment import enrol, invite, statement
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import DEPLOYMENT, NETWORKS

ONE, OTHER = NETWORKS[0].address, NETWORKS[1].address


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def test_user_joins_by_link_and_removal_ends_their_sessions(rig: Rig) -> None:
    sessions = SessionService(rig.database, rig.clock)
    ada = rig.post("/v1/users", {"name": "Ada", "role": "auditor"})["user"]
    used, unused = (rig.post(f"/v1/users/{ada}/links", {})["url"].partition("=")[2] for _ in range(2))
    holder = sessions.authenticate(cookie := sessions.redeem_ticket(used))
    assert holder is not None
    assert (holder.name, holder.role, holder.user) == ("Ada (link)", "auditor", ada)
    assert rig.admin.delete(f"/v1/users/{ada}").status_code == 204
    assert sessions.authenticate(cookie) is None
    assert rig.anonymous.get(f"/login?ticket={unused}").status_code == 401


def test_link_is_revoked_with_the_token_that_created_it(rig: Rig) -> None:
    rig.post("/v1/users", {"name": "Ada", "role": "admin"})
    stolen = rig.post("/v1/tokens", {"name": "stolen", "role": "admin"})
    url = rig.post("/v1/users/1/links", {}, {"Authorization": f"Bearer {stolen['secret']}"})["url"]
    rig.admin.delete(f"/v1/tokens/{stolen['token']}")
    assert rig.anonymous.get(url).status_code == 401


def test_deleting_a_passkey_ends_its_owners_sessions(rig: Rig) -> None:
    sessions = SessionService(rig.database, rig.clock)
    rig.post("/v1/users", {"name": "Ada", "role": "auditor"})
    cookie = sessions.redeem_ticket(rig.post("/v1/users/1/links", {})["url"].partition("=")[2])
    with rig.database.write() as unit:
        unit.add(PasskeyRecord(1, "lost", b"id", b"key", 0, 0))
    assert rig.auditor.delete("/v1/users/1/passkeys/1").status_code == 404
    assert sessions.authenticate(cookie) is not None
    assert rig.admin.delete("/v1/users/1/passkeys/1").status_code == 204
    assert sessions.authenticate(cookie) is None


def test_users_are_validated_and_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "MAX_USERS", 2)
    bodies = [("a", "admin", None), ("a", "auditor", None), ("b", "operator", None), ("b", "operator", ONE)]
    bodies += [("b", "coordinator", None), ("\u0430", "auditor", None)]
    bodies += [("Jürg D'Aragón", "auditor", None), ("c", "auditor", None)]
    responses = [
        rig.admin.post("/v1/users", json=dict(zip(("name", "role", "node"), each, strict=True)))
        for each in bodies
    ]
    assert [each.status_code for each in responses] == [201, 409, 422, 404, 422, 409, 201, 409]


def test_scoped_token_cannot_add_users(rig: Rig) -> None:
    rig.post("/v1/users", {"name": "Ada", "role": "admin"})
    request = {"name": "narrow", "role": "admin", "operations": ["create_user", "create_user_link"]}
    headers = {"Authorization": f"Bearer {rig.post('/v1/tokens', request)['secret']}"}
    assert (
        rig.admin.post("/v1/users", json={"name": "Eve", "role": "admin"}, headers=headers).status_code == 403
    )
    assert rig.admin.post("/v1/users/1/links", headers=headers).status_code == 403


def test_network_has_one_comment_per_kind_and_reads_only_its_own(rig: Rig) -> None:
    rig.admit_networks()
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    for reason in ("first", "second"):
        assert rig.operator(ONE).put(f"/v1/tasks/1/refusals/{ONE}", json={"reason": reason}).is_success
    assert rig.operator(OTHER).put(f"/v1/tasks/1/refusals/{ONE}", json={"reason": "x"}).status_code == 403
    assert rig.admin.put(f"/v1/tasks/1/rounds/1/faults/{ONE}/ruling", json={"reason": "x"}).status_code == 404
    assert [each["text"] for each in rig.get("/v1/tasks/1/comments")["items"]] == ["second"]
    assert rig.operator(OTHER).get("/v1/tasks/1/comments").json()["items"] == []
    assert "second" not in rig.operator(OTHER).get("/v1/events/newest?task=1").text


def test_the_check_number_covers_every_key(rig: Rig) -> None:
    rig.index_council()
    body = statement(invite(rig))
    assert enrol(rig, body).is_success
    enrolment = Enrolment.parse(body["message"])
    impostors = [
        enrolment.model_copy(update=each) for each in ({"signer": ONE}, {"flower_key": ""}, {"node": ONE})
    ]
    for each, status in (*((impostor, 422) for impostor in impostors), (enrolment, 202)):
        confirmation = {"check_number": each.check_number(DEPLOYMENT.registry_domain)}
        assert rig.get("/v1/enrolments/1")["status"] == "pending"
        assert rig.admin.post("/v1/enrolments/1/approval", json=confirmation).status_code == status


def test_any_action_is_drafted_once(rig: Rig) -> None:
    rig.admit_networks()
    body = {"call": {"kind": "dismiss", "node": ONE}}
    assert rig.post("/v1/governance-action-drafts", body) == rig.post("/v1/governance-action-drafts", body)
    assert (
        rig.admin.post(
            "/v1/governance-action-drafts", json={"call": {"kind": "pause", "task": 7}}
        ).status_code
        == 404
    )


def test_the_log_is_read_backwards_in_windows(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "MAX_SEARCHED", 3)
    for number in range(7):
        rig.post("/v1/users" if number % 3 == 0 else "/v1/tokens", {"name": f"n{number}", "role": "auditor"})
    numbers, cursor = [], ""
    while cursor is not None:
        page = rig.get("/v1/audit?first=newest&text=USER" + (cursor and f"&cursor={cursor}"))
        numbers, cursor = [*numbers, *(row["number"] for row in page["items"])], page["next_cursor"]
    assert numbers == [7, 4, 1]


@pytest.mark.parametrize(("last", "fault"), [(2, ("changed", 1)), (9, ("missing", 4))])
def test_audit_self_check_compares_rows_with_epoch_roots(rig: Rig, last: int, fault: tuple[str, int]) -> None:
    for name in "ab":
        rig.post("/v1/users", {"name": name, "role": "auditor"})
    rig.post("/v1/audit/checks", {})
    with rig.database.write() as unit:
        unit.add(AuditEpoch(1, last, "0x" + "ab" * 32, 0))
    AuditSelfCheck(rig.database, rig.clock).run_once()
    state = rig.get("/v1/audit/state")
    assert (state["fault"], state["fault_row"]) == fault
