"""The only module that imports web3.py and eth-account, and a web3 provider on top of ``Rpc``.

Both libraries import ``py_ecc``, which raises the interpreter's recursion limit to 100,000. With that limit,
a few kilobytes of nested JSON overflow the C stack and kill the process instead of raising
``RecursionError``. This module restores the limit, and an import-linter rule forbids importing the libraries
anywhere else.

web3's own HTTP provider is not used: it follows redirects, has no limit on response size, and repeats API
keys in its errors.
"""

import sys
from collections.abc import Iterable
from typing import Any

import rlp
from eth_abi.codec import ABICodec
from eth_abi.exceptions import DecodingError
from eth_account import Account
from eth_account.typed_transactions.typed_transaction import TypedTransaction
from hexbytes import HexBytes
from web3 import Web3
from web3.contract import Contract
from web3.exceptions import Web3Exception
from web3.providers import BaseProvider
from web3.types import RPCEndpoint, RPCResponse

from collegium.common.chain.client import Rpc
from collegium.common.chain.values import parse_bytes, parse_quantity
from contracts.protocol.views import MAX_VIEW_RESULT_BYTES, InvalidViewError

__all__ = [
    "Account",
    "Contract",
    "Web3",
    "Web3Exception",
    "open_web3",
    "reprice_transaction",
]

_SIGNATURE_FIELDS = frozenset({"v", "r", "s"})
_LEGACY_MIN_FIRST_BYTE = 0xC0
_WORD_BYTES = 32
_DEFAULT_RECURSION_LIMIT = 1000
sys.setrecursionlimit(_DEFAULT_RECURSION_LIMIT)


class RpcProvider(BaseProvider):
    """web3 provider that sends every request through ``Rpc``, and so has its failover and limits.

    ``ChainError`` and its subclasses pass through web3 unchanged, so reverts keep their error names.
    """

    # With EIP-3668 a contract, or a lying endpoint, could make this process fetch any URL.
    global_ccip_read_enabled = False

    def __init__(self, rpc: Rpc) -> None:
        super().__init__()
        self._rpc = rpc

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Send one request through ``Rpc`` and return a JSON-RPC response for web3.

        Balances, nonces, transaction hashes, call results and code are validated first, because web3's
        formatters would trust them.

        Raises:
            ChainError: The request failed, or the result is malformed.
            InvalidViewError: A call's result or a contract's code exceeds ``MAX_VIEW_RESULT_BYTES``.
        """
        result = self._rpc.request(method, *params)
        what = f"result of {method}"
        if method in ("eth_getBalance", "eth_getTransactionCount"):
            parse_quantity(result, what)
        elif method == "eth_sendRawTransaction":
            parse_bytes(result, what, length=_WORD_BYTES)
        elif method in ("eth_call", "eth_getCode") and len(parse_bytes(result, what)) > MAX_VIEW_RESULT_BYTES:
            raise InvalidViewError(f"the {what} has more than {MAX_VIEW_RESULT_BYTES} bytes")
        return {"jsonrpc": "2.0", "id": 1, "result": result}


class _SizeCheckedCodec(ABICodec):
    """ABI codec that rejects data which decodes to more values than it has words.

    Hostile data can point to the same array many times. web3 would spend minutes normalising the copies.
    """

    def decode(self, types: Iterable[str], data: bytes | bytearray, strict: bool = True) -> tuple[Any, ...]:
        values = super().decode(types, data, strict)
        if _count_values(values) > len(data) // _WORD_BYTES:
            raise DecodingError("the data refers to the same bytes more than once")
        return values


def open_web3(rpc: Rpc | None) -> Web3:
    """Return a web3 instance that is hardened against untrusted endpoints. Does no network I/O.

    It has no middleware and no ENS, and its ABI decoder rejects data that expands beyond its own size.

    Args:
        rpc: The connection to use, or None for an instance that only encodes and decodes.
    """
    web3 = Web3(BaseProvider() if rpc is None else RpcProvider(rpc), middleware=[])
    web3.ens = None
    web3.codec = _SizeCheckedCodec(web3.codec._registry)
    return web3


def reprice_transaction(raw: bytes, max_wei: int, tip_wei: int) -> dict[str, Any]:
    """Return the fields of a signed transaction with new fees and no signature, ready to sign again.

    Args:
        raw: The signed transaction, legacy or EIP-1559.
        max_wei: The new maximum fee per gas; the gas price of a legacy transaction.
        tip_wei: The new priority fee per gas. Ignored for a legacy transaction.
    """
    if raw[0] >= _LEGACY_MIN_FIRST_BYTE:
        nonce, _, gas, to, value, data, v, *_ = rlp.decode(raw)
        numbers = {"nonce": int.from_bytes(nonce), "gas": int.from_bytes(gas), "value": int.from_bytes(value)}
        # EIP-155 encodes the chain ID in v.
        chain_id = (int.from_bytes(v) - 35) // 2
        return numbers | {"to": to, "data": data, "chainId": chain_id, "gasPrice": max_wei}
    fields = TypedTransaction.from_bytes(HexBytes(raw)).as_dict()
    unsigned = {name: value for name, value in fields.items() if name not in _SIGNATURE_FIELDS}
    return unsigned | {"maxFeePerGas": max_wei, "maxPriorityFeePerGas": tip_wei}


def _count_values(value: object) -> int:
    return sum(map(_count_values, value)) if isinstance(value, tuple) else 1
