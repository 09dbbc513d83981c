"""How a network comes in: an invite, one statement that binds its keys, the council's word.

An invite is used up by the statement that it let in. A statement is kept as it was signed and never replaced:
whoever wants to say something else needs another invite.
"""

from contracts.api.enrolment import EnrolmentResponse
from contracts.digests import ZERO_DIGEST
from contracts.protocol.messages import Domain, Enrolment
from orchestrator.chain.rules import SignatureClaim, require_signed
from orchestrator.common.errors import Conflict, NotAllowed, Unauthenticated, UnprocessableError
from orchestrator.governance.enrolment.tables import InviteRecord


def check_invite(invite: InviteRecord | None, now_unix_s: int) -> InviteRecord:
    """An invite that lets a statement in now. Raises Unauthenticated, NotAllowed, Conflict."""
    if invite is None:
        raise Unauthenticated("nobody gave out this invite", code="invite_unknown")
    if invite.enrolment is not None:
        raise Conflict(
            f"the invite let enrolment {invite.enrolment} in already; ask for another one", code="invite_used"
        )
    if now_unix_s >= invite.expires_unix_s:
        raise NotAllowed(
            f"the invite was good until {invite.expires_unix_s}; ask for another one", code="invite_expired"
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
    """Refuse a statement that is not this invite's, not by its account, or that takes another's key.

    Raises:
        UnprocessableError: it names another network or invite.
        UnprovenSignatureError: the node's account did not sign it for this registry, nor has its contract
            ``accepted`` it.
        Conflict: account, signing key, Flower key or certificate are in an enrolment that stands.
    """
    if statement.invite != invite.digest:
        raise UnprocessableError("the statement was signed for another invite", code="foreign_invite")
    if statement.network != invite.network:
        raise UnprocessableError(
            f"the invite is for {invite.network}, the statement of {statement.network}", code="foreign_invite"
        )
    require_signed(
        statement,
        domain,
        signature,
        statement.node,
        accepted=accepted,
        refusal=f"the account {statement.node} did not sign this statement",
    )
    for other in others:
        if (
            other.status in ("pending", "approved")
            and (taken := _shared_key(other.statement, statement)) is not None
        ):
            raise Conflict(f"enrolment {other.id} has the same {taken}", code="key_taken")


def _shared_key(one: Enrolment, other: Enrolment) -> str | None:
    accounts = {one.node, one.signer}
    if other.node in accounts or other.signer in accounts:
        return "account or signing key"
    if one.flower_key and one.flower_key == other.flower_key:
        return "Flower key"
    if one.certificate != ZERO_DIGEST and one.certificate == other.certificate:
        return "certificate"
    return "name" if one.network == other.network else None
