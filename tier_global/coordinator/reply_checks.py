"""Pure validation of a node's reply before the coordinator relays it.

``SignatureVerifier`` checks the signature, and the hub checks a proposal's files. The hub and the contracts
repeat these checks. Checking here first means that an invalid reply costs no gas and that the log names its
sender.
"""

from contracts.api.rounds import RoundResponse
from contracts.errors import InvalidMessageError, ProtocolError
from contracts.protocol.messages import Domain, Opening, Proposal, Reveal
from tier_global.rounds.exchange import (
    OpenReply,
    RoundReply,
    TrainReply,
    get_round_message,
)


def check_reply(
    reply: RoundReply, node: str, view: RoundResponse, domain: Domain
) -> tuple[bytes, str] | None:
    """Validate a node's reply to the round coordinator, and return the digest and signature to verify.

    Checks the sender, role, round and content, but not the signature.

    Args:
        reply: The reply to validate.
        node: Address of the node that the request was sent to.
        view: The round's current state.
        domain: EIP-712 domain of the Rounds contract.

    Returns:
        The digest that the node must have signed, and the signature. None if the reply discloses a proposal
        or scores, which the hash that the node signed earlier authenticates.

    Raises:
        ProtocolError: The contracts would reject the message.
    """
    message, signature = get_round_message(reply)
    if message.node != node:
        raise InvalidMessageError(f"{node} replied with a message of {message.node}")
    if (message.task, message.round) != (view.task, view.round):
        raise InvalidMessageError(f"the message is for round {message.round} of task {message.task}")
    if message.context != view.context:
        raise InvalidMessageError("the message's context differs from the round's", "wrong_context")
    if node not in (view.proposers if isinstance(message, Proposal | Opening) else view.voters):
        raise InvalidMessageError(f"{node} was not drawn for this role")
    if isinstance(reply, TrainReply) and reply.opening.proposal(view.parent_digest) != reply.proposal:
        raise InvalidMessageError(f"the seal of {node} does not match its opening and the round's parent")
    if isinstance(reply, TrainReply | OpenReply) and reply.opening.adapter_digest == view.parent_digest:
        raise ProtocolError(f"{node} proposes the unchanged parent", "wrong_parent")
    if isinstance(message, Reveal) and len(message.scores_micronats) != len(view.proposals):
        raise InvalidMessageError(f"a reveal needs one score for each of {len(view.proposals)} proposals")
    if isinstance(message, Opening | Reveal):
        return None
    assert signature is not None
    return message.digest(domain), signature
