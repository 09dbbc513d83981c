"""REST endpoints for nodes and their signing keys."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter
from pydantic import Field

from collegium.common.web.keyset import Page
from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage, StrictInteger
from contracts.api.council import GovernanceActionResponse
from contracts.api.ledger import IntentResponse
from contracts.api.nodes import NodeResponse, SignatureCheckResponse
from contracts.digests import Digest
from contracts.names import DisplayName
from contracts.protocol.governance_actions import Admit
from contracts.protocol.messages import Address, Signature
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.chain.ports import RelayRotation
from orchestrator.chain.projection.lookups import require_node
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.rounds.messages.service import MessageService
from orchestrator.web.access import permissions
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.bodies import Body
from orchestrator.web.paths import NodeInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/nodes", tags=["nodes"], route_class=AuthenticatedRoute)


class NodeRequest(Body):
    """A node to admit. Networks with the same owner share a `group`."""

    node: Address
    signer: Address
    group: Annotated[StrictInteger, Field(ge=1, lt=1 << 64)]
    name: DisplayName


class SignatureCheckRequest(Body):
    """A signature and the digest that it is claimed to sign."""

    digest: Digest
    signature: Signature


@router.get("")
def list_nodes(services: ServicesDep, paging: PagingDep) -> ListPage[NodeResponse]:
    """List all nodes that were ever admitted, by address."""
    (after,) = paging.after(str) or ("",)
    with services.database.read() as unit:
        chain, names = unit[ProjectionRepository], unit[NameRepository].names()
        views = [
            NodeResponse.from_source(each, final=chain.is_final(each), name=names.get(each.node))
            for each in chain.nodes(str(after), paging.limit + 1)
        ]
    return paging.respond(Page.from_rows(views, paging.limit, lambda view: (view.node,)))


@router.post("", status_code=HTTPStatus.ACCEPTED)
def admit_node(request: NodeRequest, services: ServicesDep) -> GovernanceActionResponse:
    """Draft the governance action that admits a node. Idempotent."""
    return services[GovernanceActionService].admit(
        Admit(**request.model_dump(exclude={"name"})), request.name
    )


@router.get("/{node}")
def get_node(node: NodeInPath, services: ServicesDep) -> NodeResponse:
    """Get a node."""
    with services.database.read() as unit:
        state, name = require_node(unit, node), unit[NameRepository].names().get(node)
        return NodeResponse.from_source(state, final=unit[ProjectionRepository].is_final(state), name=name)


# The signature alone authorises these calls, but an operator may still act only for its own node.


@router.post("/{node}/rotations", status_code=HTTPStatus.ACCEPTED)
def rotate_signer(
    node: NodeInPath, call: RelayRotation, services: ServicesDep, caller: CurrentPrincipal
) -> IntentResponse:
    """Relay the rotation of a node's signing key to the chain."""
    permissions.require_node(caller, node)
    return build_intent_response(services[MessageService].relay_rotation(node, call))


@router.post("/{node}/signature-checks")
def check_signature(
    node: NodeInPath, request: SignatureCheckRequest, services: ServicesDep
) -> SignatureCheckResponse:
    """Check whether a signature is valid for a node's signer, which may be a contract wallet."""
    with services.database.read() as unit:
        claim = SignatureClaim(require_node(unit, node).signer, request.digest, request.signature)
    return SignatureCheckResponse(is_accepted=services[SignatureService].is_valid(claim))
