"""Each page opens with a sentence that answers its visitor's question: every state of every such sentence."""

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import delete, update

from contracts.api.identity import Role
from contracts.api.ledger import IntentStatus
from contracts.audit.integrity import RESTORE, Gap
from contracts.audit.log import AuditEntry, AuditRow
from contracts.protocol import events
from contracts.protocol.governance_actions import Cancel, GovernanceActionFile, Pause
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import DAY_S
from orchestrator.audit import self_check
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditLogRow
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.composition import WebhookConfig
from orchestrator.dashboard import assets
from orchestrator.dashboard.translator import TEXTS_FOLDER
from orchestrator.database.alerts.tables import AlertRecord
from orchestrator.governance.council.rules import INTENT_PREFIX
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.single_sign_on import OidcIdentity, RoleGrant
from orchestrator.identity.tables import PasskeyRecord
from orchestrator.identity.users import UserService
from orchestrator.web.access.principal import FRESH_S
from orchestrator.web.access.throttle import Limits
from orchestrator.web.services import Services
from orchestrator.webhooks.service import WebhookKey
from orchestrator.webhooks.tables import Delivery
from tests.integration.orchestrator.test_storage_quotas import ReceiversDouble
from tests.support.dashboard_scenario import (
    AARE,
    APPEAL_S,
    BIRS,
    CASSARATE,
    DEPLOYMENT,
    DOUBS,
    FINE,
    HONEST,
    MEMBER_KEYS,
    POISONED,
    TASK,
    TOKEN,
    WITHOUT_BIRS,
    Scenario,
    create_test_app,
    digest,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import NEWCOMER_KEY, add_task_template, report_status, request_enrolment
from tests.support.orchestrator_double_rig import confirm_link

ELSEWHERE = dict.fromkeys(("lead-to-provider", "lead-signed-in"), "test_orchestrator_single_sign_on.py")


def leads(answer: httpx.Response) -> list[str]:
    return re.findall(r'data-lead="lead-([\w-]+)"', answer.text)


@dataclass
class Hub:
    """Asks as somebody who has just signed in, however much time the story lets pass."""

    story: Scenario
    app: Any

    @property
    def services(self) -> Services:
        services: Services = self.app.state.services
        return services

    def browser(self, role: Role = "admin", node: str | None = None) -> TestClient:
        return signed_in_client(self.story, self.app, "operator" if node else role, node)

    def opens(
        self, path: str, *wanted: str, by: Role = "admin", node: str | None = None, says: str = ""
    ) -> None:
        """A page opens with just these sentences, and can be made in German too."""
        browser = self.browser(by, node)
        answer, german = browser.get(path), browser.get(path, headers={"accept-language": "de-CH, en;q=0.8"})
        assert leads(answer) == leads(german) == list(wanted), visible_text(answer.text)
        assert says in visible_text(answer.text)
        assert '<html lang="de">' in german.text

    def sends(self, path: str, *wanted: str, node: str | None = None, **fields: object) -> httpx.Response:
        answer = self.browser(node=node).post(path, data=fields)
        assert leads(answer) == list(wanted), visible_text(answer.text)
        return answer


@pytest.fixture
def hub(story: Scenario) -> Hub:
    outlet = WebhookConfig(ReceiversDouble(), WebhookKey(b"k" * 32))
    return Hub(story, create_test_app(story, outlet, public_url="https://hub.test"))


def test_every_sentence_is_tried_here() -> None:
    ids = set(re.findall(r"^lead-([\w-]+)", (TEXTS_FOLDER / "en.ftl").read_text(), re.MULTILINE))
    tried = set(re.findall(r'"([\w-]+)"', Path(__file__).read_text()))
    tried |= {f"ask-{each}" for each in tried} | {each.removeprefix("lead-") for each in ELSEWHERE}
    assert ids - tried == set()
    assert all(lead in Path(__file__).with_name(file).read_text() for lead, file in ELSEWHERE.items())


def test_an_empty_hub(story: Scenario, hub: Hub) -> None:
    hub.opens("/", "no-network", "problems", says="It has read nothing yet")
    story.seat_council()
    hub.opens("/", "no-network", "calm")
    hub.opens("/networks", "networks-none")
    hub.opens("/tasks", "tasks-none")
    hub.opens("/tasks/new", "draft-no-model")
    hub.opens("/models", "models-none")
    hub.opens("/council", "council-calm", says="2 of its 3 members")
    hub.opens("/ledger", "ledger-empty")
    hub.opens("/audit", "audit-empty")
    story.happen(events.NodeAdmitted(AARE, AARE, 1, story.time_unix_s))
    hub.opens("/", "no-task", "calm")
    with story.database.write() as unit:
        unit.add(AlertRecord("nodes", "no round is requested"))
    hub.opens("/", "no-task", "problems", says="The hub needs care")


def test_a_network_from_its_invitation_to_its_dismissal(story: Scenario, hub: Hub) -> None:
    story.found()
    hub.opens("/networks/invite", "invite")
    hub.sends("/networks/invite", "invitation", network="Emme Clinics")
    number = request_enrolment(hub.services).check_number(DEPLOYMENT.registry_domain)
    hub.opens("/", "decisions", "resting", says="Emme Clinics asks to join")
    hub.opens("/", "decisions-of-others", "resting", by="auditor")
    hub.opens("/networks", "networks", "networks-asking")
    hub.opens("/enrolments/1", "enrolment-pending")
    hub.sends("/enrolments/1", "action-waiting", group=number.split())
    hub.opens("/enrolments/1", "enrolment-approved")
    node = derive_address(NEWCOMER_KEY)
    story.happen(events.NodeAdmitted(node, node, 9, story.time_unix_s))
    story.time_unix_s += 8 * DAY_S
    story.happen()
    hub.opens(f"/networks/{node}/dismiss", "ask-dismiss")
    hub.sends(f"/networks/{node}/dismiss", "action-waiting")
    hub.opens("/enrolments/1", "enrolment-ended")
    story.happen(events.NodeDismissed(node))
    hub.opens(f"/networks/{node}", "network-dismissed")
    request_enrolment(hub.services, "Saane", bytes([8]) * 32)
    hub.opens("/enrolments/2/refusal", "ask-refuse")
    assert (
        "Nobody there" in hub.sends("/enrolments/2/refusal", "enrolment-refused", reason="Nobody there").text
    )
    assert hub.services[EnrolmentService].get(2).status == "refused"


def test_how_a_network_is(story: Scenario, hub: Hub) -> None:
    story.found()
    page = f"/networks/{AARE}"
    hub.opens(page, "network-unheard")
    report_status(hub.services, AARE)
    hub.opens(page, "network-ready", says="Its 2 hospitals are ready")
    hub.opens(page, "network-member", node=BIRS)
    report_status(hub.services, AARE, days_left=9)
    hub.opens(page, "network-certificate", says="collegium node renew")
    hub.opens("/", "decisions", "resting", node=AARE, says="Renew the certificate of your server")
    report_status(hub.services, AARE, "model_missing", days_left=9)
    hub.opens(page, "network-site", says="1 of its 2 hospitals needs attention")
    hub.opens("/networks", "networks", "networks-ailing")
    hub.opens("/", "resting", "problems", says="2 things are degraded")
    hub.opens("/", "resting", "calm", node=BIRS)
    story.time_unix_s += 3600
    hub.opens(page, "network-silent")


def test_a_task_from_its_approvals_to_its_end(story: Scenario, hub: Hub) -> None:
    story.found(approved=(AARE, CASSARATE), not_before_unix_s=story.time_unix_s + 600, pool=TOKEN)
    add_task_template(story)
    hub.opens("/tasks/new", "draft")
    hub.opens("/tasks", "tasks-waiting")
    hub.opens("/tasks/1", "task-waiting", says="2 more networks have to take part")
    hub.opens("/tasks/1/approval", "approval-asked", node=BIRS, says="reads up to 6,400 of its records")
    hub.sends("/tasks/1/approval", "approval-declined", node=BIRS, reason="Not our field")
    hub.opens("/", "resting", "calm", node=BIRS)
    story.approve(BIRS)
    hub.opens("/tasks/1/approval", "approval-approved", node=BIRS)
    story.approve(DOUBS)
    hub.opens("/tasks/1", "task-early")
    story.happen(after_s=600)
    hub.opens("/tasks/1", "task-deposits")
    story.evaluate(0, 21)
    story.train(1)
    hub.opens("/tasks/1", "task-round", says="Round 1 of 3 is under way: Handing in")
    hub.opens("/", "training", "calm", says="4 hospital networks are teaching")
    story.vote(1)
    story.evaluate(1, 150)
    hub.opens(
        "/tasks/1", "task-learnt", "task-running", says="gets 50.0 % right; before training it got 7.0 %"
    )
    hub.opens("/tasks", "tasks-running")
    hub.opens("/tasks/1/record", "record", says="4 networks take part")
    story.happen(events.TaskPauseChanged(TASK, True))
    hub.opens("/tasks/1", "task-learnt", "task-paused")
    story.happen(events.TaskPauseChanged(TASK, False))
    story.request(2)
    story.happen(events.TaskCancelled(TASK))
    hub.opens("/tasks/1", "task-learnt", "task-ending")
    story.close(2, Phase.ABORTED)
    story.happen(events.TaskEnded(TASK, story.time_unix_s))
    hub.opens("/tasks/1", "task-learnt", "task-cancelled", says="after 1 of 3 rounds")
    hub.opens("/tasks/1/approval", "approval-over", node=BIRS)
    hub.opens("/tasks", "tasks-over")


@pytest.mark.parametrize(("rounds", "lead"), [(1, "task-finished"), (2, "task-expired")])
def test_a_task_that_ends_by_itself(story: Scenario, hub: Hub, rounds: int, lead: str) -> None:
    story.found(rounds=rounds)
    story.play_round(1)
    story.happen(events.TaskEnded(TASK, story.time_unix_s))
    hub.opens("/tasks/1", lead)


def test_a_task_whose_first_adapter_was_not_measured(story: Scenario, hub: Hub) -> None:
    story.found()
    for number in (1, 2):
        story.play_round(number)
        story.evaluate(number, 60 * number)
    hub.opens("/tasks/1", "task-measured", "task-running", says="after round 1 it got 20.0 %")


def test_a_round_says_why_points_were_lost(story: Scenario, hub: Hub) -> None:
    story.found()
    story.play_round(1)
    story.play_round(2, POISONED)
    pages = [hub.browser().get(f"/tasks/1/rounds/{number}").text for number in (1, 2)]
    assert ["loses points" in page for page in pages] == [False, True]


def test_rounds_and_their_models(story: Scenario, hub: Hub) -> None:
    def round_opens(number: int, *wanted: str, says: str = "") -> None:
        hub.opens(f"/tasks/1/rounds/{number}", *wanted, says=says)

    def compare(a: int, b: int) -> str:
        return f"/models/compare?model={digest(f'aggregate {a}')}&model={digest(f'aggregate {b}')}"

    story.found(rounds=20)
    story.evaluate(0, 21)
    story.train(1)
    story.commit(1, (AARE, BIRS, DOUBS))
    round_opens(1, "round-open", says="Waiting for Cassarate Care")
    story.happen(events.Committed(TASK, 1, CASSARATE, digest("commitment"), "0x"))
    story.reveal(1, POISONED)
    story.tally(1, POISONED)
    story.attest(1)
    story.close(1, Phase.FINAL)
    round_opens(1, "round-final", "round-updates", says="The middle of the others' scores is −2.210")
    hub.opens("/models", "models")
    hub.opens(f"/models/{digest('aggregate 1')}", "model-unmeasured")
    assert "Results were measured" not in hub.browser().get(f"/models/{digest('aggregate 1')}").text
    for number, correct in ((1, 150), (2, 153), (3, 60), (4, None), (5, None)):
        if number > 1:
            story.play_round(number)
        story.evaluate(number, correct)
    round_opens(1, "round-better", "round-updates", says="50.0 % right, from 7.0 %")
    round_opens(2, "round-same", "round-updates")
    story.happen(events.RoundVoided(TASK, 3))
    round_opens(3, "round-worse", "round-updates", "round-voided")
    hub.opens("/models", "models-measured", "models", says="20.0 % right for discharge-codes")
    hub.opens(f"/models/{digest('aggregate 1')}", "model-right")
    hub.opens(f"/models/{digest('aggregate 4')}", "model-loss")
    hub.opens("/models/compare", "compare-choose")
    hub.opens(compare(3, 1), "compare-differs", says="Round 1 is better, by 30.0 percentage points")
    hub.opens(compare(1, 2), "compare-alike")
    alone = f"/models/compare?model={digest('aggregate 1')}"
    hub.opens(alone, "compare-differs", says="Round 1 is better, by 43.0 percentage points")
    hub.opens(compare(4, 5), "compare-same_test_set")
    story.play_round(6)
    hub.opens(compare(1, 6), "compare-not_evaluated")
    story.evaluate(6, 150, test_set_digest=digest("other records"))
    hub.opens(compare(1, 6), "compare-different_test_sets")
    harmful = dict.fromkeys(HONEST, (-900_000,) * 3)
    for number, scores, lead in ((7, HONEST, "round-no-better"), (8, harmful, "round-mostly-refused")):
        with story.at_once():
            story.train(number)
            story.commit(number)
            story.reveal(number, scores)
            story.tally(number, scores)
            if scores is HONEST:
                story.attest(number)
            story.close(number, Phase.REJECTED)
        round_opens(number, lead)
    story.request(9)
    story.close(9, Phase.ABORTED)
    round_opens(9, "round-aborted")


def test_a_fault_without_money(story: Scenario, hub: Hub) -> None:
    story.found()
    story.play_round(1, WITHOUT_BIRS)
    hub.opens(f"/tasks/1/rounds/1/faults/{BIRS}", "fault-free", says="It is its first fault")
    hub.opens("/ledger", "ledger")
    hub.opens("/ledger", "ledger-own", node=BIRS, says="has 0.0 points")
    assert "eposit" not in hub.browser().get("/ledger").text


def test_a_fine(story: Scenario, hub: Hub) -> None:
    story.found(pool=3000 * TOKEN)
    first, second = (f"/tasks/1/rounds/{number}/faults/{BIRS}" for number in (1, 2))
    story.play_round(1, WITHOUT_BIRS)
    hub.opens(first, "fault-unbooked")
    story.fine(1, BIRS)
    hub.opens(first, "fault-open", says="50.00 of its deposit are set aside")
    hub.opens("/ledger", "ledger", "ledger-fines")
    for end, question in (("waiver", "waive"), ("ruling", "upheld")):
        hub.opens(f"{first}/{end}", f"ask-{question}")
    hub.opens(f"{first}/explanation", "ask-explained", node=BIRS)
    hub.opens("/tasks/1/rounds/1/void", "ask-void")
    hub.opens("/", "decisions", "resting", node=BIRS)
    hub.sends(f"{first}/explanation", "fault-open", node=BIRS, reason="Power cut")
    hub.opens("/", "resting", "calm", node=BIRS)
    hub.opens("/", "decisions", "resting")
    hub.sends(f"{first}/ruling", "fault-open", reason="It has a generator")
    hub.opens("/", "resting", "calm")
    story.happen(events.Waived(TASK, 1, BIRS, FINE))
    hub.opens(first, "fault-waived")
    story.play_round(2, WITHOUT_BIRS)
    story.fine(2, BIRS)
    story.happen(after_s=APPEAL_S)
    hub.opens(second, "fault-lost", says="One earlier fault")


def test_an_order(story: Scenario, hub: Hub) -> None:
    story.found()
    for question in ("pause", "unpause", "cancel"):
        hub.opens(f"/tasks/1/{question}", f"ask-{question}")
    actions = hub.services[GovernanceActionService]
    drafted = actions.change_task(Pause(task=TASK), None)
    page, file = f"/council/{drafted.action}", GovernanceActionFile.parse(drafted.file.to_json())
    hub.opens(page, "action-waiting", says="2 more members have to sign")
    hub.opens("/council", "council-waiting")
    hub.opens(f"{page}/signatures", "hand-in")
    hub.opens(f"{page}/discard", "ask-discard")
    signed = file.signed(MEMBER_KEYS[0]).signed(MEMBER_KEYS[1])
    hub.sends(f"{page}/signatures", "action-sending", file=signed.to_json().decode())
    with story.database.write() as unit:
        intent = unit[OutboxRepository].by_key(INTENT_PREFIX + drafted.action)
        assert intent is not None
        unit[OutboxRepository].save(
            replace(intent, status=IntentStatus.REFUSED, error="TaskOver"), intent.status
        )
    hub.opens(page, "action-refused", says="TaskOver")
    signers = tuple(signed.signatures)
    story.happen(events.ActionExecuted(drafted.action, AARE, "0x", digest("salt"), 0, signers, ("0x", "0x")))
    hub.opens(page, "action-executed")
    other = actions.change_task(Cancel(task=TASK), None)
    story.happen(after_s=8 * DAY_S)
    hub.opens(f"/council/{other.action}", "action-expired")


def test_a_withdrawal(story: Scenario, hub: Hub) -> None:
    story.found()
    story.play_round(1)
    story.play_round(2, POISONED)
    hub.opens("/withdrawals/new", "withdraw", node=DOUBS)
    hub.sends("/withdrawals/new", "withdrawal-none", node=DOUBS, task=1, first_round=2, records=1)
    hub.sends("/withdrawals/new", "withdrawal", node=AARE, task=1, first_round=2, records=1)
    hub.opens(f"/models/{digest('aggregate 1')}", "model-unmeasured")
    hub.opens("/withdrawals/2/remedy", "remedy")
    hub.sends("/withdrawals/new", "withdraw", node=AARE, task=1, first_round=9, records=1)
    hub.sends("/withdrawals/2/remedy", "withdrawal", remedy="kept", reason="A court has ruled so" + '"' * 900)
    page = f"/models/{digest('aggregate 2')}"
    hub.opens(page, "model-unmeasured", "model-withdrawn", says="were kept. Reason: A court has ruled so")
    assert "A court" not in hub.browser(node=BIRS).get(page).text


def test_the_audit_log(story: Scenario, hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_anew() -> None:
        hub.services[self_check.AuditSelfCheck].restart()
        for _ in range(4):
            hub.services[self_check.AuditSelfCheck].run_once()

    monkeypatch.setattr(self_check, "SLICE_ROWS", 3)
    entry = AuditEntry(
        time_unix_s=1, principal="p", role="host", operation="o", outcome="done", correlation_id="c"
    )
    with story.database.write() as unit:
        last = [unit[AuditRepository].append(entry) for _ in range(7)][-1]
    hub.opens("/audit/check", "ask-check")
    hub.services[self_check.AuditSelfCheck].run_once()
    hub.opens("/audit", "audit-checking", says="4 of 7 entries")
    check_anew()
    hub.opens("/audit", "audit-whole", says="of 7 entries")
    # The end that was seen once must stay, also on the next day.
    with story.database.write() as unit:
        unit.execute(delete(AuditLogRow).filter_by(number=7))
    story.time_unix_s += DAY_S
    for _ in range(3):
        hub.services[self_check.AuditSelfCheck].run_once()
    hub.opens("/audit", "audit-missing", says="entry 7 is missing")
    with story.database.write() as unit:
        unit.add(AuditLogRow(**last.model_dump()))
    restored = entry.model_copy(update={"operation": RESTORE, "reason": Gap(8, 9).reason})
    row = AuditRow.after(last, restored).model_copy(update={"number": 10})
    with story.database.write() as unit:
        unit.add(AuditLogRow(**row.model_dump() | {"hash": row.computed_hash()}))
    check_anew()
    hub.opens("/audit", "audit-gap", says="2 entries were lost")
    for change, lead, says in (
        (update(AuditLogRow).filter_by(number=5).values(principal="other"), "audit-changed", "entry 5,"),
        (delete(AuditLogRow).filter_by(number=2), "audit-missing", "entry 2 is missing"),
    ):
        with story.database.write() as unit:
            unit.execute(change)
        check_anew()
        hub.opens("/audit", lead, says=says)
    assert "The audit log is not whole" in hub.browser().get("/").text


def test_people_and_their_accounts(story: Scenario, hub: Hub) -> None:
    hub.opens("/settings/users", "users-none")
    hub.opens("/settings/users/new", "new-user")
    hub.opens("/account", "account-token")
    made = hub.sends("/settings/users/new", "secret-link", name="Ada", role="admin")
    ada = TestClient(hub.app, base_url="https://hub.test", headers={"accept": "text/html"})
    assert leads(ada.get("/")) == ["sign-in"]
    link = re.findall(r'data-copy="(.*?)"', made.text)[0]
    assert leads(ada.get(link)) == ["confirm-link"]
    assert confirm_link(ada, link).headers["location"] == "/account"
    assert leads(ada.get("/account")) == ["account-none"]
    with story.database.write() as unit:
        unit.add(PasskeyRecord(1, "Laptop", b"id", b"key", 0, story.time_unix_s))
    assert leads(ada.get("/account")) == ["account-passkeys"]
    by_number = TestClient(create_test_app(story, public_url="https://192.0.2.1"), cookies=dict(ada.cookies))
    assert leads(by_number.get("/account")) == ["account-impossible"]
    for end, question in (
        ("link", "link"),
        ("removal", "remove-user"),
        ("passkeys/1/removal", "remove-passkey"),
    ):
        hub.opens(f"/settings/users/1/{end}", f"ask-{question}")
    ben = hub.services[UserService].record_sso_sign_in(
        OidcIdentity("7", "Ben", frozenset()), RoleGrant("auditor")
    )
    at_bens = TestClient(hub.app, cookies={"collegium_session": hub.services[SessionService].open(ben)})
    assert leads(at_bens.get("/account")) == ["account-provider"]
    hub.opens("/settings/users", "users", says="knows 2 users by name; 1 may decide")
    hub.sends("/settings/users/1/removal", "users")
    answer = ada.post("/networks/invite", data={"network": 'A "b"'}, headers={"origin": "https://hub.test"})
    assert (leads(answer), answer.status_code) == (["kept-form"], 401)
    assert 'name="network" value="A &#34;b&#34;"' in answer.text


def test_access_and_messages(story: Scenario, hub: Hub) -> None:
    hub.opens("/settings/access/new", "new-access")
    hub.sends("/settings/access/new", "secret-token", name="monitoring", role="auditor", ttl_s=90 * DAY_S)
    hub.opens("/settings/access", "access")
    story.time_unix_s += 70 * DAY_S
    hub.opens("/settings/access", "access-ending", says="the access of monitoring ends")
    for end, question in (("rotation", "rotate"), ("removal", "revoke")):
        hub.opens(f"/settings/access/1/{end}", f"ask-{question}")
    hub.sends("/settings/access/1/rotation", "secret-token")
    hub.opens("/settings/messages", "messages-none")
    hub.opens("/settings/messages/new", "new-message")
    hub.sends("/settings/messages/new", "secret-webhook", url="https://tickets.test/in", kinds="round.closed")
    hub.opens("/settings/messages", "messages")
    with story.database.write() as unit:
        unit.add(Delivery(1, 1, 0, 0, attempts=3, error="it answered 503"))
    hub.opens("/settings/messages", "messages-failing", says="it answered 503")
    assert "it answered 503" in hub.browser().get("/").text
    for end, question in (("try", "try"), ("removal", "remove-webhook")):
        hub.opens(f"/settings/messages/1/{end}", f"ask-{question}")
    hub.sends("/settings/messages/1/removal", "messages-none")


def test_what_goes_wrong(story: Scenario, hub: Hub, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    hub.opens("/tasks/7", "problem-missing")
    hub.opens("/audit", "problem-forbidden", node=AARE)
    hub.sends("/tasks/new", "problem-other", step="none")
    old = hub.browser()
    story.time_unix_s += FRESH_S
    for path in ("/settings/users/new", "/settings/access/new"):
        assert leads(old.post(path, data={"name": "Eve", "role": "admin"})) == ["problem-stale"]
    hasty = signed_in_client(story, create_test_app(story, limits=Limits(requests="1/minute")), "auditor")
    assert [leads(hasty.get("/tasks")) for _ in range(2)] == [["tasks-none"], ["problem-busy"]]
    monkeypatch.setattr(assets, "MODULES_FOLDER", tmp_path)
    hub.opens("/", "problem-away", says="libraries are missing")
