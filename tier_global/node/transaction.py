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
from collegium.common.chain.transactions import DEFAULT_MAX_FEE_WEI, CallData
from contracts.api.lifecycle import NetworkTask, lacks_hospitals
from contracts.protocol.abi import ContractName
from contracts.protocol.messages import Attestation, Commit, Opening, Proposal, Reveal
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import GRACE_PERIOD_S
from contracts.protocol.views import RoundView
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.database import NodeDatabase, StoredAttestation, StoredProposal, StoredVote
from tier_global.node.factory import (
    build_signer,
    connect_chain,
    load_signing_key,
    open_node_database,
    read_deployment,
)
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
    chain: JsonRpcChainView,
    payer: SigningKey,
    contract: ContractName,
    function: str,
    *arguments: object,
    is_automatic: bool = False,
) -> str | None:
    """Send a contract call, wait until it is mined, and return the transaction hash.

    Returns None if the call carries a round message that is on chain already.

    Args:
        chain: The connection to the deployed contracts.
        payer: The key of any account that pays for the gas.
        contract: The contract to call.
        function: The name of its function.
        *arguments: The function's arguments.
        is_automatic: No operator is watching, so the fee is limited, and the wait is short.

    Raises:
        NodeRefusalError: The payer's balance is too low, or the contract rejects the call.
        ChainUnavailableError: The endpoint failed, or the transaction failed or was not mined in time.
    """
    call = CallData(chain.deployment.addresses[contract], encode_function(contract, function, *arguments))
    max_fee_wei = DEFAULT_MAX_FEE_WEI if is_automatic else None
    if contract == "Rounds" and chain.deployment.has_builtin_chain:
        # Nodes have no currency there, and these calls are free.
        max_fee_wei = 0
    timeout_s = GRACE_PERIOD_S / 4 if is_automatic else CONFIRMATION_TIMEOUT_S
    sender = TransactionSender(chain.rpc, chain.deployment.chain_id, payer.reveal(), max_fee_wei=max_fee_wei)
    try:
        receipt = sender.transact(call, after_pending=True, timeout_s=timeout_s)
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


def submit_recorded_message(
    config: NodeConfig, task: int, payer: SigningKey, *, is_automatic: bool = False
) -> Submission:
    """Send the node's stored proposal, vote or attestation directly to the chain, and wait until it is mined.

    Bypasses the hub. Takes the message for the task's current phase from the node's database, and signs it if
    necessary; never trains or evaluates. A message that is on chain already is not an error.

    Args:
        config: The node's settings.
        task: The task ID.
        payer: The key of any account that pays the gas.
        is_automatic: As in `transact`.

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
    transaction = transact(
        chain, payer, "Rounds", _FUNCTION[type(message)], message, *signature, is_automatic=is_automatic
    )
    return Submission(task, round_number, type(message).__name__.lower(), transaction)


def answer_early_end(
    config: NodeConfig, chain: JsonRpcChainView, task: int, report: NetworkTask | None
) -> str | None:
    """Keep the hub from ending a phase without this node, if it has announced that although it can work.

    Sends a message that is ready. Otherwise keeps the deadline if the network approves the task and has
    enough hospitals, even without a job, because the hub may be holding back its request.

    Args:
        config: The node's settings. Its signing key pays the gas.
        chain: The connection to the deployed contracts.
        task: The task ID.
        report: The network's part in the task, or None if the node does not track it.

    Returns:
        The transaction's hash, or None if none was needed.

    Raises:
        NodeRefusalError: The key has no gas, or the contract rejects the call.
        ChainUnavailableError: The endpoint is unreachable or rejects the transaction.
    """
    if not (earliest_end_unix_s := chain.read(int, "Rounds", "earliestEndOf", task)):
        return None
    view = chain.task(task)
    number = view.rounds_requested
    state, node, key = chain.round(task, number), config.address, load_signing_key(config)
    if node not in state.awaited:
        return None
    try:
        return submit_recorded_message(config, task, key, is_automatic=True).transaction
    except NodeRefusalError as refusal:
        if refusal.code != "not_recorded":
            raise
    can_work = node in view.approved and report is not None and not lacks_hospitals(report)
    if can_work and earliest_end_unix_s <= state.deadline_unix_s:
        return transact(
            chain, key, "Rounds", "keepDeadline", task, number, state.phase, node, is_automatic=True
        )
    return None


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
