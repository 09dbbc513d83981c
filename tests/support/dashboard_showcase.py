"""A synthetic consortium with content on every dashboard page, and the list of those pages."""

from dataclasses import dataclass

from fastapi import FastAPI

from collegium import __version__
from collegium.common.web.audit_context import AuditAction, AuditContext, audit_as
from contracts.api.identity import Role
from contracts.api.lifecycle import NetworkTask
from contracts.api.status import EgressSummary, JobProgress, NetworkStatus
from contracts.digests import ZERO_DIGEST
from contracts.protocol.governance_actions import CreateTask, Pause
from contracts.protocol.messages import Enrolment
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import DAY_S
from contracts.task import TaskSpec
from contracts.versions import NODE_MESSAGES, SITE_MESSAGES
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.chain.projection.names import NameRepository
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.drafts.rules import describe_template
from orchestrator.governance.enrolment.service import EnrolmentService, invite_digest
from orchestrator.governance.members.status import StatusService
from orchestrator.governance.members.withdrawals import WithdrawalService
from orchestrator.identity.tokens import TokenService
from orchestrator.identity.users import UserCreateRequest, UserService
from orchestrator.rounds.comments import CommentRequest, CommentService
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.principal import Principal
from orchestrator.web.services import Services
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    DOUBS,
    HONEST,
    NAMES,
    POISONED,
    SPEC,
    TERMS,
    WITHOUT_BIRS,
    Scenario,
)
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_rig import COUNCIL_KEYS, DEPLOYMENT, TOKEN, Network
from tests.support.task_specs import changed

NEWCOMER = Network("newcomer")
MODEL = digest("aggregate 3")
ADMIN = Principal("office (passkey)", "admin", 1 << 40)


@dataclass(frozen=True)
class ShowcasePage:
    """A page and the role that views it. The operator role belongs to the Birs network."""

    name: str
    path: str
    role: Role = "admin"


PAGES = (
    ShowcasePage("overview", "/"),
    ShowcasePage("networks", "/networks"),
    ShowcasePage("network", f"/networks/{DOUBS}"),
    ShowcasePage("invite", "/networks/invite"),
    ShowcasePage("enrolment", "/enrolments/1"),
    ShowcasePage("tasks", "/tasks"),
    ShowcasePage("task", "/tasks/1"),
    ShowcasePage("task-waiting", "/tasks/2"),
    ShowcasePage("task-upload", "/tasks/upload"),
    ShowcasePage("task-new", "/tasks/new"),
    ShowcasePage("pause", "/tasks/1/pause"),
    ShowcasePage("round", "/tasks/1/rounds/2"),
    ShowcasePage("fault", f"/tasks/1/rounds/3/faults/{BIRS}"),
    ShowcasePage("processing-record", "/tasks/1/processing-record"),
    ShowcasePage("models", "/models"),
    ShowcasePage("model", f"/models/{MODEL}"),
    ShowcasePage("withdrawal", "/withdrawals/1"),
    ShowcasePage("remedy", "/withdrawals/1/remedy"),
    ShowcasePage("council", "/council"),
    ShowcasePage("governance-action", "/council/{action}"),
    ShowcasePage("submit-signatures", "/council/{action}/signatures"),
    ShowcasePage("ledger", "/ledger"),
    ShowcasePage("transaction", "/ledger/1"),
    ShowcasePage("audit", "/audit", "auditor"),
    ShowcasePage("users", "/settings/users"),
    ShowcasePage("user-new", "/settings/users/new"),
    ShowcasePage("tokens", "/settings/tokens"),
    ShowcasePage("token-new", "/settings/tokens/new"),
    ShowcasePage("account", "/account"),
    ShowcasePage("operator", "/", "operator"),
    ShowcasePage("operator-network", f"/networks/{BIRS}", "operator"),
    ShowcasePage("operator-approval", "/tasks/2/approval", "operator"),
    ShowcasePage("operator-withdrawal", "/withdrawals/new", "operator"),
    ShowcasePage("sign-in", "/login"),
)


def operator_principal(node: str) -> Principal:
    """Return the principal of a network's operator."""
    return Principal(f"{NAMES.get(node, node).split()[0].lower()}-operations", "operator", 1 << 40, node)


def audit_context(
    who: Principal, operation: str, task: int | None = None, node: str | None = None
) -> AuditContext:
    """Return the audit context that attributes an operation to a principal."""
    return AuditContext(lambda: AuditAction(operation, "none", task, None, node), who.name, who.role)


def report_status(
    services: Services,
    node: str,
    problem: str | None = None,
    days_left: int = 200,
    jobs: tuple[JobProgress, ...] = (),
    tasks: tuple[NetworkTask, ...] = (),
    *,
    is_named: bool = True,
) -> None:
    """Report the status of a network's two hospitals; `problem` and `is_named` apply to the second."""
    name = NAMES.get(node, "Some").split()[0]
    sites = [
        {"name": f"{name} General", "shares_summary": True, "version": SITE_MESSAGES.label(__version__)},
        {"name": f"{name} West", "problem": problem},
    ]
    expires_unix_s = services.clock.now_unix_s() + days_left * DAY_S
    status = NetworkStatus.model_validate(
        {
            "sites": sites,
            "certificate_expires_unix_s": expires_unix_s,
            "version": NODE_MESSAGES.label(__version__),
        }
        | {"jobs": jobs, "tasks": tasks}
    )
    status = status if is_named else status.restrict_to([f"{name} General"])
    with audit_as(audit_context(operator_principal(node), "report_sites", node=node)):
        services[StatusService].report(operator_principal(node), node, status)


def build_task_report(
    scenario: Scenario, node: str, decision: str, hospitals: dict[str, str], **changes: object
) -> NetworkTask:
    """Return a network's report about the task. Each hospital's value is its decision and any obstacle."""
    parts = {
        f"{NAMES[node].split()[0]} {name}": dict(zip(("decision", "obstacle"), text.split(), strict=False))
        | {"since_unix_s": scenario.time_unix_s}
        for name, text in hospitals.items()
    }
    report = {"spec_digest": SPEC.digest, "task": TASK, "decision": decision, "hospitals": parts}
    return NetworkTask.model_validate(report | changes)


def request_enrolment(services: Services, name: str = "Emme Clinics", key: bytes = NEWCOMER.key) -> Enrolment:
    """Invite a network and submit its enrolment."""
    with audit_as(audit_context(ADMIN, "invite_network")):
        secret = services[EnrolmentService].invite(ADMIN, name, 9, DAY_S).secret
    node = derive_address(key)
    statement = Enrolment(
        node=node,
        signer=node,
        network=name,
        flower_key="",
        certificate=ZERO_DIGEST,
        invite=invite_digest(secret),
    )
    services[EnrolmentService].enrol(secret, statement, statement.sign(DEPLOYMENT.registry_domain, key))
    return statement


def add_task_template(scenario: Scenario, spec: TaskSpec = SPEC) -> None:
    """Register a spec as a task template."""
    with scenario.database.write() as unit:
        unit[SpecRepository].upsert(spec.digest, spec).task_template = describe_template(spec).model_dump(
            mode="json"
        )


def populate_showcase(scenario: Scenario, app: FastAPI) -> str:
    """Create all showcase data, and return the digest of the pending governance action."""
    services: Services = app.state.services
    scenario.set_up_task(pool=12_000 * TOKEN, rounds=6, appeal_s=3 * DAY_S, notice_s=3 * DAY_S)
    add_task_template(scenario)
    scenario.play_round(HONEST)
    # Index round 2 step by step, so that its timeline shows a different time for each network.
    scenario.request()
    scenario.play_until(Phase.FINAL, POISONED)
    scenario.play_round(WITHOUT_BIRS)
    scenario.validate(3, accuracy=0.58)
    scenario.book()
    with audit_as(audit_context(operator_principal(BIRS), "explain_fault", TASK, BIRS)):
        comment = CommentRequest(reason="Power cut at Birs General from 19:30 to 21:10.")
        services[CommentService].add(operator_principal(BIRS), "explained", (TASK, 3, BIRS), comment)
    _second_task(scenario, services)
    with audit_as(audit_context(operator_principal(AARE), "report_withdrawal", TASK, AARE)):
        services[WithdrawalService].report(operator_principal(AARE), AARE, TASK, 3, 2)
    request_enrolment(services)
    with audit_as(audit_context(ADMIN, "invite_network")):
        services[EnrolmentService].invite(ADMIN, "Saane Hospitals", 10, DAY_S)
    with audit_as(audit_context(ADMIN, "pause_task", 2)):
        action = services[GovernanceActionService].change_task(Pause(task=2), None)
    services[GovernanceActionService].submit(action.file.signed(COUNCIL_KEYS[0]), is_admin=False)
    for name, role, node in (
        ("office", "admin", None),
        ("privacy", "auditor", None),
        ("it", "operator", BIRS),
    ):
        with audit_as(audit_context(ADMIN, "create_user")):
            services[UserService].add(ADMIN, UserCreateRequest(name=name, role=role, node=node))
    services[TokenService].issue("auditor", "monitoring")
    scenario.start_round(Phase.COMMITTING)
    scenario.commit((AARE, DOUBS))
    scoring = JobProgress(task=TASK, round=4, phase="committing", state="running", percent=15)
    for node, problem, days_left, decision, second in (
        (AARE, None, 200, "ready", {"General": "ready", "West": "refused"}),
        (BIRS, None, 150, "offered", {"General": "approved no_records", "West": "offered"}),
        (CASSARATE, None, 9, "offered", {"General": "offered", "West": "offered"}),
        (DOUBS, "not_connected", 200, "ready", {"General": "ready", "West": "ready not_connected"}),
    ):
        first = {"General": "ready", "West": f"ready {problem or ''}"}
        tasks = (
            build_task_report(scenario, node, "ready", first),
            build_task_report(scenario, node, decision, second, task=2, spec_digest=_SECOND.digest),
        )
        report_status(services, node, problem, days_left, (scoring,) if node == BIRS else (), tasks)
    scenario.track_waits()
    services[StatusService].report_egress(operator_principal(BIRS), BIRS, "Birs General", _summary(scenario))
    services[AuditSelfCheck].run_once()
    return action.action


def _second_task(scenario: Scenario, services: Services) -> None:
    terms = TERMS.model_copy(update={"spec_digest": _SECOND.digest})
    scenario.artifacts.put(_SECOND.digest, [_SECOND.canonical_bytes()])
    with scenario.database.write() as unit:
        unit[NameRepository].set_name(_SECOND.digest, _SECOND.name)
        unit[SpecRepository].upsert(_SECOND.digest, _SECOND)
    scenario.execute(CreateTask(terms=terms))
    for node in (AARE, DOUBS):
        scenario.approve(node, task=2)
    with audit_as(audit_context(operator_principal(CASSARATE), "decline_task", 2, CASSARATE)):
        comment = CommentRequest(reason="Our radiology writes no structured reports.")
        services[CommentService].add(operator_principal(CASSARATE), "declined", (2, 0, CASSARATE), comment)


def _summary(scenario: Scenario) -> EgressSummary:
    last = {"last_unix_s": scenario.time_unix_s - 200}
    totals = [
        {"kind": "update", "count": 2, "size_bytes": 13_107_400, "with_noise": 2, **last},
        {"kind": "scores", "count": 3, "size_bytes": 2_900, "with_noise": 0, **last},
    ]
    spent = {"epsilon": 2.6, "delta": 1e-6, "unit": "patient"}
    task = {"spec_digest": SPEC.digest, "totals": totals, "privacy": spent}
    return EgressSummary.model_validate({"tasks": [task], "budget": {**spent, "max_epsilon": 20.0}})


_SECOND = changed(
    SPEC,
    name="radiology-findings",
    purpose="Marks X-ray reports with a finding that somebody has to follow up.",
    data={
        "kind": "choices",
        "prompt": "{text}\nIs a follow-up needed?",
        "labels": ["yes", "no"],
        "max_tokens": 128,
    },
    example={"text": "Small nodule in the right upper lobe, 6 mm.", "completion": "yes"},
)
