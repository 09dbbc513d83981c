"""The council's orders at the hub: whose signatures count, and where an order stands.

Only the order and its signatures are stored. Where it stands follows from the chain each time, so it is right
after a reorganisation, after a change of the council, and when somebody sent the order past the hub.
"""

from dataclasses import dataclass

from contracts.api.council import GovernanceActionStatus
from contracts.protocol.governance_actions import Admit, CreateTask, GovernanceActionFile, GovernanceCall
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.projection.state import CouncilState

INTENT_PREFIX = "action:"
"""Before an order's digest, as its key in the outbox."""


@dataclass(frozen=True)
class GovernanceActionRecord:
    """A stored order; each signature was a member's when it came."""

    id: int
    digest: str
    file: GovernanceActionFile
    created_unix_s: int


def derive_topic(call: GovernanceCall) -> str:
    """What no two drafts are about at a time: a node to admit, the spec of a task, else the very call."""
    if isinstance(call, CreateTask):
        return call.terms.spec_digest
    return call.node if isinstance(call, Admit) else call.calldata.hex()


def filter_member_signatures(file: GovernanceActionFile, council: CouncilState) -> dict[str, str]:
    """The signatures of those who are members now."""
    return {member: signature for member, signature in file.signatures.items() if member in council.members}


def with_quorum(file: GovernanceActionFile, council: CouncilState) -> GovernanceActionFile | None:
    """The order with as many signatures as it needs; None while it has fewer.

    One bad signature fails the call, and a wallet may take its word back: keys first, then the newest.
    """
    signatures = filter_member_signatures(file, council)
    if not 0 < council.threshold <= len(signatures):
        return None
    best = sorted(signatures, key=file.is_signed_by_key)[-council.threshold :]
    return GovernanceActionFile(
        action=file.action, signatures={member: signatures[member] for member in best}
    )


def derive_status(
    file: GovernanceActionFile, council: CouncilState, intent: Intent | None, now_unix_s: int
) -> GovernanceActionStatus:
    """Where an order stands that is not executed."""
    if file.action.expiry_unix_s < now_unix_s:
        return "expired"
    if not 0 < council.threshold <= len(filter_member_signatures(file, council)):
        return "waiting"
    return "refused" if intent is not None and intent.can_requeue else "sending"
