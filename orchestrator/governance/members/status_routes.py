"""What a network declares of itself: its sites, what left them, and its policy in every version."""

from typing import Annotated, Any

from fastapi import APIRouter, Path, Response

from contracts.api.base import ListPage, Name
from contracts.api.nodes import NetworkStatusResponse, PolicyResponse, SiteEgressResponse
from contracts.api.status import EgressSummary, NetworkStatus
from orchestrator.chain.projection.lookups import require_node
from orchestrator.common.pages import Page
from orchestrator.governance.members.policies import PolicyService
from orchestrator.governance.members.status import NO_STATUS, StatusService, load_egress, load_statuses
from orchestrator.web.access import permissions
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import NodeInPath
from orchestrator.web.preconditions import ExpectedVersions, entity_tag
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/nodes/{node}", tags=["sites and policies"], route_class=AuthenticatedRoute)


class PolicyRequest(Body):
    """A policy: any JSON object that the network's hospitals obey; the hub reads nothing into it."""

    document: dict[str, Any]


@router.get("/sites")
def list_sites(node: NodeInPath, services: ServicesOfApp, caller: Caller) -> NetworkStatusResponse:
    """A network's sites, by name, and what ails them; an operator sees those of its own network."""
    permissions.require_node(caller, node)
    with services.database.read() as unit:
        require_node(unit, node)
        return load_statuses(unit, node).get(node, NO_STATUS)


@router.put("/sites")
def report_sites(
    node: NodeInPath, request: NetworkStatus, services: ServicesOfApp, caller: Caller
) -> NetworkStatusResponse:
    """Replace the status of the operator's own network; a running node does it by itself."""
    return services[StatusService].report(caller, node, request)


@router.get("/egress")
def list_egress(
    node: NodeInPath, services: ServicesOfApp, caller: Caller, paging: PagingOfRequest
) -> ListPage[SiteEgressResponse]:
    """What left those sites of a network that say it, by name; an operator sees its own network's."""
    permissions.require_node(caller, node)
    listing = Listing(f"egress of {node}", (str,))
    with services.database.read() as unit:
        require_node(unit, node)
        found = load_egress(unit, node)
    return listing.response(
        Page.within(found, paging.after(listing), paging.limit, lambda each: (each.site,))
    )


@router.put("/sites/{site}/egress")
def report_egress(
    node: NodeInPath,
    site: Annotated[Name, Path(description="a site that the network has declared")],
    request: EgressSummary,
    services: ServicesOfApp,
    caller: Caller,
) -> SiteEgressResponse:
    """Replace the summary of what left a site of the operator's own network."""
    return services[StatusService].report_egress(caller, node, site, request)


@router.get("/policy")
def get_policy(
    node: NodeInPath, response: Response, services: ServicesOfApp, caller: Caller
) -> PolicyResponse:
    """A network's policy as it is now."""
    policy = services[PolicyService].policy(caller, node)
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyResponse.model_validate(policy)


@router.put("/policy")
def publish_policy(
    node: NodeInPath,
    request: PolicyRequest,
    response: Response,
    services: ServicesOfApp,
    caller: Caller,
    expected: ExpectedVersions,
) -> PolicyResponse:
    """Declare a new version of the policy of the operator's own network; earlier ones stay readable."""
    policy = services[PolicyService].publish_policy(caller, node, request.document, expected)
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyResponse.model_validate(policy)


@router.get("/policy/versions")
def list_policies(
    node: NodeInPath, services: ServicesOfApp, caller: Caller, paging: PagingOfRequest
) -> ListPage[PolicyResponse]:
    """Every version of a network's policy, oldest first."""
    listing = Listing(f"policies of {node}", (int,))
    page = services[PolicyService].policies(caller, node, paging.after(listing), paging.limit)
    return listing.response(page.shown_as(PolicyResponse.model_validate))
