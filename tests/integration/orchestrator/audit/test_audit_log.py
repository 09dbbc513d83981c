"""The audit log: what it records, what it never records, and one hash chain across writers."""

import hashlib
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, cast

import pytest
from fastapi.testclient import TestClient
from sqlalchemy import delete
from sqlalchemy.exc import IntegrityError

from collegium.common.access.audit_log import AuditLog, AuditLogRow
from collegium.common.access.refusals import (
    MAX_DISTINCT_REFUSALS,
    WINDOW_S,
    RefusalLog,
    write_repeat_summaries,
)
from collegium.common.web.audit_context import ANONYMOUS, NO_ROLE, AuditAction, AuditContext
from collegium.common.web.errors import DatabaseUnavailableError
from collegium.common.web.pagination import Paging, derive_list_id
from contracts.audit.log import AuditEntry, AuditRow
from contracts.digests import ZERO_DIGEST, sha256_digest
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import mask_digest
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.names import NameRepository
from orchestrator.database import Database, UnitOfWork, connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.tables import SessionRecord, TokenRecord
from orchestrator.identity.tokens import TokenService
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, Rig, confirm_link
from tests.support.orchestrator_rig import BY_ADDRESS, INITIAL_ADAPTER, NETWORKS

ENTRY = AuditEntry(
    time_unix_s=1, principal="a", role="admin", operation="o", outcome="done", correlation_id="c"
)


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def read_log(rig: Rig) -> list[dict[str, Any]]:
    """Return the whole audit log from the API."""
    items: list[dict[str, Any]] = []
    query = "limit=200"
    while True:
        page = rig.get(f"/v1/audit?{query}")
        items += page["items"]
        if page["next_cursor"] is None:
            return items
        query = f"limit=200&cursor={page['next_cursor']}"


def assert_is_one_chain(items: list[dict[str, Any]]) -> None:
    previous = None
    for item in items:
        row = AuditRow.model_validate(item)
        assert row.hash == row.computed_hash()
        assert row.previous_hash == (ZERO_DIGEST if previous is None else previous.hash)
        assert row.number == (1 if previous is None else previous.number + 1)
        previous = row


def test_round_logs_every_change_and_no_reads(rig: Rig) -> None:
    rig.start_task()
    state = rig.play_round()
    items = read_log(rig)
    assert_is_one_chain(items)
    count = {
        name: sum(item["operation"] == name for item in items) for name in {i["operation"] for i in items}
    }
    proposers, voters = len(state["proposers"]), len(state["voters"])
    assert count == {
        "submit_action": 1,
        "create_task": 1,
        "approve_task": len(NETWORKS),
        "put_artifact": 4 + proposers,
        "propose": proposers,
        "commit": voters,
        "reveal": voters,
        "attest": voters,
    }
    assert {item["outcome"] for item in items} == {"done"}
    for item in items:
        if item["operation"] in ("propose", "commit", "reveal", "attest"):
            assert (item["task"], item["round"]) == (1, 1)
            assert item["node"] in BY_ADDRESS
        if item["operation"] == "put_artifact":
            assert (item["principal"], item["role"]) == ("coordinator", "coordinator")
    assert mask_digest(sha256_digest(INITIAL_ADAPTER)) in {item["body_digest"] for item in items}
    assert read_log(rig) == items


def test_repeated_request_changes_nothing_and_logs_nothing(rig: Rig) -> None:
    rig.execute_admission(0)
    before = read_log(rig)
    rig.execute_admission(0)
    digest = rig.put(INITIAL_ADAPTER)
    after = read_log(rig)
    assert [item["operation"] for item in after[len(before) :]] == ["put_artifact"]
    assert after[-1]["body_digest"] == sha256_digest(digest.encode())
    rig.put(INITIAL_ADAPTER)
    assert read_log(rig) == after


def test_row_records_principal_operation_and_correlation_id(rig: Rig) -> None:
    network = NETWORKS[0]
    body = json.dumps(
        {"node": network.address, "signer": network.address, "group": 1, "name": network.name}
    ).encode()
    headers = {"X-Correlation-Id": "from-the-caller", "Content-Type": "application/json"}
    assert rig.admin.post("/v1/nodes", content=body, headers=headers).status_code == 202
    (item,) = read_log(rig)
    assert item["time_unix_s"] == rig.clock.unix_s
    assert (item["principal"], item["role"], item["operation"]) == ("admin", "admin", "admit_node")
    assert (item["node"], item["task"], item["outcome"]) == (network.address, None, "done")
    assert item["correlation_id"] == "from-the-caller"
    assert item["body_digest"] == "0x" + hashlib.sha256(body).hexdigest()


def test_refusals_are_recorded_with_their_reason(rig: Rig) -> None:
    rig.start_task()
    state = rig.round_in("training")
    start = len(read_log(rig))
    node = BY_ADDRESS[state["proposers"][0]]
    forged = {**node.proposal(DOMAIN, state), "signature": "0x" + "11" * 65}
    path = "/v1/tasks/1/rounds/1/proposals"
    rig.anonymous.post(path, json=forged)
    rig.anonymous.post(path, json=forged, headers={"Authorization": "Bearer collegium_wrong"})
    rig.auditor.post(path, json=forged)
    rig.coordinator.post(path, json=forged)
    rig.coordinator.post(path, json={"message": 1})
    rig.coordinator.post(path, content=b"[" * 100_000, headers={"Content-Type": "application/json"})
    rig.coordinator.post("/v1/tasks/9/rounds/1/proposals", json=node.proposal(DOMAIN, state, task=9))
    rig.coordinator.post("/v1/tasks/1/rounds/1/commits", json=node.commit(DOMAIN, state))
    rig.admin.delete("/v1/tasks/1/pause")
    rig.coordinator.put(f"/v1/artifacts/0x{'0' * 64}", content=b"other bytes")
    rig.admin.post("/v1/nodes", content=b"x" * (2 << 20), headers={"Content-Type": "application/json"})
    items = read_log(rig)[start:]
    assert_is_one_chain(read_log(rig))
    assert [(item["principal"], item["operation"], item["reason"]) for item in items] == [
        ("anonymous", "propose", "unauthenticated"),
        ("auditor", "propose", "not_allowed"),
        ("coordinator", "propose", "bad_signature"),
        ("coordinator", "propose", "invalid_request"),
        ("coordinator", "propose", "not_found"),
        ("coordinator", "commit", "wrong_phase"),
        ("admin", "unpause_task", "task_not_paused"),
        ("coordinator", "put_artifact", "digest_mismatch"),
        ("admin", "admit_node", "too_large"),
    ]
    assert {item["outcome"] for item in items} == {"refused"}
    # For an unauthenticated client, the subject comes from the path and never from the body.
    assert (items[0]["task"], items[0]["round"], items[0]["node"]) == (1, 1, None)
    assert items[2]["node"] == node.address


def test_reading_and_unknown_paths_leave_no_rows(rig: Rig) -> None:
    rig.anonymous.get("/v1/tasks")
    rig.auditor.get("/v1/tasks/9")
    rig.admin.post("/v1/nothing", json={})
    rig.admin.put("/v1/tasks", json={})
    rig.anonymous.get("/", headers={"Accept": "text/html"})
    assert read_log(rig) == []


def test_sign_in_sign_out_and_failed_sign_in_are_logged(rig: Rig) -> None:
    token = rig.admin.headers["Authorization"].removeprefix("Bearer ")
    browser, origin = rig.anonymous, {"Origin": "http://testserver"}
    browser.post("/login", data={"token": "collegium_wrong"}, headers=origin)
    browser.get("/login?ticket=1.wrong")
    browser.get("/v1/tasks", headers={"Authorization": "Bearer collegium_wrong"})
    browser.post("/login", data={"token": token}, headers=origin, follow_redirects=False)
    browser.post("/logout", headers=origin, follow_redirects=False)
    link = browser.post("/dashboard/tickets", headers={"Authorization": f"Bearer {token}"}).json()["url"]
    assert browser.get(link).status_code == 200
    assert confirm_link(browser, link).status_code == 303
    recorded = [(item["principal"], item["operation"], item["reason"]) for item in read_log(rig)]
    assert recorded == [
        ("anonymous", "sign_in", "unauthenticated"),
        ("anonymous", "show_sign_in", "unauthenticated"),
        ("anonymous", "list_tasks", "unauthenticated"),
        ("admin", "sign_in", None),
        ("admin", "sign_out", None),
        ("admin", "create_ticket", None),
        ("admin", "sign_in_by_link", None),
    ]
    # The log holds neither secrets nor digests that guesses could be tested against.
    assert {item["body_digest"] for item in read_log(rig)} == {None}
    text = json.dumps(read_log(rig))
    assert token not in text
    assert link.partition("ticket=")[2] not in text


def test_only_auditors_and_admins_can_read_and_search_the_log(rig: Rig) -> None:
    rig.draft_admission(0)
    rig.draft_admission(1)
    rig.auditor.post("/v1/nodes", json={})
    assert rig.anonymous.get("/v1/audit").status_code == 401
    assert rig.auditor.get("/v1/audit").json() == rig.admin.get("/v1/audit").json()
    page = rig.get("/v1/audit?limit=2")
    assert [item["number"] for item in page["items"]] == [1, 2]
    page = rig.get(f"/v1/audit?limit=2&cursor={page['next_cursor']}")
    assert ([item["number"] for item in page["items"]], page["next_cursor"]) == ([3], None)
    for query, numbers in (
        (f"node={NETWORKS[1].address}", [2]),
        ("principal=auditor", [3]),
        ("outcome=refused", [3]),
        ("operation=admit_node&outcome=done", [1, 2]),
        ("task=1", []),
    ):
        assert [item["number"] for item in rig.get(f"/v1/audit?{query}")["items"]] == numbers
    for query in ("limit=0", "limit=201", "cursor=1", "outcome=other", "node=0x12", "principal="):
        assert rig.admin.get(f"/v1/audit?{query}").status_code == 422
    # A forbidden read is logged together with its target.
    for client in (rig.operator(NETWORKS[0].address), rig.coordinator):
        assert client.get("/v1/audit").status_code == 403
    tried = rig.operator(NETWORKS[0].address).get(f"/v1/nodes/{NETWORKS[1].address}/sites")
    assert tried.status_code == 403
    assert [
        (item["role"], item["operation"], item["node"], item["outcome"], item["reason"])
        for item in read_log(rig)[3:]
    ] == [
        ("operator", "list_audit_rows", None, "refused", "not_allowed"),
        ("coordinator", "list_audit_rows", None, "refused", "not_allowed"),
        ("operator", "list_sites", NETWORKS[1].address, "refused", "not_allowed"),
    ]


def test_search_scans_a_limited_number_of_rows_per_page(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    with rig.database.write() as unit:
        for number in range(1, 26):
            unit[AuditRepository].append(
                ENTRY.model_copy(update={"operation": "rare" if number == 23 else "usual"})
            )
    monkeypatch.setattr("orchestrator.audit.service.MAX_SEARCHED", 10)
    pages, cursor = [], ""
    while cursor is not None:
        page = rig.get(f"/v1/audit?operation=rare{cursor and '&cursor=' + cursor}")
        pages.append([item["number"] for item in page["items"]])
        cursor = page["next_cursor"]
    assert pages == [[], [], [23]]
    beyond = Paging(derive_list_id("/v1/audit", {}), 1, None).encode_cursor(((1 << 63) - 1,))
    assert rig.get(f"/v1/audit?cursor={beyond}") == {"items": [], "next_cursor": None}


@pytest.mark.both_databases
def test_change_and_its_audit_row_are_atomic(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.draft_admission(0)

    def fail(self: object, entry: AuditEntry) -> AuditRow:
        raise DatabaseUnavailableError("the disk is full")

    with monkeypatch.context() as patched:
        patched.setattr(AuditLog, "append", fail)
        network = NETWORKS[1]
        body = {"node": network.address, "signer": network.address, "group": 2, "name": network.name}
        assert rig.admin.post("/v1/nodes", json=body).status_code == 503
        # A request is still refused when the refusal cannot be recorded.
        assert rig.auditor.post("/v1/nodes", json=body).status_code == 403
    assert len(rig.get("/v1/governance-actions")["items"]) == 1
    assert len(read_log(rig)) == 1


def attempt(principal: str = ANONYMOUS, task: int = 1, reason: str = "unauthenticated") -> AuditContext:
    role = NO_ROLE if principal == ANONYMOUS else principal
    return AuditContext(lambda: AuditAction("propose", "c", task), principal, role, reason, account=principal)


def read_rows(rig: Rig) -> list[tuple[str, int | None, str | None]]:
    with rig.database.read() as unit:
        return [(row.principal, row.task, row.reason) for row in unit[AuditRepository].rows(1, 10_000)]


def test_unauthenticated_clients_cannot_fill_the_disk(rig: Rig) -> None:
    now_s = [0.0]
    refusals = RefusalLog(rig.database, rig.clock.now_unix_s, lambda: now_s[0])
    for number in range(1, 2_001):
        refusals.record(attempt(task=number))
        now_s[0] += 0.01
    refusals.flush()
    assert read_rows(rig) == [(ANONYMOUS, 1, "unauthenticated")]
    rig.clock.unix_s += WINDOW_S
    for _ in range(2):
        write_repeat_summaries(rig.database, rig.clock.unix_s)
    assert read_rows(rig)[1:] == [(ANONYMOUS, None, "unauthenticated, 1999 more times")]
    now_s[0] += 1
    refusals.record(attempt(task=7))
    assert read_rows(rig)[2:] == [(ANONYMOUS, 7, "unauthenticated")], "a new hour"


def test_distinct_refusals_of_a_caller_are_logged_up_to_a_limit(rig: Rig) -> None:
    refusals = RefusalLog(rig.database, rig.clock.now_unix_s)
    for _ in range(3):
        for task in range(1, MAX_DISTINCT_REFUSALS + 6):
            refusals.record(attempt("aurora", task, "not_found"))
    refusals.record(attempt("borealis"))
    refusals.flush()
    rows = read_rows(rig)
    assert [task for principal, task, _ in rows if principal == "aurora"] == [
        *range(1, MAX_DISTINCT_REFUSALS + 2)
    ]
    assert ("borealis", 1, "unauthenticated") in rows, "others have rows of their own"
    rig.clock.unix_s += WINDOW_S
    write_repeat_summaries(rig.database, rig.clock.unix_s)
    counts = [int((reason or "").split()[1]) for _, _, reason in read_rows(rig)[len(rows) :]]
    assert len(rows) + sum(counts) == 3 * (MAX_DISTINCT_REFUSALS + 5) + 1, "nobody's refusal is lost"


def test_token_named_anonymous_is_not_treated_as_unauthenticated(rig: Rig) -> None:
    node = NETWORKS[0].address
    request = {"name": ANONYMOUS, "role": "operator", "node": node, "ttl_s": 3600}
    secret = rig.operator(node).post("/v1/tokens", json=request).json()["secret"]
    approval = {"message": {"task": 7, "node": node}, "signature": "0x"}
    token = {"Authorization": f"Bearer {secret}"}
    assert rig.anonymous.post("/v1/tasks/7/approvals", json=approval, headers=token).status_code == 422
    with rig.database.read() as unit:
        _, refused = unit[AuditRepository].rows(1, 10)
        assert (refused.principal, refused.task, refused.node) == (ANONYMOUS, 7, node)
        # Its epoch is closed on the normal schedule, not after a day.
        assert unit[AuditRepository].first_with_other_role(NO_ROLE, refused.number) == refused


def test_more_tokens_do_not_produce_more_refusal_rows(rig: Rig) -> None:
    node = NETWORKS[0].address
    names = [f"token {place}" for place in range(4)]
    for name in names:
        secret = TokenService(rig.database, rig.clock).issue("operator", name, node=node)
        token = {"Authorization": f"Bearer {secret}"}
        for task in range(1, MAX_DISTINCT_REFUSALS // 2 + 1):
            assert rig.anonymous.post(f"/v1/tasks/{task}/pause", headers=token).status_code == 403
    rig.app.state.services[RefusalLog].flush()
    rows = [row for row in read_rows(rig) if row[0] in names]
    assert len(rows) == MAX_DISTINCT_REFUSALS + 1


def test_varied_refusals_do_not_block_writers(rig: Rig) -> None:
    writes = 0

    class CountingDatabase:
        def write(self) -> AbstractContextManager[UnitOfWork]:
            nonlocal writes
            writes += 1
            return rig.database.write()

    refusals = RefusalLog(cast(Database, CountingDatabase()), rig.clock.now_unix_s, lambda: 0.0)
    for task in range(1, 5 * MAX_DISTINCT_REFUSALS):
        refusals.record(attempt("aurora", task))
    assert writes <= MAX_DISTINCT_REFUSALS + 1


def test_refusal_is_logged_at_once_after_an_old_burst(rig: Rig) -> None:
    """Regression: of two simultaneous refusals, the second was only written with the next refusal."""
    passed_s = [0.0]
    refusals = RefusalLog(rig.database, rig.clock.now_unix_s, monotonic_s=lambda: passed_s[0])
    tasks = range(1, MAX_DISTINCT_REFUSALS + 3)
    for task in tasks:
        if task == MAX_DISTINCT_REFUSALS + 1:
            passed_s[0] += WINDOW_S
            rig.clock.unix_s += WINDOW_S
            write_repeat_summaries(rig.database, rig.clock.unix_s)
        refusals.record(attempt("aurora", task))
    assert [task for _, task, _ in read_rows(rig)] == [*tasks]


def test_pending_refusal_counts_are_flushed_on_shutdown(rig: Rig) -> None:
    for _ in range(5):
        rig.anonymous.post("/v1/nodes", json={})
    with TestClient(rig.app):
        pass
    rig.clock.unix_s += WINDOW_S
    rig.worker.anchoring.run_once()
    assert read_rows(rig)[-1][2] == "unauthenticated, 4 more times"


@pytest.mark.both_databases
def test_log_is_append_only(rig: Rig) -> None:
    public = {name for name in dir(AuditRepository) if not name.startswith("_")}
    writing = {"append"}
    assert public == writing | {
        "last",
        "last_number",
        "search",
        "has_entry",
        "rows",
        "first_with_other_role",
        "last_epoch",
    }
    with rig.database.write() as unit:
        first = unit[AuditRepository].append(ENTRY)
    # The schema itself prevents a second successor of a row.
    with pytest.raises(IntegrityError), rig.database._writing.begin() as connection:
        connection.execute(AuditLogRow.__table__.insert().values(**{**first.model_dump(), "number": 2}))


@pytest.mark.both_databases
def test_unit_of_work_tracks_whether_it_changed_anything(rig: Rig) -> None:
    def changes(work: Callable[[UnitOfWork], object]) -> bool:
        with rig.database.write() as unit:
            work(unit)
            return unit.take_changes() and not unit.take_changes()

    take = delete(SessionRecord).returning(SessionRecord.id)
    anybody = SessionRecord(
        secret_hash="hash",
        kind="session",
        name="a",
        role="auditor",
        node=None,
        operations=None,
        token=None,
        expires_unix_s=1 << 40,
    )
    assert not changes(lambda unit: unit[StreamRepository].append(Announcement("n"), 0))
    assert not changes(lambda unit: unit[OutboxRepository].by_key("none"))
    assert not changes(lambda unit: unit.execute(delete(TokenRecord).filter_by(name="nobody")))
    assert not changes(lambda unit: unit.execute(take).all())
    assert changes(lambda unit: unit.note_change())
    assert changes(lambda unit: unit.add(anybody))
    assert changes(lambda unit: unit.execute(take).all())
    assert changes(lambda unit: unit[NameRepository].set_name(NETWORKS[0].address, "aurora"))
    assert not changes(lambda unit: unit[NameRepository].set_name(NETWORKS[0].address, "aurora"))
    assert changes(lambda unit: unit[NameRepository].set_name(NETWORKS[0].address, "borealis"))
    assert changes(lambda unit: unit.execute(delete(TokenRecord).filter_by(name="auditor")))


WRITER = """
import sys
from orchestrator.audit.queries import AuditFilter, AuditRepository
from orchestrator.database import connect_database
from contracts.audit.log import AuditEntry
records = connect_database(sys.argv[1])
print("ready", flush=True)
sys.stdin.readline()
for number in range(int(sys.argv[3])):
    with records.write() as unit:
        unit[AuditRepository].append(AuditEntry(
            time_unix_s=number, principal=sys.argv[2], role="admin", operation="o", outcome="done",
            correlation_id="c"))
"""


@pytest.mark.both_databases
def test_two_processes_write_one_chain(tmp_path: Path, databases: Databases) -> None:
    url, each = databases.new(tmp_path), 40
    writers = [
        subprocess.Popen(
            [sys.executable, "-c", WRITER, url, name, str(each)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for name in ("a", "b")
    ]
    for writer in writers:
        assert writer.stdout is not None
        assert writer.stdout.readline() == "ready\n"
    for writer in writers:
        writer.communicate("go\n", timeout=60)
        assert writer.returncode == 0
    database = connect_database(url)
    with database.read() as unit:
        rows = list(unit[AuditRepository].rows(1, 1000))
    database.close()
    assert len(rows) == 2 * each
    assert_is_one_chain([row.model_dump() for row in rows])
    assert {row.principal for row in rows} == {"a", "b"}
