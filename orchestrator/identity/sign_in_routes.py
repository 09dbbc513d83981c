"""REST endpoints for node sign-in by challenge and response."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter
from pydantic import Field

from contracts.api.identity import ChallengeResponse, TokenSecretResponse
from contracts.protocol.messages import Address, Signature
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.web.authorization import OpenRoute
from orchestrator.web.bodies import Body
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/sign-in", tags=["sign-in"], route_class=OpenRoute)


class ChallengeRequest(Body):
    """The node to sign in as."""

    node: Address


class SignInRequest(Body):
    """A signed challenge."""

    nonce: Annotated[str, Field(pattern=r"^[A-Za-z0-9]{16,64}$")]
    signature: Signature


@router.post("/challenges", status_code=HTTPStatus.CREATED, responses={403: {}, 404: {}})
def create_challenge(request: ChallengeRequest, services: ServicesDep) -> ChallengeResponse:
    """Create a challenge, which the node's signing key must sign within five minutes."""
    return ChallengeResponse.model_validate(services[NodeSignInService].challenge(request.node))


@router.post("/tokens", status_code=HTTPStatus.CREATED, responses={403: {}})
def sign_in_node(request: SignInRequest, services: ServicesDep) -> TokenSecretResponse:
    """Exchange a signed challenge for an operator's token that lasts an hour. A challenge works once."""
    return services[NodeSignInService].redeem(request.nonce, request.signature)
