"""Network pages: membership, health, invites, enrolments and dismissals."""

from typing import Annotated

from fastapi import Query
from fastapi.responses import Response
from sqlalchemy import func, select

from contracts.api.enrolment import EnrolmentResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Dismiss, SetPayWeight
from contracts.protocol.invite import Invite
from orchestrator.chain.projection.lookups import require_node
from orchestrator.dashboard.context import FormOutcome, PageContext, PageContextDep, PageRouter
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.routes import (
    EnrolmentInPath,
    InviteInPath,
    InviteRequest,
    RefusalRequest,
)
from orchestrator.governance.enrolment.service import EnrolmentService, select_open_invites
from orchestrator.governance.enrolment.tables import EnrolmentRecord, InviteRecord
from orchestrator.governance.members.status import NO_STATUS, load_egress, load_statuses
from orchestrator.governance.members.withdrawals import list_node_withdrawals
from orchestrator.options import AppOptions
from orchestrator.reports.overview import find_network_problems
from orchestrator.web.paths import NodeInPath

router = PageRouter()

_RESULTS = 10


@router.get("/networks", name="list_nodes")
def show_networks(ctx: PageContextDep, name: Annotated[str, Query(max_length=100)] = "") -> Response:
    """List networks with their health, pending enrolments and open invites."""
    with ctx.read_consortium() as consortium:
        statuses = consortium.load_statuses(ctx.session)
        pending = select(EnrolmentRecord).filter_by(status="pending").order_by(EnrolmentRecord.id)
        enrolments = consortium.unit.scalars(pending).all() if ctx.may("list_enrolments") else ()
        invites = select_open_invites(consortium.now_unix_s).order_by(InviteRecord.id)
        return ctx.render(
            "networks/list",
            consortium=consortium,
            displayed=[
                each for each in consortium.nodes.values() if name.strip().lower() in str(each.name).lower()
            ],
            statuses=statuses,
            problems={
                node: find_network_problems(node, each, consortium.now_unix_s)
                for node, each in statuses.items()
            },
            pending=list(map(EnrolmentResponse.model_validate, enrolments)),
            invites=consortium.unit.scalars(invites).all() if ctx.may("list_invites") else (),
        )


@router.form("/networks/invite", "invite_network")
def invite(ctx: PageContextDep) -> Response:
    """Create an invite file that lets one network enrol."""
    options = ctx.services[AppOptions]

    def make() -> Response:
        request = ctx.parse_form(InviteRequest, group=ctx.form.get("group") or _next_free_group(ctx))
        invite_file = Invite.without_secret(
            request.network, options.public_url, options.hub_ca, ctx.services[Deployment]
        )
        created = ctx.services[EnrolmentService].invite(
            ctx.session, request.network, request.group, request.ttl_s, is_only=True
        )
        return ctx.render(
            "networks/invite_created", invite=created, text=invite_file.to_json_with_secret(created.secret)
        )

    return ctx.handle_form("networks/invite", make, members=ctx.list_members())


@router.form("/invites/{invite}/withdrawal", "withdraw_invite")
def withdraw_invite(invite: InviteInPath, ctx: PageContextDep) -> Response:
    """Withdraw an unused invite."""
    service = ctx.services[EnrolmentService]
    name = service.get_invite(invite).network
    return ctx.confirm("withdraw-invite", "/networks", lambda: service.withdraw_invite(invite), name=name)


@router.get("/networks/{node}", name="get_node")
def show_network(node: NodeInPath, ctx: PageContextDep) -> Response:
    """Show a network.

    Its hospitals, data egress and consent withdrawals are hidden from other networks' operators.
    """
    can_see_details = ctx.session.node in (None, node)
    with ctx.read_consortium() as consortium:
        unit = consortium.unit
        require_node(unit, node)
        status = (
            load_statuses(unit, node).get(node, NO_STATUS)
            if can_see_details and ctx.may("list_sites")
            else None
        )
        return ctx.render(
            "networks/network",
            consortium=consortium,
            network=consortium.nodes[node],
            status=status,
            problems=[] if status is None else find_network_problems(node, status, consortium.now_unix_s),
            egress=load_egress(unit, node) if can_see_details and ctx.may("list_egress") else None,
            withdrawals=list_node_withdrawals(unit, node)
            if can_see_details and ctx.may("list_withdrawals")
            else (),
            results=consortium.chain.newest_results(node, _RESULTS),
        )


@router.form("/networks/{node}/dismiss", "end_enrolment")
def dismiss(node: NodeInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that removes a network from the consortium; end its enrolment, if any."""
    with ctx.read_consortium() as consortium:
        require_node(consortium.unit, node)
        enrolment = consortium.unit.scalar(select(EnrolmentRecord.id).filter_by(node=node, status="approved"))
        name = consortium.name(node)

    def draft() -> FormOutcome:
        if enrolment is None:
            return ctx.services[GovernanceActionService].draft_action(Dismiss(node=node))
        return ctx.services[EnrolmentService].end(enrolment)

    return ctx.confirm("dismiss", f"/networks/{node}", draft, name=name)


@router.form("/networks/{node}/pay-weight", "draft_action")
def set_pay_weight(node: NodeInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that sets the pay weight of a network's group."""
    with ctx.read_consortium() as consortium:
        group = require_node(consortium.unit, node).group
        name, weight_percent = consortium.name(node), consortium.get_pay_weight(group)

    def draft() -> FormOutcome:
        return ctx.services[GovernanceActionService].draft_action(ctx.parse_form(SetPayWeight, group=group))

    return ctx.confirm("pay_weight", f"/networks/{node}", draft, name=name, n=weight_percent)


@router.get("/enrolments/{enrolment}", name="get_enrolment")
def show_enrolment(enrolment: EnrolmentInPath, ctx: PageContextDep) -> Response:
    """Show a network's request to join the consortium.

    The check number, a fingerprint of the network's keys, is never displayed: the admin must get it by phone.
    """
    return ctx.render("networks/enrolment", enrolment=ctx.services[EnrolmentService].get(enrolment))


@router.post("/enrolments/{enrolment}", name="approve_enrolment")
def approve(enrolment: EnrolmentInPath, ctx: PageContextDep) -> Response:
    """Show an enrolment; on POST, approve it and draft the governance action that admits the network.

    The admin must enter the check number, a fingerprint of the network's keys that its operator reads out.
    """
    service = ctx.services[EnrolmentService]
    # Pad each group to five characters, so that a short one does not shift the others.
    check_number = "".join(group.strip().ljust(5, "?")[:5] for group in ctx.form.getlist("group"))
    return ctx.handle_form(
        "networks/enrolment",
        lambda: service.approve(enrolment, check_number),
        enrolment=service.get(enrolment),
    )


@router.form("/enrolments/{enrolment}/refusal", "refuse_enrolment")
def refuse(enrolment: EnrolmentInPath, ctx: PageContextDep) -> Response:
    """Refuse a network's request to join the consortium, with a reason."""
    service = ctx.services[EnrolmentService]
    return ctx.confirm(
        "refuse",
        f"/enrolments/{enrolment}",
        lambda: service.refuse(enrolment, ctx.parse_form(RefusalRequest).reason),
        name=service.get(enrolment).statement.network,
    )


def _next_free_group(ctx: PageContext) -> int:
    with ctx.read_consortium() as consortium:
        groups = [
            consortium.unit.scalar(select(func.max(table.group))) or 0
            for table in (InviteRecord, EnrolmentRecord)
        ]
        return max(*groups, *(each.group for each in consortium.nodes.values())) + 1
