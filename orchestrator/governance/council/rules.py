"""Pure rules for governance actions: which signatures count, and an action's status.

Only the action and its signatures are stored. Its status is derived from the chain on every read, so it stays
correct after a reorganisation, a change of the council, or an execution that bypassed the hub.
"""

from contracts.api.council import GovernanceActionStatus
from contracts.protocol.governance_actions import Admit, CreateTask, GovernanceActionFile, GovernanceCall
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.projection.state import CouncilState

INTENT_PREFIX = "action:"
"""Prefix of an action's digest in its outbox key."""


def derive_topic(call: GovernanceCall) -> str:
    """Return a governance call's deduplication key. At most one action per key may be pending.

    That is the node for an admission, the spec digest for a new task, and otherwise the calldata.
    """
    if isinstance(call, CreateTask):
        return call.terms.spec_digest
    return call.node if isinstance(call, Admit) else call.calldata.hex()


def filter_member_signatures(file: GovernanceActionFile, council: CouncilState) -> dict[str, str]:
    """Return the signatures of current council members, keyed by member."""
    return {member: signature for member, signature in file.signatures.items() if member in council.members}


def with_quorum(file: GovernanceActionFile, council: CouncilState) -> GovernanceActionFile | None:
    """Return a governance action with exactly the required number of signatures; None if it has too few.

    One invalid signature fails the whole call, and a contract wallet can revoke its signature. ECDSA
    signatures are therefore preferred, then the newest.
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
    """Return an unexecuted governance action's status: expired, waiting, sending or refused.

    It is "waiting" while it has too few signatures, and "refused" if the chain rejected it.

    Args:
        file: The action and its signatures.
        council: Current members and threshold.
        intent: The action's outbox entry, if any.
        now_unix_s: Current chain time.
    """
    if file.action.expiry_unix_s < now_unix_s:
        return "expired"
    if not 0 < council.threshold <= len(filter_member_signatures(file, council)):
        return "waiting"
    return "refused" if intent is not None and intent.can_requeue else "sending"
