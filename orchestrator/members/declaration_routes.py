"""What a network declares of itself: its sites, and its policy in every version."""

from typing import Annotated, Any

from fastapi import APIRouter, Response
from pydantic import Field

from contracts.api.base import ListPage, Name
from contracts.api.nodes import PolicyAnswer
from orchestrator.members.declarations import DeclarationService, version_of_sites
from orchestrator.members.tables import Site, SiteState
from orchestrator.web.access import Caller, TokenFirst
from orchestrator.web.bodies import Body
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import NodeInPath
from orchestrator.web.preconditions import ExpectedVersions, entity_tag
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/nodes/{node}", tags=["sites and policies"], route_class=TokenFirst)

_MOST_SITES = 1000


class SiteBody(Body):
    """A hospital of a network."""

    name: Name
    state: SiteState


class SiteList(Body):
    """All sites of a network."""

    items: Annotated[tuple[SiteBody, ...], Field(max_length=_MOST_SITES)]


class PolicyRequest(Body):
    """A policy: any JSON object that the network's hospitals obey; the hub reads nothing into it."""

    document: dict[str, Any]


@router.get("/sites")
def list_sites(node: NodeInPath, response: Response, services: ServicesOfApp, caller: Caller) -> SiteList:
    """A network's sites, by name; an operator sees those of its own network."""
    return _site_list(services[DeclarationService].sites(caller, node), response)


@router.put("/sites")
def declare_sites(
    node: NodeInPath,
    request: SiteList,
    response: Response,
    services: ServicesOfApp,
    caller: Caller,
    expected: ExpectedVersions,
) -> SiteList:
    """Replace the sites of the operator's own network."""
    sites = [Site(node, site.name, site.state) for site in request.items]
    return _site_list(services[DeclarationService].declare_sites(caller, node, sites, expected), response)


@router.get("/policy")
def get_policy(node: NodeInPath, response: Response, services: ServicesOfApp, caller: Caller) -> PolicyAnswer:
    """A network's policy as it is now."""
    policy = services[DeclarationService].policy(caller, node)
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyAnswer.model_validate(policy)


@router.put("/policy")
def declare_policy(
    node: NodeInPath,
    request: PolicyRequest,
    response: Response,
    services: ServicesOfApp,
    caller: Caller,
    expected: ExpectedVersions,
) -> PolicyAnswer:
    """Declare a new version of the policy of the operator's own network; earlier ones stay readable."""
    policy = services[DeclarationService].declare_policy(caller, node, request.document, expected)
    response.headers["ETag"] = entity_tag(policy.digest)
    return PolicyAnswer.model_validate(policy)


@router.get("/policy/versions")
def list_policies(
    node: NodeInPath, services: ServicesOfApp, caller: Caller, paging: PagingOfRequest
) -> ListPage[PolicyAnswer]:
    """Every version of a network's policy, oldest first."""
    listing = Listing(f"policies of {node}", (int,))
    page = services[DeclarationService].policies(caller, node, paging.after(listing), paging.limit)
    return listing.answer(page.shown_as(PolicyAnswer.model_validate))


def _site_list(sites: tuple[Site, ...], response: Response) -> SiteList:
    response.headers["ETag"] = entity_tag(version_of_sites(sites))
    return SiteList(items=tuple(SiteBody(name=site.name, state=site.state) for site in sites))
