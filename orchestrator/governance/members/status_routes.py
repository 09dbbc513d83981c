"""REST endpoints for a network's site status, egress summaries and policy."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any

from fastapi import APIRouter, Path, Response
from sqlalchemy import select

from collegium.common.web.errors import NotFoundError
from collegium.common.web.pagination import PagingDep
from collegium.common.web.preconditions import ExpectedVersions, entity_tag
from contracts.api.base import ListPage, Name
from contracts.api.nodes import NetworkStatusResponse, PolicyResponse, SiteEgressResponse
from contracts.api.status import EgressSummary, NetworkStatus
from orchestrator.chain.projection.lookups import require_node
from orchestrator.database import UnitOfWork
from orchestrator.governance.members.policies import PolicyService, find_current_policy
from orchestrator.governance.members.status import NO_STATUS, StatusService, load_egress, load_statuses
from orchestrator.governance.members.tables import PolicyVersion
from orchestrator.web.access import permissions
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal, LargeBodyRoute
from orchestrator.web.bodies import Body
from orchestrator.web.paths import NodeInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/nodes/{node}", tags=["sites and policies"], route_class=AuthenticatedRoute)
report_router = APIRouter(prefix=router.prefix, tags=router.tags, route_class=LargeBodyRoute)


class PolicyRequest(Body):
    """A network's policy: any JSON object. The hub stores it without interpreting it."""

    document: dict[str, Any]


@contextmanager
def _read_network(services: ServicesDep, caller: CurrentPrincipal, node: str) -> Iterator[UnitOfWork]:
    """Open a read transaction, unless the node is unknown or the caller operates another network."""
    permissions.require_node(caller, node)
    with services.database.read() as unit:
        require_node(unit, node)
        yield unit


@router.get("/sites")
def list_sites(node: NodeInPath, services: ServicesDep, caller: CurrentPrincipal) -> NetworkStatusResponse:
    """List a network's sites and their problems. Operators can read only their own network."""
    with _read_network(services, caller, node) as unit:
        return load_statuses(unit, node).get(node, NO_STATUS)


@report_router.put("/sites")
def report_sites(
    node: NodeInPath, request: NetworkStatus, services: ServicesDep, caller: CurrentPrincipal
) -> NetworkStatusResponse:
    """Report the status of the sites and tasks in the operator's own network, replacing the previous report.

    A running node does this automatically.
    """
    return services[StatusService].report(caller, node, request)


@router.get("/egress")
def list_egress(
    node: NodeInPath, services: ServicesDep, caller: CurrentPrincipal, paging: PagingDep
) -> ListPage[SiteEgressResponse]:
    """List the summaries in which a network's hospitals report what data has left them.

    Operators can read only their own network.
    """
    with _read_network(services, caller, node) as unit:
        found = load_egress(unit, node)
    return paging.by_key(found, lambda each: each.site, str)


@router.put("/sites/{site}/egress")
def report_egress(
    node: NodeInPath,
    site: Annotated[Name, Path(description="a site that the network has reported")],
    request: EgressSummary,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> SiteEgressResponse:
    """Replace the summary of what data has left one hospital in the operator's own network."""
    return services[StatusService].report_egress(caller, node, site, request)


@router.get("/policy")
def get_policy(
    node: NodeInPath, response: Response, services: ServicesDep, caller: CurrentPrincipal
) -> PolicyResponse:
    """Get a network's current policy."""
    with _read_network(services, caller, node) as unit:
        if (policy := find_current_policy(unit, node)) is None:
            raise NotFoundError(f"{node} has not published a policy")
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyResponse.model_validate(policy)


@router.put("/policy")
def publish_policy(
    node: NodeInPath,
    request: PolicyRequest,
    response: Response,
    services: ServicesDep,
    caller: CurrentPrincipal,
    expected: ExpectedVersions,
) -> PolicyResponse:
    """Publish a new version of the operator's own network policy. Earlier versions stay readable."""
    policy = services[PolicyService].publish_policy(caller, node, request.document, expected)
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyResponse.model_validate(policy)


@router.get("/policy/versions")
def list_policies(
    node: NodeInPath, services: ServicesDep, caller: CurrentPrincipal, paging: PagingDep
) -> ListPage[PolicyResponse]:
    """List all versions of a network's policy, oldest first."""
    query, after = select(PolicyVersion).filter_by(node=node), paging.after(int)
    with _read_network(services, caller, node) as unit:
        page = unit.page(query, PolicyVersion.version, after, paging.limit)
    return paging.respond(page.map(PolicyResponse.model_validate))
