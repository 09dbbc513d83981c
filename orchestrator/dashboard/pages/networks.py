"""Networks: who takes part and how they are; inviting, admitting and dismissing one."""

from typing import Annotated

from fastapi import APIRouter, Query
from fastapi.responses import Response
from sqlalchemy import func, select

from contracts.api.enrolment import EnrolmentResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Dismiss
from contracts.protocol.invite import Invite
from orchestrator.chain.projection.lookups import require_node
from orchestrator.dashboard.context import PageContext, PageContextDep, form_route
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.pages.council import get_action_path
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.routes import EnrolmentInPath, InviteRequest, RefusalRequest
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.governance.enrolment.tables import EnrolmentRecord, InviteRecord
from orchestrator.governance.members.status import NO_STATUS, load_egress, load_statuses
from orchestrator.governance.members.withdrawals import list_node_withdrawals
from orchestrator.options import AppOptions
from orchestrator.reports.overview.alerts import find_network_problems
from orchestrator.web.paths import NodeInPath

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

_RESULTS = 10


@router.get("/networks", name="list_nodes")
def show_networks(visit: PageContextDep, name: Annotated[str, Query(max_length=100)] = "") -> Response:
    """Can all take part?"""
    with visit.reading() as whole:
        heard = load_statuses(whole.unit, visit.session.node) if visit.may("list_sites") else {}
        pending = select(EnrolmentRecord).filter_by(status="pending").order_by(EnrolmentRecord.id)
        asking = whole.unit.scalars(pending).all() if visit.may("list_enrolments") else ()
        return visit.page(
            "networks/list",
            whole=whole,
            shown=[each for each in whole.nodes.values() if name.strip().lower() in str(each.name).lower()],
            statuses=heard,
            problems={
                node: find_network_problems(node, each, whole.now_unix_s) for node, each in heard.items()
            },
            asking=list(map(EnrolmentResponse.model_validate, asking)),
        )


@form_route(router, "/networks/invite", "invite_network")
def invite(visit: PageContextDep) -> Response:
    """Make the file that lets one network ask."""
    options = visit.services[AppOptions]

    def make() -> Response:
        request = visit.fields(InviteRequest, group=visit.number("group") or _free_group(visit))
        letter = Invite.without_secret(
            request.network, options.public_url, options.hub_ca, visit.services[Deployment]
        )
        made = visit.services[EnrolmentService].invite(
            visit.session, request.network, request.group, request.ttl_s
        )
        return visit.page("networks/invitation", invite=made, text=letter.to_json_with_secret(made.secret))

    with visit.reading() as whole:
        members = [each for each in whole.nodes.values() if each.admitted]
    return visit.take("networks/invite", make, members=members)


@router.get("/networks/{node}", name="get_node")
def show_network(node: NodeInPath, visit: PageContextDep) -> Response:
    """One network. Its hospitals are for the consortium's users, and for its own operators."""
    is_open = visit.session.node in (None, node)
    with visit.reading() as whole:
        unit = whole.unit
        require_node(unit, node)
        status = (
            load_statuses(unit, node).get(node, NO_STATUS) if is_open and visit.may("list_sites") else None
        )
        return visit.page(
            "networks/network",
            whole=whole,
            network=whole.nodes[node],
            status=status,
            problems=[] if status is None else find_network_problems(node, status, whole.now_unix_s),
            egress=load_egress(unit, node) if is_open and visit.may("list_egress") else None,
            withdrawals=list_node_withdrawals(unit, node)
            if is_open and visit.may("list_withdrawals")
            else (),
            results=whole.chain.newest_results(node, _RESULTS),
        )


@form_route(router, "/networks/{node}/dismiss", "end_enrolment")
def dismiss(node: NodeInPath, visit: PageContextDep) -> Response:
    """Draft the order; with it ends the enrolment, if the network came by one."""
    with visit.reading() as whole:
        require_node(whole.unit, node)
        enrolment = whole.unit.scalar(select(EnrolmentRecord.id).filter_by(node=node, status="approved"))
        name = whole.name(node)

    def draft() -> str:
        if enrolment is None:
            return get_action_path(
                visit.services[GovernanceActionService].draft_action(Dismiss(node=node)).action
            )
        return get_action_path(visit.services[EnrolmentService].end(enrolment).action)

    return visit.ask("dismiss", f"/networks/{node}", draft, name=name)


@router.get("/enrolments/{enrolment}", name="get_enrolment")
def show_enrolment(enrolment: EnrolmentInPath, visit: PageContextDep) -> Response:
    """Is it really them? The check number stands nowhere on this page: it has to be heard."""
    return visit.page("networks/enrolment", enrolment=visit.services[EnrolmentService].get(enrolment))


@router.post("/enrolments/{enrolment}", name="approve_enrolment")
def approve(enrolment: EnrolmentInPath, visit: PageContextDep) -> Response:
    """Compare the six groups, and draft the admission."""
    service = visit.services[EnrolmentService]
    # Each as long as it should be, so that one which is too short does not shift the others.
    heard = "".join(group.strip().ljust(5, "?")[:5] for group in visit.form.getlist("group"))
    return visit.take(
        "networks/enrolment",
        lambda: get_action_path(service.approve(enrolment, heard).action),
        enrolment=service.get(enrolment),
    )


@form_route(router, "/enrolments/{enrolment}/refusal", "refuse_enrolment")
def refuse(enrolment: EnrolmentInPath, visit: PageContextDep) -> Response:
    """Say no, and why."""
    service, back = visit.services[EnrolmentService], f"/enrolments/{enrolment}"

    def do() -> str:
        service.refuse(enrolment, visit.fields(RefusalRequest).reason)
        return back

    return visit.ask("refuse", back, do, name=service.get(enrolment).statement.network)


def _free_group(visit: PageContext) -> int:
    with visit.reading() as whole:
        groups = [
            whole.unit.scalar(select(func.max(table.group))) or 0 for table in (InviteRecord, EnrolmentRecord)
        ]
        return max(*groups, *(each.group for each in whole.nodes.values())) + 1
