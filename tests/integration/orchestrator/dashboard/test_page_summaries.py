"""The summary below each page's title, in every state, in English and German."""

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import delete, update

from collegium.common.access.audit_log import AuditLogRow
from collegium.common.access.single_sign_on import OidcIdentity
from contracts.api.identity import Role
from contracts.api.ledger import IntentStatus
from contracts.api.lineage import hash_aggregate_inputs
from contracts.audit.integrity import RESTORE, Gap
from contracts.audit.log import AuditEntry, AuditRow
from contracts.protocol.governance_actions import (
    Cancel,
    Dismiss,
    GovernanceActionFile,
    Pause,
    Unpause,
    VoidRound,
    Waive,
)
from contracts.protocol.messages import BROKEN_SCORE
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DAY_S
from contracts.validation.statistics import CohortStatistics, RiskBin
from orchestrator.audit import self_check
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import ExecuteAction, Expire
from orchestrator.chain.projection.lookups import require_round, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import build_state_key
from orchestrator.dashboard import assets
from orchestrator.dashboard.html_route import MAX_FORM_BYTES
from orchestrator.dashboard.translator import get_translator
from orchestrator.database.tables import WarningRecord
from orchestrator.governance.council.rules import INTENT_PREFIX
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.drafts.service import DraftService
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.single_sign_on import RoleGrant
from orchestrator.identity.tables import PasskeyRecord
from orchestrator.identity.users import UserService
from orchestrator.models.service import list_newest_models
from orchestrator.models.validation import ValidationService
from orchestrator.rounds.tables import AggregateRecord
from orchestrator.web.access.api_limits import Limits
from orchestrator.web.access.principal import FRESH_S
from orchestrator.web.services import Services
from tests.support.dashboard_scenario import (
    AARE,
    APPEAL_S,
    BIRS,
    CASSARATE,
    DOUBS,
    HONEST,
    POISONED,
    SPEC,
    WITHOUT_BIRS,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import NEWCOMER, add_task_template, report_status, request_enrolment
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_double_rig import confirm_link
from tests.support.orchestrator_rig import COUNCIL_KEYS, DEPLOYMENT, TOKEN
from tests.support.task_specs import changed
from tests.support.validation_reports import COHORT, build_report, draw_risks, sum_metrics
from tests.unit.collegium.test_study_report import PRIVACY


def summary_ids(response: httpx.Response) -> list[str]:
    return re.findall(r'data-summary="summary-([\w-]+)"', response.text)


@dataclass
class Hub:
    """Sends each request with a fresh session, so that advancing the scenario's time cannot expire it."""

    scenario: Scenario
    app: Any

    @property
    def services(self) -> Services:
        services: Services = self.app.state.services
        return services

    def browser(self, role: Role = "admin", node: str | None = None) -> TestClient:
        return signed_in_client(self.scenario, self.app, "operator" if node else role, node)

    def assert_get(
        self, path: str, *wanted: str, by: Role = "admin", node: str | None = None, contains: str = ""
    ) -> None:
        """Assert that a page shows exactly these summaries, in English and German."""
        browser = self.browser(by, node)
        response, german = (
            browser.get(path),
            browser.get(path, headers={"accept-language": "de-CH, en;q=0.8"}),
        )
        assert summary_ids(response) == summary_ids(german) == list(wanted), visible_text(response.text)
        assert contains in visible_text(response.text)
        assert '<html lang="de">' in german.text

    def assert_post(
        self, path: str, *wanted: str, node: str | None = None, **fields: object
    ) -> httpx.Response:
        response = self.browser(node=node).post(path, data=fields)
        assert summary_ids(response) == list(wanted), visible_text(response.text)
        return response


@pytest.fixture
def hub(scenario: Scenario) -> Hub:
    return Hub(scenario, create_test_app(scenario, public_url="https://hub.test"))


def test_an_empty_hub(scenario: Scenario, hub: Hub) -> None:
    hub.assert_get("/", "no-network", "problems", contains=message("overview-no_blocks-never"))
    scenario.mine()
    hub.assert_get("/", "no-network", "no-waits")
    hub.assert_get("/networks", "networks-none")
    hub.assert_get("/tasks", "tasks-none")
    hub.assert_get("/tasks/new", "upload")
    hub.assert_get("/models", "models-none")
    hub.assert_get("/council", "council-idle", contains=message("council-threshold", n=2, total=3))
    hub.assert_get("/ledger", "ledger-empty")
    hub.assert_get("/audit", "audit-empty")
    scenario.admit(NEWCOMER)
    hub.assert_get("/", "no-task", "no-waits")
    with scenario.database.write() as unit:
        unit.add(WarningRecord("nodes", "no round is requested"))
    hub.assert_get("/", "no-task", "problems", contains=message("overview-maintenance"))


def test_a_network_from_its_invitation_to_its_dismissal(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    hub.assert_get("/networks/invite", "invite")
    hub.assert_post("/networks/invite", "invite-created", network="Emme Clinics")
    hub.assert_get("/invites/1/withdrawal", "confirm-withdraw-invite")
    number = request_enrolment(hub.services).check_number(DEPLOYMENT.registry_domain)
    hub.assert_get("/", "decisions", "idle", contains=message("overview-enrolment", subject="Emme Clinics"))
    hub.assert_get("/", "decisions-of-others", "idle", by="auditor")
    hub.assert_get("/networks", "networks", "networks-pending")
    hub.assert_get("/enrolments/1", "enrolment-pending")
    hub.assert_post("/enrolments/1", "action-waiting", group=number.split())
    hub.assert_get("/enrolments/1", "enrolment-approved")
    node = NEWCOMER.address
    scenario.admit(NEWCOMER, group=9)
    scenario.time_unix_s += 8 * DAY_S
    scenario.mine()
    hub.assert_get(f"/networks/{node}/dismiss", "confirm-dismiss")
    hub.assert_post(f"/networks/{node}/dismiss", "action-waiting")
    hub.assert_get("/enrolments/1", "enrolment-ended")
    scenario.execute(Dismiss(node=node))
    hub.assert_get(f"/networks/{node}", "network-dismissed")
    request_enrolment(hub.services, "Saane", bytes([8]) * 32)
    hub.assert_get("/enrolments/2/refusal", "confirm-refuse")
    assert (
        "Nobody there"
        in hub.assert_post("/enrolments/2/refusal", "enrolment-refused", reason="Nobody there").text
    )
    assert hub.services[EnrolmentService].get(2).status == "refused"


def test_how_a_network_is(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    page = f"/networks/{AARE}"
    hub.assert_get(page, "network-no-status")
    report_status(hub.services, AARE)
    hub.assert_get(page, "network-connected", contains=message("summary-network-connected", n=2))
    hub.assert_get(page, "network-member", node=BIRS)
    report_status(hub.services, AARE, days_left=9)
    hub.assert_get(page, "network-certificate_expiring", contains="collegium node renew")
    hub.assert_get("/", "decisions", "idle", node=AARE, contains=message("overview-own_certificate_expiring"))
    report_status(hub.services, AARE, "model_missing", days_left=9)
    hub.assert_get(page, "network-site", contains=message("summary-network-site", n=1, total=2))
    hub.assert_get("/networks", "networks", "networks-unhealthy")
    hub.assert_get("/", "idle", "problems", contains=message("summary-problems", n=2))
    hub.assert_get("/", "idle", "no-waits", node=BIRS)
    scenario.time_unix_s += 3600
    hub.assert_get(page, "network-silent")


def test_a_task_from_its_approvals_to_its_end(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(approved=(AARE, CASSARATE), not_before_unix_s=scenario.time_unix_s + 600, pool=TOKEN)
    add_task_template(scenario)
    hub.assert_get("/tasks/new", "draft")
    hub.assert_get("/tasks", "tasks-waiting")
    hub.assert_get("/tasks/1", "task-waiting", contains=message("summary-task-waiting", n=2))
    hub.assert_get("/tasks/1/approval", "approval-requested", node=BIRS, contains="6,400")
    hub.assert_post("/tasks/1/approval", "approval-declined", node=BIRS, reason="Not our field")
    hub.assert_get("/", "idle", "no-waits", node=BIRS)
    scenario.approve(BIRS)
    hub.assert_get("/tasks/1/approval", "approval-approved", node=BIRS)
    scenario.approve(DOUBS)
    hub.assert_get("/tasks/1", "task-scheduled")
    scenario.mine(after_s=600)
    scenario.track_waits(seats={TASK: (AARE, BIRS, DOUBS)})
    hub.assert_get(
        "/tasks/1", "task-stalled", contains=message("wait-no_collateral", who="Cassarate Care")[-20:]
    )
    hub.assert_get("/", "idle", "problems", contains=message("overview-stalled", task=SPEC.name))
    scenario.pay_in(0, (BIRS, DOUBS))
    scenario.track_waits()
    scenario.start_round(Phase.OPENING)
    hub.assert_get(
        "/tasks/1",
        "task-round",
        contains=message("summary-task-round", round=message("round-of", n=1, total=3)),
    )
    hub.assert_get("/", "training", "no-waits", contains=message("summary-training", n=4))
    scenario.play_until(Phase.FINAL, HONEST)
    hub.assert_get(
        "/tasks/1",
        "quality",
        "task-running",
    )
    hub.assert_get("/tasks", "tasks-running")
    hub.assert_get("/tasks/1/processing-record", "processing-record", contains="4 networks")
    scenario.execute(Pause(task=TASK))
    hub.assert_get("/tasks/1", "quality", "task-paused")
    scenario.execute(Unpause(task=TASK))
    scenario.request()
    scenario.execute(Cancel(task=TASK))
    hub.assert_get("/tasks/1", "quality", "task-ending")
    scenario.play_until(Phase.ABORTED)
    hub.assert_get(
        "/tasks/1",
        "quality",
        "task-cancelled",
        contains=message("summary-task-cancelled", n=1, total=3),
    )
    hub.assert_get("/tasks/1/approval", "approval-over", node=BIRS)
    hub.assert_get("/tasks", "tasks-over")


@pytest.mark.parametrize(("rounds", "summary"), [(1, "task-finished"), (2, "task-expired")])
def test_a_task_that_ends_by_itself(scenario: Scenario, hub: Hub, rounds: int, summary: str) -> None:
    scenario.set_up_task(rounds=rounds)
    scenario.play_round()
    if rounds > 1:
        scenario.time_unix_s = scenario.chain.state.tasks[TASK].lives_until_unix_s
        scenario.send(Expire(TASK))
    hub.assert_get("/tasks/1", "quality", summary, contains="50.3 %")


def test_a_validated_model_of_any_kind(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(rounds=1)
    scenario.play_round()
    model = digest("aggregate 1")
    coin, rare = (CohortStatistics(risks=[RiskBin(log_odds=0, events=n, non_events=50)]) for n in (50, 1))
    for each, summaries, text in (
        (None, ["model-validated", "model-better", "model-risks"], "rural"),
        (coin, ["model-validated", "model-not-better", "model-risks"], "AUROC 0.500"),
        (rare, ["model-too-few"], "collegium node validate 1 --repeat"),
        (sum_metrics(90, loss_nats=1.5, chrf=0.4), ["model-validated"], "chrF 0.400"),
        (sum_metrics(90, c_index=0.7, oe_ratio=0), ["model-validated", "trivial-better"], "C-index 0.700"),
        (sum_metrics(90, c_index=0.55), ["model-validated", "trivial-not-clearly-better"], "C-index 0.550"),
        (sum_metrics(90, c_index=0.5), ["model-validated", "trivial-no-better"], "C-index 0.500"),
        (sum_metrics(90, mse=144), ["model-validated"], "RMSE 12.000"),
    ):
        hub.services[ValidationService].record(TASK, AARE, build_report(SPEC.digest, model, each=each))
        hub.assert_get(f"/models/{model}", *summaries, contains=text)
        assert model in (report := hub.browser().get("/tasks/1/study-report").text)
        if "trivial-no-better" in summaries:
            assert "The model is no better than" in report
            assert "trivial-no-better" in summary_ids(hub.browser().get("/tasks/1"))
    for path in ("/tasks", "/models"):
        assert "12.000" in hub.browser().get(path).text


def test_a_model_card_shows_that_the_networks_disagree(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(rounds=1)
    scenario.play_round()
    model = digest("aggregate 1")
    for node, patients, mse, summaries, text in (
        (AARE, 90, 144, [], "RMSE 12.000"),
        (BIRS, 10**9, 0, ["model-unresolved", "model-without"], "RMSE 12.000"),
        (CASSARATE, 90, 144, ["model-left-out"], "RMSE 0.005"),
    ):
        report = build_report(SPEC.digest, model, each=sum_metrics(patients, mse=mse))
        hub.services[ValidationService].record(TASK, node, report)
        hub.assert_get(f"/models/{model}", "model-validated", *summaries, contains=text)
    assert message("disputed") in hub.browser().get("/models").text


def test_a_model_cards_noisy_figures_are_marked(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(rounds=1)
    scenario.play_round()
    model = digest("aggregate 1")
    each = draw_risks(1000, 0).model_copy(update={"noise_variance": 0.01})
    hub.services[ValidationService].record(TASK, AARE, build_report(SPEC.digest, model, each=each))
    summary = visible_text(hub.browser().get(f"/models/{model}").text).partition(message("research-only"))[0]
    figures = re.findall(r"(.)(?:3,000|\b[\d.]+\s?%(?! (?:CI|interval)))", summary.partition("AUROC")[2])
    assert figures == ["≈"] * 3


def test_a_metric_that_the_noise_hides_has_no_value(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(rounds=1)
    scenario.play_round()
    model = digest("aggregate 1")
    each = draw_risks(1000, 0).model_copy(update={"noise_variance": 1e6})
    hub.services[ValidationService].record(TASK, AARE, build_report(SPEC.digest, model, each=each))
    text = visible_text(hub.browser().get(f"/models/{model}").text)
    assert message("hidden-by-noise") in text
    assert "0.500" not in text
    report = hub.browser().get(f"/tasks/{TASK}/study-report?model={model}")
    assert report.status_code == 200
    assert "≈0.500" not in report.text


@pytest.mark.parametrize("privacy", [None, PRIVACY.model_dump() | {"label_noise_multiplier": 2.0}])
def test_a_templates_noisy_counts_are_marked(scenario: Scenario, hub: Hub, privacy: Any) -> None:
    scenario.set_up_task()
    training = SPEC.training.model_dump(mode="json") | {
        "site_weights": "equal",
        "steps": 5,
        "inner_rounds": 1,
    }
    add_task_template(scenario, spec := changed(SPEC, privacy=privacy, training=training))
    scenario.artifacts.put(spec.digest, [spec.canonical_bytes()])
    hub.services[DraftService].store_statistics(spec.digest, AARE, COHORT)
    page = visible_text(hub.browser().get(f"/tasks/new?template={spec.digest}").text)
    assert {f"≈{count}" in page for count in ("6,150", "600", "895")} == {privacy is not None}


def test_two_networks_see_the_only_score(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(approved=(AARE, BIRS), min_seats=2)
    scenario.play_round({AARE: (0, 123_000), BIRS: (456_000, 0)})
    card = visible_text(hub.browser().get(f"/models/{digest('aggregate 1')}").text)
    assert re.search(r"Aare.*0\.456.*Birs.*0\.123", card)
    scenario.play_round({AARE: (0, -349_000), BIRS: (BROKEN_SCORE, 0)}, Phase.REJECTED)
    page, nats = visible_text(hub.browser().get("/tasks/1/rounds/2").text), get_translator("en").nats
    unfolded, _, technical = page.partition(message("technical-details"))
    assert message("standing-reason-one-voter") in unfolded
    assert all(nats(each) in technical and nats(each) not in unfolded for each in (-349_000, -250_000))
    assert message("standing-reason-unusable") in page
    add_task_template(scenario)
    assert re.search('value="2"[^>]* name="min_seats"', hub.browser().get("/tasks/new").text)
    for node in (CASSARATE, DOUBS):
        scenario.execute(Dismiss(node=node))
    assert re.search('value="2"[^>]* name="min_seats"', hub.browser().get("/tasks/new").text)


def test_a_tie_is_not_explained_by_the_median(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(approved=(AARE, BIRS, DOUBS), min_seats=3)
    scenario.start_round(Phase.ATTESTING, {AARE: (0, 1, -300_000), BIRS: (1, 0, -1_000), DOUBS: (1, 1, 0)})
    reason = message("standing-reason-tie", limit=get_translator("en").nats(-250_000))
    hub.assert_get("/tasks/1/rounds/1", "round-open", contains=reason)


def test_a_model_is_trained_by_the_networks_of_all_its_rounds(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    for scores in (POISONED, HONEST, POISONED):
        scenario.play_round(scores)
    with scenario.database.read() as unit:
        models = list_newest_models(unit, TASK, None, 3).items
    assert [DOUBS in {each.node for each in model.trained_by} for model in models] == [True, True, False]


def test_a_task_that_stops_early(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(early_stopping_rounds=1, min_improvement_micronats=1_000_000)
    scenario.play_round()
    hub.assert_get("/tasks/1", "quality", "task-stopped_early")
    hub.assert_get("/tasks", "tasks-over", contains=message("stage-stopped_early"))
    hub.assert_get("/", "idle", "no-waits")


def test_a_task_with_a_forged_round(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.play_round()
    with scenario.database.write() as unit:
        state = require_round(unit, TASK, 1)
        inputs = hash_aggregate_inputs(state.parent_digest, state.accepted)
        unit.add(AggregateRecord(build_state_key(state), inputs, SPEC.digest))
    hub.assert_get("/", "idle", "problems", contains=message("overview-forged", round=1, task=SPEC.name))
    hub.assert_get("/tasks/1", "forged", "task-forged")
    hub.assert_get("/tasks/1/rounds/1", "forged", "round-proposals", contains=message("void"))
    for path in ("/", "/tasks", "/tasks/1", "/tasks/1/rounds/1", "/models"):
        assert f"/models/{state.aggregate_digest}" not in hub.browser().get(path).raise_for_status().text


def test_two_tasks_with_the_same_model_each_have_a_card(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.play_round()
    with scenario.database.write() as unit:
        states = require_task(unit, TASK), require_round(unit, TASK, 1)
        unit[ProjectionRepository].save(replace(states[0], task=2), replace(states[1], task=2))
    browser = hub.browser()
    for task in (1, 2):
        (link,) = re.findall(r'href="(/models/0x[^"]+)"', browser.get(f"/models?task={task}").text)
        assert f'href="/tasks/{task}"' in browser.get(link).text


def test_a_round_says_why_points_were_lost(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.play_round()
    scenario.play_round(POISONED)
    pages = [hub.browser().get(f"/tasks/1/rounds/{number}").text for number in (1, 2)]
    assert [message("points-lost") in page for page in pages] == [False, True]


def test_rounds_and_their_models(scenario: Scenario, hub: Hub) -> None:
    def assert_round(number: int, *wanted: str, contains: str = "") -> None:
        hub.assert_get(f"/tasks/1/rounds/{number}", *wanted, contains=contains)

    scenario.set_up_task(rounds=20)
    scenario.start_round(Phase.COMMITTING)
    scenario.commit((AARE, BIRS, DOUBS), POISONED)
    assert_round(1, "round-open", contains="for Cassarate Care")
    scenario.play_until(Phase.FINAL, POISONED)
    assert_round(
        1,
        "round-final",
        "round-proposals",
        contains=message("standing-reason-refused", effect="−2.210", limit="−0.250"),
    )
    hub.assert_get("/models", "models")
    hub.assert_get(f"/models/{digest('aggregate 1')}", "model-not-validated")
    scenario.validate(1, accuracy=0.5)
    hub.assert_get("/models", "models", contains="Accuracy 0.500")
    hub.assert_get(f"/models/{digest('aggregate 1')}", "model-validated")
    for _ in range(2):
        scenario.play_round()
    harmful = dict.fromkeys(HONEST, (-900_000,) * 3)
    for number, scores in ((4, HONEST), (5, harmful)):
        scenario.play_round(scores, Phase.REJECTED)
        assert_round(number, "round-rejected")
    scenario.play_round(outcome=Phase.ABORTED)
    assert_round(6, "round-aborted")
    scenario.execute(VoidRound(task=TASK, round=3))
    assert_round(3, "round-voided", "round-proposals")


def test_a_fault_without_money(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.play_round(WITHOUT_BIRS)
    hub.assert_get(f"/tasks/1/rounds/1/faults/{BIRS}", "fault-no-fine", contains=message("no-earlier-faults"))
    hub.assert_get("/ledger", "ledger")
    hub.assert_get("/ledger/1", "transaction")
    hub.assert_get(
        "/ledger", "ledger-own", node=BIRS, contains=message("summary-ledger-own", points="−333.3")
    )
    assert message("collateral") not in hub.browser().get("/ledger").text


def test_a_fine(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task(pool=3000 * TOKEN)
    first, second = (f"/tasks/1/rounds/{number}/faults/{BIRS}" for number in (1, 2))
    scenario.play_round(WITHOUT_BIRS)
    hub.assert_get(first, "fault-unbooked")
    scenario.book()
    hub.assert_get(first, "fault-open", contains="50.00")
    hub.assert_get("/ledger", "ledger", "ledger-fines")
    for end, kind in (("waiver", "waive"), ("ruling", "upheld")):
        hub.assert_get(f"{first}/{end}", f"confirm-{kind}")
    hub.assert_get(f"{first}/explanation", "confirm-explained", node=BIRS)
    hub.assert_get("/tasks/1/rounds/1/void", "confirm-void")
    hub.assert_get("/", "decisions", "idle", node=BIRS)
    hub.assert_post(f"{first}/explanation", "fault-open", node=BIRS, reason="Power cut")
    hub.assert_get("/", "idle", "no-waits", node=BIRS)
    hub.assert_get("/", "decisions", "idle")
    hub.assert_post(f"{first}/ruling", "fault-open", reason="It has a generator")
    hub.assert_get("/", "idle", "no-waits")
    scenario.execute(Waive(task=TASK, round=1, node=BIRS))
    hub.assert_get(first, "fault-waived")
    scenario.play_round(WITHOUT_BIRS)
    scenario.book()
    scenario.mine(after_s=APPEAL_S)
    hub.assert_get(second, "fault-lost", contains=message("earlier-faults", n=1))


def test_a_governance_action(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    for kind in ("pause", "unpause", "cancel"):
        hub.assert_get(f"/tasks/1/{kind}", f"confirm-{kind}")
    actions = hub.services[GovernanceActionService]
    drafted = actions.change_task(Pause(task=TASK), None)
    page, file = f"/council/{drafted.action}", GovernanceActionFile.parse(drafted.file.to_json())
    hub.assert_get(page, "action-waiting", contains="2 more")
    hub.assert_get("/council", "council-waiting")
    hub.assert_get(f"{page}/signatures", "submit-signatures")
    hub.assert_get(f"{page}/discard", "confirm-discard")
    signed = file.signed(COUNCIL_KEYS[0]).signed(COUNCIL_KEYS[1])
    hub.assert_post(f"{page}/signatures", "action-sending", file=signed.to_json().decode())
    with scenario.database.write() as unit:
        intent = unit[OutboxRepository].by_key(INTENT_PREFIX + drafted.action)
        assert intent is not None
        unit[OutboxRepository].save(
            replace(intent, status=IntentStatus.REFUSED, error="TaskOver"), intent.status
        )
    hub.assert_get(page, "action-refused", contains="TaskOver")
    scenario.send(ExecuteAction(signed))
    hub.assert_get(page, "action-executed")
    other = actions.change_task(Cancel(task=TASK), None)
    scenario.mine(after_s=8 * DAY_S)
    hub.assert_get(f"/council/{other.action}", "action-expired")


def test_a_withdrawal(scenario: Scenario, hub: Hub) -> None:
    scenario.set_up_task()
    scenario.play_round()
    scenario.play_round(POISONED)
    hub.assert_get("/withdrawals/new", "report-withdrawal", node=DOUBS)
    hub.assert_post("/withdrawals/new", "withdrawal-none", node=DOUBS, task=1, first_round=2, records=1)
    hub.assert_post("/withdrawals/new", "withdrawal", node=AARE, task=1, first_round=2, records=1)
    hub.assert_get(f"/models/{digest('aggregate 1')}", "model-not-validated")
    hub.assert_get("/withdrawals/2/remedy", "remedy")
    hub.assert_post("/withdrawals/new", "report-withdrawal", node=AARE, task=1, first_round=9, records=1)
    hub.assert_post(
        "/withdrawals/2/remedy", "withdrawal", remedy="kept", reason="A court has ruled so" + '"' * 900
    )
    page = f"/models/{digest('aggregate 2')}"
    hub.assert_get(
        page,
        "model-not-validated",
        "model-withdrawn",
        contains=message("remedy-kept") + " " + message("remedy-reason", text="A court has ruled so"),
    )
    assert "A court" not in hub.browser(node=BIRS).get(page).text


def test_the_audit_log(scenario: Scenario, hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_anew() -> None:
        hub.services[self_check.AuditSelfCheck].restart()
        for _ in range(4):
            hub.services[self_check.AuditSelfCheck].run_once()

    monkeypatch.setattr(self_check, "SLICE_ROWS", 3)
    entry = AuditEntry(
        time_unix_s=1, principal="p", role="host", operation="o", outcome="done", correlation_id="c"
    )
    with scenario.database.write() as unit:
        last = [unit[AuditRepository].append(entry) for _ in range(7)][-1]
    hub.assert_get("/audit/check", "confirm-check")
    hub.services[self_check.AuditSelfCheck].run_once()
    hub.assert_get("/audit", "audit-checking", contains=message("summary-audit-checking", n=4, total=7))
    check_anew()
    hub.assert_get("/audit", "audit-intact", contains=message("anchored-rows", n=0, total=7))
    # Truncation of entries that were already verified must still be detected a day later.
    with scenario.database.write() as unit:
        unit.execute(delete(AuditLogRow).filter_by(number=7))
    scenario.time_unix_s += DAY_S
    for _ in range(3):
        hub.services[self_check.AuditSelfCheck].run_once()
    hub.assert_get("/audit", "audit-missing", contains=message("summary-audit-missing", n=7))
    with scenario.database.write() as unit:
        unit.add(AuditLogRow(**last.model_dump()))
    restored = entry.model_copy(update={"operation": RESTORE, "reason": Gap(8, 9).reason})
    row = AuditRow.after(last, **dict(restored)).model_copy(update={"number": 10})
    with scenario.database.write() as unit:
        unit.add(AuditLogRow(**row.model_dump() | {"hash": row.computed_hash()}))
    check_anew()
    hub.assert_get("/audit", "audit-gap", contains=message("summary-audit-gap", n=2))
    for change, summary, contains in (
        (
            update(AuditLogRow).filter_by(number=5).values(principal="other"),
            "audit-changed",
            message("summary-audit-changed", n=5),
        ),
        (delete(AuditLogRow).filter_by(number=2), "audit-missing", message("summary-audit-missing", n=2)),
    ):
        with scenario.database.write() as unit:
            unit.execute(change)
        check_anew()
        hub.assert_get("/audit", summary, contains=contains)
    assert message("overview-audit_failed") in hub.browser().get("/").text


def test_users_and_their_accounts(scenario: Scenario, hub: Hub) -> None:
    hub.assert_get("/settings/users", "users-none")
    hub.assert_get("/settings/users/new", "new-user")
    hub.assert_get("/account", "account-token")
    made = hub.assert_post("/settings/users/new", "secret-link", name="Ada", role="admin")
    ada = TestClient(hub.app, base_url="https://hub.test", headers={"accept": "text/html"})
    assert summary_ids(ada.get("/")) == ["sign-in"]
    link = re.findall(r'data-copy="(.*?)"', made.text)[0]
    assert summary_ids(ada.get(link)) == ["sign-in-link"]
    assert confirm_link(ada, link).headers["location"] == "/account"
    assert summary_ids(ada.get("/account")) == ["account-none"]
    with scenario.database.write() as unit:
        unit.add(PasskeyRecord(1, "Laptop", b"id", b"key", 0, scenario.time_unix_s))
    assert summary_ids(ada.get("/account")) == ["account-passkeys"]
    by_number = TestClient(
        create_test_app(scenario, public_url="https://192.0.2.1"), cookies=dict(ada.cookies)
    )
    assert summary_ids(by_number.get("/account")) == ["account-impossible"]
    for end, kind in (
        ("link", "link"),
        ("removal", "remove-user"),
        ("passkeys/1/removal", "remove-passkey"),
    ):
        hub.assert_get(f"/settings/users/1/{end}", f"confirm-{kind}")
    ben = hub.services[UserService].record_sso_sign_in(
        OidcIdentity("7", "Ben", frozenset()), RoleGrant("auditor")
    )
    at_bens = TestClient(hub.app, cookies={"collegium_session": hub.services[SessionService].open(ben)})
    assert summary_ids(at_bens.get("/account")) == ["account-provider"]
    hub.assert_get("/settings/users", "users", contains=message("summary-users", n=2, admins=1))
    hub.assert_post("/settings/users/1/removal", "users")
    response = ada.post("/networks/invite", data={"network": 'A "b"'}, headers={"origin": "https://hub.test"})
    assert (summary_ids(response), response.status_code) == (["resubmit"], 401)
    assert 'name="network" value="A &#34;b&#34;"' in response.text


def test_api_tokens(scenario: Scenario, hub: Hub) -> None:
    hub.assert_get("/settings/tokens/new", "new-token")
    hub.assert_post(
        "/settings/tokens/new", "secret-token", name="monitoring", role="auditor", ttl_s=90 * DAY_S
    )
    hub.assert_get("/settings/tokens", "tokens")
    scenario.time_unix_s += 70 * DAY_S
    hub.assert_get(
        "/settings/tokens", "tokens-expiring", contains=message("summary-tokens-expiring", names="monitoring")
    )
    for end, kind in (("rotation", "rotate"), ("removal", "revoke")):
        hub.assert_get(f"/settings/tokens/1/{end}", f"confirm-{kind}")
    hub.assert_post("/settings/tokens/1/rotation", "secret-token")


def test_what_goes_wrong(
    scenario: Scenario, hub: Hub, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    hub.assert_get("/tasks/7", "error-not-found")
    hub.assert_get("/audit", "error-forbidden", node=AARE)
    hub.assert_post("/tasks/new", "error-other", name="x" * MAX_FORM_BYTES)
    old = hub.browser()
    scenario.time_unix_s += FRESH_S
    for path in ("/settings/users/new", "/settings/tokens/new"):
        assert summary_ids(old.post(path, data={"name": "Eve", "role": "admin"})) == ["error-stale"]
    limited = signed_in_client(
        scenario, create_test_app(scenario, limits=Limits(requests="1/minute")), "auditor"
    )
    assert [summary_ids(limited.get("/tasks")) for _ in range(2)] == [["tasks-none"], ["error-rate-limited"]]
    monkeypatch.setattr(assets, "MODULES_FOLDER", tmp_path)
    hub.assert_get("/", "error-unavailable", contains="tabler.css")
