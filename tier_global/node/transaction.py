"""Transactions that a node sends directly to the chain, bypassing the hub."""

from dataclasses import dataclass

from collegium.common.chain.bindings import encode_function
from collegium.common.chain.errors import (
    ChainError,
    ContractRevertError,
    InsufficientFundsError,
    TransactionFailedError,
)
from collegium.common.chain.sender import TransactionSender
from collegium.common.chain.transactions import CallData
from contracts.protocol.abi import ContractName
from contracts.protocol.messages import Attestation, Commit, Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.views import RoundView
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.database import NodeDatabase, StoredAttestation, StoredProposal, StoredVote
from tier_global.node.factory import build_signer, connect_chain, open_node_database, read_deployment
from tier_global.rounds.chain_view import JsonRpcChainView

CONFIRMATION_TIMEOUT_S = 120.0
"""How long a command waits for the chain to show what was sent."""
_REMEDIES = {
    "NotInGroup": "the new owner must be an admitted node of this group; consent to its admission first",
    "ZeroAddress": "the zero address is not allowed",
    "Expired": "the message has expired by the chain's clock; check this machine's clock",
    "InvalidAccountNonce": "another message of this account arrived first; check the result and try again",
}
_FUNCTION = {Proposal: "propose", Opening: "open", Commit: "commit", Reveal: "reveal", Attestation: "attest"}


def transact(
    chain: JsonRpcChainView, payer: SigningKey, contract: ContractName, function: str, *arguments: object
) -> str | None:
    """Send a contract call, wait until it is mined, and return the transaction hash.

    Returns None if the call carries a round message that is on chain already.

    Args:
        chain: The connection to the deployed contracts.
        payer: The key of any account that pays for the gas.
        contract: The contract to call.
        function: The name of its function.
        *arguments: The function's arguments.

    Raises:
        NodeRefusalError: The payer's balance is too low, or the contract rejects the call.
        ChainUnavailableError: The endpoint failed, or the transaction failed or was not mined in time.
    """
    call = CallData(chain.deployment.addresses[contract], encode_function(contract, function, *arguments))
    sender = TransactionSender(chain.rpc, chain.deployment.chain_id, payer.reveal(), max_fee_wei=None)
    try:
        receipt = sender.transact(call, after_pending=True, timeout_s=CONFIRMATION_TIMEOUT_S)
    except InsufficientFundsError as error:
        raise NodeRefusalError("no_gas", str(error)) from error
    except TransactionFailedError as error:
        raise ChainUnavailableError(f"{error.reason}; try again") from error
    except ContractRevertError as error:
        if error.reason == "AlreadySent":
            return None
        remedy = f"; {_REMEDIES[error.reason]}" if error.reason in _REMEDIES else ""
        text = f"the contract call {function} reverted: {error.reason}{remedy}"
        raise NodeRefusalError("chain_refused", text) from error
    except ChainError as error:
        raise ChainUnavailableError(str(error)) from error
    return str(receipt["transactionHash"])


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
    chain = connect_chain(config)
    round_number = chain.task(task).rounds_requested
    with open_node_database(config) as database:
        message = _find_recorded_message(database, task, round_number, chain.round(task, round_number))
    signature = (
        [] if isinstance(message, Opening | Reveal) else [build_signer(config, deployment).sign(message)]
    )
    transaction = transact(chain, payer, "Rounds", _FUNCTION[type(message)], message, *signature)
    return Submission(task, round_number, type(message).__name__.lower(), transaction)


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
