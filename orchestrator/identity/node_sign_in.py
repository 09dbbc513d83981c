"""Challenge-response sign-in, which gives a node's signing key a short-lived operator token."""

from dataclasses import dataclass
from functools import cached_property

from eth_utils.address import to_checksum_address

from collegium.common.web.audit_context import set_audit_caller
from collegium.common.web.errors import UnauthenticatedError
from contracts.api.identity import TokenSecretResponse
from contracts.digests import format_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.sign_in import SignIn
from orchestrator.chain.projection.lookups import require_node
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import WallClock
from orchestrator.common.errors import BadSignatureError
from orchestrator.database import Database
from orchestrator.identity.challenges import CHALLENGE_S, Challenge, Challenges
from orchestrator.identity.revocation import require_not_dismissed
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.principal import Principal

TOKEN_S = 3600


@dataclass(frozen=True)
class NodeSignInService:
    """Issues and redeems sign-in challenges. `public_url` is part of the text that nodes sign."""

    database: Database
    clock: WallClock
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
        return self._build_sign_in(self._challenges.issue(int(node, 16)))

    def redeem(self, nonce: str, signature: str) -> TokenSecretResponse:
        """Exchange a signed challenge for an operator token. Each challenge works once.

        Raises:
            UnauthenticatedError: The challenge is unknown, used or expired, or the signature is invalid.
            NotAllowedError: The node was dismissed.
            TooManyRequestsError: Too many wallet signatures are being checked.
            UnavailableError: The node's contract wallet cannot be queried.
        """
        if (challenge := self._challenges.read(nonce)) is None:
            raise UnauthenticatedError("this challenge is not known, or is too old")
        sign_in = self._build_sign_in(challenge)
        claim = SignatureClaim(sign_in.signer, format_digest(sign_in.digest), signature)
        refusal = "the signature is not by the node's signing key over this challenge"
        try:
            self.signatures.run_verified(lambda accepted: claim.require(accepted, refusal))
        except BadSignatureError as error:
            raise UnauthenticatedError(str(error)) from error
        with self.database.write() as unit:
            self._challenges.consume(
                unit, challenge, Principal(sign_in.node, "operator", sign_in.expires_unix_s)
            )
        set_audit_caller(sign_in.node, "operator")
        return self.tokens.issue_to_signer(sign_in.node, sign_in.signer, TOKEN_S)

    @cached_property
    def _challenges(self) -> Challenges:
        return Challenges(self.database, self.clock, "node")

    def _build_sign_in(self, challenge: Challenge) -> SignIn:
        node = to_checksum_address(f"{challenge.subject:040x}")
        with self.database.read() as unit:
            signer = require_node(unit, node).signer
            require_not_dismissed(unit, node)
        return SignIn(
            url=self.public_url,
            node=node,
            signer=signer,
            chain_id=self.deployment.chain_id,
            registry=self.deployment.registry,
            nonce=challenge.nonce,
            issued_unix_s=challenge.expires_unix_s - CHALLENGE_S,
            expires_unix_s=challenge.expires_unix_s,
        )
