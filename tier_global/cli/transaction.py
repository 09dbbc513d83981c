"""Sends a node's transaction directly to the chain, bypassing the hub."""

from collegium.chain.client import Rpc
from collegium.chain.errors import (
    ChainError,
    ContractRevertError,
    InsufficientFundsError,
    TransactionFailedError,
)
from collegium.chain.sender import TransactionSender
from collegium.chain.transactions import CallData
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.keys import SigningKey

CONFIRMATION_TIMEOUT_S = 120.0
"""How long a command waits for the chain to show what was sent."""


def transact(rpc: Rpc, chain_id: int, contract: str, data: str, payer: SigningKey) -> str:
    """Send a contract call, wait until it is mined, and return the transaction hash.

    Args:
        rpc: The connection to the chain.
        chain_id: The chain that the transaction is signed for.
        contract: The contract's address.
        data: The calldata as a hex string.
        payer: The key of any account that pays for the gas.

    Raises:
        NodeRefusalError: The payer's balance is too low.
        ContractRevertError: The contract rejects the call.
        ChainUnavailableError: The endpoint failed, or the transaction failed or was not mined in time.
    """
    sender = TransactionSender(rpc, chain_id, payer.reveal(), max_fee_wei=None)
    try:
        receipt = sender.transact(
            CallData(contract, data), after_pending=True, timeout_s=CONFIRMATION_TIMEOUT_S
        )
    except InsufficientFundsError as error:
        raise NodeRefusalError("no_gas", str(error)) from error
    except TransactionFailedError as error:
        raise ChainUnavailableError(f"{error.reason}; try again") from error
    except ContractRevertError:
        raise
    except ChainError as error:
        raise ChainUnavailableError(str(error)) from error
    return str(receipt["transactionHash"])
