"""Pure checks of nodes' messages. They mirror the contracts' checks, but give better error messages."""

from collegium.common.web import errors
from contracts.digests import ZERO_DIGEST, format_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import (
    ZERO_ADDRESS,
    Approval,
    Attestation,
    Commit,
    Domain,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.phase import Phase
from orchestrator.chain.ports import (
    NodeMessageCall,
    RelayOpening,
    RelayProposal,
    RelayReveal,
    RoundMessageCall,
)
from orchestrator.chain.projection.state import NodeState, RoundState, TaskState
from orchestrator.chain.rules import SignatureClaim

_PHASE_OF: dict[type, Phase] = {
    Proposal: Phase.TRAINING,
    Opening: Phase.OPENING,
    Commit: Phase.COMMITTING,
    Reveal: Phase.REVEALING,
    Attestation: Phase.ATTESTING,
}


def check_round_message(
    call: RoundMessageCall,
    state: RoundState,
    node: NodeState | None,
    domain: Domain,
    now_unix_s: int,
    accepted: SignatureClaim | None,
) -> None:
    """Check that the Rounds contract would now accept a node's proposal, vote or attestation.

    Args:
        call: The message and its signature.
        state: The round's projected state.
        node: The sender's projected state, or None if it is unknown.
        domain: EIP-712 domain of the Rounds contract.
        now_unix_s: Time of the latest block.
        accepted: A signature that the sender's contract wallet has already accepted (ERC-1271), if any.

    Raises:
        ConflictError: The round is in another phase, is past its deadline, or already has this message.
        NotAllowedError: The node was not drawn for this role.
        UnprocessableError: The digests, scores or signature are invalid.
    """
    message = call.message
    phase, kind = _PHASE_OF[type(message)], type(message).__name__.lower()
    if state.phase is not phase:
        raise errors.ConflictError(
            f"the round is {state.phase.label}, the message belongs to {phase.label}", code="wrong_phase"
        )
    if 0 < state.deadline_unix_s < now_unix_s:
        raise errors.ConflictError(
            f"the deadline of {phase.label} passed at {state.deadline_unix_s}", code="deadline_passed"
        )
    if message.context != state.context:
        raise errors.ConflictError(
            f"the {kind} is for context {message.context}, not for {state.context}", code="wrong_context"
        )
    role, drawn = ("proposer", state.proposers) if phase <= Phase.OPENING else ("voter", state.voters)
    if node is None or node.node not in drawn:
        raise errors.NotAllowedError(
            f"{message.node} was not drawn as a {role} of this round", code="not_drawn"
        )
    match call:
        case RelayProposal():
            _check_opening(call.opening, call.message.seal, state)
        case RelayOpening():
            _check_opening(call.message, state.seals.get(node.node), state)
        case RelayReveal():
            _check_reveal(call.message, state)
    if not isinstance(call, RelayOpening | RelayReveal):
        claim = SignatureClaim(node.signer, format_digest(call.message.digest(domain)), call.signature)
        claim.require(accepted, f"the {kind} is not signed by {node.signer}, the signing key of {node.node}")
    if node.node in state.submitters(phase):
        raise errors.ConflictError(f"the chain holds the {kind} of {node.node} already")


def _check_opening(opening: Opening, seal: str | None, state: RoundState) -> None:
    if opening.seal(state.parent_digest) != seal:
        raise errors.UnprocessableError(
            f"{opening.node} has no seal over these digests and the round's parent", code="wrong_seal"
        )
    if opening.adapter_digest == state.parent_digest:
        raise errors.UnprocessableError(
            "the proposal repeats the adapter that the round starts from", code="repeats_parent"
        )
    if ZERO_DIGEST in (opening.adapter_digest, opening.report_digest):
        raise errors.UnprocessableError("a proposal's digests must not be zero")


def _check_reveal(reveal: Reveal, state: RoundState) -> None:
    vote = state.get_vote(reveal.node)
    if vote is None or reveal.commitment != vote.commitment:
        raise errors.UnprocessableError(
            f"{reveal.node} has not committed to these scores and this salt", code="wrong_commitment"
        )
    scores, proposals = len(reveal.scores_micronats), len(state.proposals)
    if scores != proposals:
        raise errors.UnprocessableError(
            f"the reveal has {scores} scores, the round has {proposals} proposals", code="wrong_score_count"
        )


def check_node_message(
    call: NodeMessageCall,
    node: NodeState,
    deployment: Deployment,
    now_unix_s: int,
    accepted: SignatureClaim | None,
) -> None:
    """Check the expiry, nonce and signature of an approval, a revocation or a key rotation.

    Args:
        call: The message and its signature.
        node: The sender's projected state.
        deployment: Supplies the EIP-712 domains.
        now_unix_s: Time of the latest block.
        accepted: A signature that the sender's contract wallet has already accepted (ERC-1271), if any.

    Raises:
        UnprocessableError: The message has expired, or its signature is invalid.
        ConflictError: Its nonce is not the node's next one.
    """
    message, kind = call.message, type(call.message).__name__.lower()
    if isinstance(message, Rotation):
        domain, nonce = deployment.registry_domain, node.registry_nonce
        signer, whose = node.node, "own account"
    else:
        domain, nonce = deployment.tasks_domain, node.tasks_nonce
        signer, whose = node.signer, "signing key"
    if now_unix_s > message.expiry_unix_s:
        raise errors.UnprocessableError(
            f"the {kind} expired at {message.expiry_unix_s}; sign it again", code="expired"
        )
    if message.nonce != nonce:
        raise errors.ConflictError(
            f"the message carries nonce {message.nonce}; the node's next one is {nonce}, as far as the hub "
            "has read the chain; if it is behind, try again in a moment",
            code="wrong_nonce",
        )
    refusal = f"the {kind} must be signed by the node's {whose}, {signer}"
    SignatureClaim(signer, format_digest(message.digest(domain)), call.signature).require(accepted, refusal)


def check_rotation(rotation: Rotation, node: NodeState) -> None:
    """Check that a node's request to change its signing key names a different, non-zero address.

    Raises:
        UnprocessableError: The key is the zero address.
        ConflictError: It is already the node's key.
    """
    if rotation.signer == ZERO_ADDRESS:
        raise errors.UnprocessableError("the zero address cannot be a signing key")
    if rotation.signer == node.signer:
        raise errors.ConflictError(
            f"{rotation.signer} is the node's signing key already", code="nothing_changes"
        )


def check_approval(
    message: Approval | Revocation, node: NodeState, task: TaskState, last_policy: str | None
) -> None:
    """Check that a node's approval of a task, or its revocation, is allowed and would change something.

    Args:
        message: The approval or revocation.
        node: The sender's projected state.
        task: The task's projected state.
        last_policy: Policy digest of the node's previous approval of the task, if any.

    Raises:
        ConflictError: The task is over, the node is dismissed, or nothing would change.
        UnprocessableError: The approval is for different terms.
    """
    if task.is_over:
        raise errors.ConflictError(
            f"task {task.task} is over: nobody is drawn for it any more", code="task_over"
        )
    if isinstance(message, Revocation):
        if node.node not in task.approved:
            raise errors.ConflictError(f"{node.node} does not approve task {task.task}", code="not_approved")
    elif not node.admitted:
        raise errors.ConflictError(f"the council has dismissed {node.node}", code="node_dismissed")
    elif message.terms_digest != task.terms.digest:
        raise errors.UnprocessableError(
            f"the approval is for terms {message.terms_digest}, not {task.terms.digest}", code="wrong_terms"
        )
    elif node.node in task.approved and message.policy_digest == last_policy:
        raise errors.ConflictError(
            f"{node.node} approves task {task.task} under that policy already", code="nothing_changes"
        )
