"""Challenge-response sign-in of a node at the hub (EIP-4361)."""

import time

import httpx

from collegium.client.session import Session, parse_response
from collegium.system.clock_skew import MAX_CLOCK_SKEW_S, describe_clock_skew
from contracts.api.identity import ChallengeResponse, TokenSecretResponse
from contracts.errors import InvalidMessageError
from contracts.protocol.deployment import Deployment
from contracts.protocol.sign_in import SignIn, parse_domain
from tier_global.errors import NodeRefusalError
from tier_global.keys import SigningKey

_TIMEOUT_S = 20.0


def sign_in(
    url: str,
    node: str,
    deployment: Deployment,
    key: SigningKey,
    transport: httpx.BaseTransport | None = None,
) -> str:
    """Sign the hub's challenge and return an operator token that is valid for one hour.

    Args:
        url: The hub's URL.
        node: The node's address.
        deployment: Provides the chain ID and the registry that the signature is bound to.
        key: The node's signing key.
        transport: A custom HTTP transport, for example one that trusts a private CA.

    Raises:
        NodeRefusalError: The challenge is malformed or names another domain or time, so the hub could replay
            the signature elsewhere.
        HubError: The hub is unreachable or rejects the sign-in.
    """
    with Session(url, None, timeout_s=_TIMEOUT_S, max_attempts=1, transport=transport) as hub:
        challenge = parse_response(ChallengeResponse, hub.post("/v1/sign-in/challenges", {"node": node}))
        if parse_domain(challenge.url) != parse_domain(url):
            raise NodeRefusalError(
                "wrong_domain",
                f"the hub at {parse_domain(url)} identifies itself as {parse_domain(challenge.url)}",
            )
        if abs(ahead_s := time.time() - challenge.issued_unix_s) > MAX_CLOCK_SKEW_S:
            raise NodeRefusalError(
                "wrong_time", describe_clock_skew(f"the hub at {parse_domain(url)}", ahead_s)
            )
        try:
            message = SignIn(
                url=url,
                node=node,
                signer=key.address,
                chain_id=deployment.chain_id,
                registry=deployment.registry,
                nonce=challenge.nonce,
                issued_unix_s=challenge.issued_unix_s,
                expires_unix_s=challenge.expires_unix_s,
            )
        except InvalidMessageError as error:
            raise NodeRefusalError("bad_challenge", str(error)) from error
        body = {"nonce": challenge.nonce, "signature": message.sign(key.reveal())}
        return parse_response(TokenSecretResponse, hub.post("/v1/sign-in/tokens", body)).secret
