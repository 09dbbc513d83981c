"""A transaction straight to the chain, past the hub, that any account pays for."""

from collegium.chain.client import Rpc
from collegium.chain.errors import ChainError, ContractRevertError
from collegium.chain.safe_web3 import Account
from collegium.system.retry import call_with_retry
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.keys import SigningKey

BLOCK_PATIENCE_S = 120.0
"""How long a command waits for the chain to show what was sent."""


def transact(rpc: Rpc, chain_id: int, contract: str, data: bytes, payer: SigningKey) -> str:
    """Send a call and wait for its block; the transaction's hash.

    Raises:
        NodeRefusalError: the payer cannot pay the gas.
        ContractRevertError: the contract refuses the call.
        ChainUnavailableError: the endpoint does not answer, or does not take the transaction.
    """
    try:
        return _transact(rpc, chain_id, contract, data, payer)
    except ContractRevertError:
        raise
    except ChainError as error:
        raise ChainUnavailableError(str(error)) from error


def _transact(rpc: Rpc, chain_id: int, contract: str, data: bytes, payer: SigningKey) -> str:
    call = {"to": contract, "data": "0x" + data.hex()}
    # Both with a margin: other answers, or dearer blocks, may come first.
    gas = rpc.request_int("eth_estimateGas", call) * 3 // 2
    price_wei = rpc.request_int("eth_gasPrice") * 2
    if rpc.request_int("eth_getBalance", payer.address, "latest") < gas * price_wei:
        raise NodeRefusalError("no_gas", f"{payer.address} needs {gas * price_wei} wei for gas")
    nonce = rpc.request_int("eth_getTransactionCount", payer.address, "pending")
    signed = Account.sign_transaction(
        {**call, "chainId": chain_id, "nonce": nonce, "gas": gas, "gasPrice": price_wei}, payer.reveal()
    )
    transaction: str = signed.hash.to_0x_hex()
    rpc.request("eth_sendRawTransaction", signed.raw_transaction.to_0x_hex())

    def look() -> object:
        if (found := rpc.request("eth_getTransactionReceipt", transaction)) is None:
            raise ChainError("there is no receipt")
        return found

    try:
        receipt = call_with_retry(look, ChainError, BLOCK_PATIENCE_S)
    except ChainError as error:
        raise ChainUnavailableError(f"transaction {transaction} is sent, but in no block yet") from error
    if not isinstance(receipt, dict) or receipt.get("status") != "0x1":
        rpc.call(contract, data)  # A receipt does not say why; this does.
        raise ChainUnavailableError(f"transaction {transaction} failed; try again")
    return transaction
