"""Validation of invites and enrolment statements.

An invite can be used for one statement. The statement is stored as signed and never replaced; to change it, a
network needs a new invite.
"""

from collegium.common.web.errors import (
    ConflictError,
    NotAllowedError,
    UnauthenticatedError,
    UnprocessableError,
)
from contracts.api.enrolment import EnrolmentResponse
from contracts.digests import ZERO_DIGEST, format_digest
from contracts.protocol.messages import Domain, Enrolment
from orchestrator.chain.rules import SignatureClaim
from orchestrator.governance.enrolment.tables import InviteRecord


def check_invite(invite: InviteRecord | None, now_unix_s: int) -> InviteRecord:
    """Return the invite if it can be used now.

    Raises:
        UnauthenticatedError: The invite is unknown.
        ConflictError: It has already been used.
        NotAllowedError: It has expired.
    """
    if invite is None:
        raise UnauthenticatedError(
            "unknown invite; ask the consortium's admin for one", code="invite_unknown"
        )
    if invite.enrolment is not None:
        raise ConflictError(
            f"the invite was used for enrolment {invite.enrolment}; ask for a new one", code="invite_used"
        )
    if now_unix_s >= invite.expires_unix_s:
        raise NotAllowedError(
            "the invite has expired or was withdrawn; ask for a new one", code="invite_expired"
        )
    return invite


def check_statement(
    invite: InviteRecord,
    statement: Enrolment,
    signature: str,
    domain: Domain,
    others: list[EnrolmentResponse],
    accepted: SignatureClaim | None = None,
) -> None:
    """Check that an enrolment statement matches its invite, is signed, and uses no other network's key.

    Args:
        invite: The invite that the network presented.
        statement: The network's name and keys.
        signature: EIP-712 signature by the node's account.
        domain: EIP-712 domain of the registry contract.
        others: All existing enrolments.
        accepted: A signature that the node's contract wallet has already accepted (ERC-1271), if any.

    Raises:
        UnprocessableError: The statement names another network or invite.
        UnprovenSignatureError: The signature is not the node's.
        ConflictError: A pending or approved enrolment has the same name, key or certificate.
    """
    if statement.invite != invite.digest:
        raise UnprocessableError("the statement was signed for another invite", code="foreign_invite")
    if statement.network != invite.network:
        raise UnprocessableError(
            f"the invite is for {invite.network}, the statement of {statement.network}", code="foreign_invite"
        )
    claim = SignatureClaim(statement.node, format_digest(statement.digest(domain)), signature)
    claim.require(accepted, f"the account {statement.node} did not sign this statement")
    for other in others:
        if (
            other.status in ("pending", "approved")
            and (taken := _shared_key(other.statement, statement)) is not None
        ):
            raise ConflictError(f"enrolment {other.id} has the same {taken}", code="key_taken")


def _shared_key(one: Enrolment, other: Enrolment) -> str | None:
    accounts = {one.node, one.signer}
    if other.node in accounts or other.signer in accounts:
        return "account or signing key"
    if one.flower_key and one.flower_key == other.flower_key:
        return "Flower key"
    if one.certificate != ZERO_DIGEST and one.certificate == other.certificate:
        return "certificate"
    return "name" if one.network == other.network else None
