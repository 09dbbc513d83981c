"""Sends a node's transaction directly to the chain, bypassing the hub."""

from collegium.chain.bindings import encode_function
from collegium.chain.errors import (
    ChainError,
    ContractRevertError,
    InsufficientFundsError,
    TransactionFailedError,
)
from collegium.chain.sender import TransactionSender
from collegium.chain.transactions import CallData
from contracts.protocol.abi import ContractName
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.keys import SigningKey
from tier_global.rounds.chain_view import JsonRpcChainView

CONFIRMATION_TIMEOUT_S = 120.0
"""How long a command waits for the chain to show what was sent."""


def transact(
    chain: JsonRpcChainView, payer: SigningKey, contract: ContractName, function: str, *arguments: object
) -> str:
    """Send a contract call, wait until it is mined, and return the transaction hash.

    Args:
        chain: The connection to the deployed contracts.
        payer: The key of any account that pays for the gas.
        contract: The contract to call.
        function: The name of its function.
        *arguments: The function's arguments.

    Raises:
        NodeRefusalError: The payer's balance is too low.
        ContractRevertError: The contract rejects the call.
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
    except ContractRevertError:
        raise
    except ChainError as error:
        raise ChainUnavailableError(str(error)) from error
    return str(receipt["transactionHash"])
