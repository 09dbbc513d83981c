"""Challenge-response sign-in, which gives a node's signing key a short-lived operator token."""

from dataclasses import dataclass
from functools import cached_property

from collegium.web.audit_context import set_audit_caller
from collegium.web.errors import UnauthenticatedError
from contracts.api.identity import TokenSecretResponse
from contracts.digests import format_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.sign_in import SignIn
from orchestrator.chain.projection.lookups import require_node
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import Clock
from orchestrator.common.errors import BadSignatureError
from orchestrator.database import Database
from orchestrator.identity.challenges import Challenge, load_challenge_key, new_nonce, read_nonce
from orchestrator.identity.revocation import require_not_dismissed
from orchestrator.identity.sessions import find_session, store_session
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.principal import Principal

CHALLENGE_S = 300
TOKEN_S = 3600
_INVALID_CHALLENGE = "this challenge is not known, was used already, or is too old"


@dataclass(frozen=True)
class NodeSignInService:
    """Issues and redeems sign-in challenges. `public_url` is part of the text that nodes sign."""

    database: Database
    clock: Clock
    tokens: TokenService
    deployment: Deployment
    public_url: str
    signatures: SignatureService

    def challenge(self, node: str) -> SignIn:
        """Create a sign-in challenge that a node must sign within five minutes to get an API token.

        Raises:
            NotFoundError: The node was never admitted.
            NotAllowedError: It was dismissed.
        """
        challenge = Challenge(node, self.clock.now_unix_s() + CHALLENGE_S)
        return self._build_sign_in(new_nonce(self._key, challenge), challenge)

    def redeem(self, nonce: str, signature: str) -> TokenSecretResponse:
        """Exchange a signed challenge for an operator token. Each challenge works once.

        Raises:
            UnauthenticatedError: The challenge is unknown, used or expired, or the signature is invalid.
            NotAllowedError: The node was dismissed.
            TooManyRequestsError: Too many wallet signatures are being checked.
            UnavailableError: The node's contract wallet cannot be queried.
        """
        parsed = read_nonce(self._key, nonce)
        if parsed is None or self.clock.now_unix_s() >= parsed.expires_unix_s:
            raise UnauthenticatedError(_INVALID_CHALLENGE)
        sign_in = self._build_sign_in(nonce, parsed)
        claim = SignatureClaim(sign_in.signer, format_digest(sign_in.digest), signature)
        refusal = "the signature is not by the node's signing key over this challenge"
        try:
            self.signatures.run_verified(lambda accepted: claim.require(accepted, refusal))
        except BadSignatureError as error:
            raise UnauthenticatedError(str(error)) from error
        self._consume(nonce, parsed)
        set_audit_caller(parsed.node, "operator")
        return self.tokens.issue_to_signer(parsed.node, sign_in.signer, TOKEN_S)

    @cached_property
    def _key(self) -> str:
        return load_challenge_key(self.database)

    def _consume(self, nonce: str, parsed: Challenge) -> None:
        """Mark a challenge as used until it expires, or raise if it already is."""
        holder = Principal(parsed.node, "operator", parsed.expires_unix_s, parsed.node)
        with self.database.write() as unit:
            if find_session(unit, "challenge", nonce) is not None:
                raise UnauthenticatedError(_INVALID_CHALLENGE)
            store_session(unit, "challenge", nonce, holder, self.clock.now_unix_s())

    def _build_sign_in(self, nonce: str, challenge: Challenge) -> SignIn:
        with self.database.read() as unit:
            signer = require_node(unit, challenge.node).signer
            require_not_dismissed(unit, challenge.node)
        return SignIn(
            url=self.public_url,
            node=challenge.node,
            signer=signer,
            chain_id=self.deployment.chain_id,
            registry=self.deployment.registry,
            nonce=nonce,
            issued_unix_s=challenge.expires_unix_s - CHALLENGE_S,
            expires_unix_s=challenge.expires_unix_s,
        )
