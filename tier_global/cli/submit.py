"""Direct submission of a node's recorded round message to the chain. Never starts new work."""

from dataclasses import dataclass

from collegium.chain.errors import ContractRevertError
from contracts.protocol.messages import Attestation, Commit, Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from tier_global.cli.transaction import transact
from tier_global.errors import NodeRefusalError
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.database import NodeDatabase, StoredAttestation, StoredProposal, StoredVote
from tier_global.node.factory import build_signer, open_node_database, read_deployment
from tier_global.rounds.chain_view import JsonRpcChainView

_FUNCTION = {Proposal: "propose", Opening: "open", Commit: "commit", Reveal: "reveal", Attestation: "attest"}


@dataclass(frozen=True)
class Submission:
    """A round message that is now on chain. `transaction` is None if it was there already."""

    task: int
    round: int
    kind: str
    transaction: str | None


def submit_recorded_message(config: NodeConfig, task: int, payer: SigningKey) -> Submission:
    """Send the node's stored proposal, vote or attestation directly to the chain, and wait until it is mined.

    Bypasses the hub. Takes the message for the task's current phase from the node's database, and signs it if
    necessary; never trains or evaluates. A message that is on chain already is not an error.

    Args:
        config: The node's settings.
        task: The task ID.
        payer: The key of any account that pays the gas.

    Raises:
        NodeRefusalError: No such message is recorded, or the signer or the contract rejects it.
        ChainUnavailableError: The endpoint is unreachable or rejects the transaction.
        SetupError: A file that the settings name is missing or invalid.
    """
    deployment = read_deployment(config)
    chain = JsonRpcChainView(config.rpc_url, deployment)
    round_number = chain.task(task).rounds_requested
    with open_node_database(config) as database:
        message = _find_recorded_message(database, task, round_number, chain.round(task, round_number))
    signature = (
        [] if isinstance(message, Opening | Reveal) else [build_signer(config, deployment).sign(message)]
    )
    kind = type(message).__name__.lower()
    try:
        transaction = transact(chain, payer, "Rounds", _FUNCTION[type(message)], message, *signature)
    except ContractRevertError as error:
        if error.reason != "AlreadySent":
            raise NodeRefusalError(
                "chain_refused", f"the contract rejected the {kind}: {error.reason}"
            ) from error
        transaction = None
    return Submission(task, round_number, kind, transaction)


def _find_recorded_message(
    database: NodeDatabase, task: int, round_number: int, round_state: RoundView
) -> Proposal | Opening | Commit | Reveal | Attestation:
    key = task, round_number, round_state.context
    match round_state.phase:
        case Phase.TRAINING if trained := database.find(StoredProposal, *key):
            return trained.opening.proposal(round_state.parent_digest)
        case Phase.OPENING if trained := database.find(StoredProposal, *key):
            return trained.opening
        case Phase.COMMITTING if vote := database.find(StoredVote, *key):
            return vote.commit
        case Phase.REVEALING if vote := database.find(StoredVote, *key):
            return vote.reveal
        case Phase.ATTESTING if attested := database.find(StoredAttestation, *key):
            return attested.attestation
    if round_state.phase is Phase.NONE or round_state.phase.closed:
        raise NodeRefusalError("wrong_phase", f"no round of task {task} is open")
    raise NodeRefusalError(
        "not_recorded",
        f"this node has recorded no message for phase {round_state.phase.label} of round {round_number}",
    )
