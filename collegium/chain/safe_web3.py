"""Accounts that send transactions: the only door to ``eth_account``.

Importing ``eth_account`` imports ``py_ecc``, which raises the interpreter's recursion limit to 100,000. With
that limit some kilobytes of nested JSON overflow the C stack and kill the process, where Python would have
raised RecursionError. So this module puts the limit back, and a rule of import-linter sends everybody here.
"""

import sys
from typing import Any

import rlp
from eth_account import Account
from eth_account.typed_transactions.typed_transaction import TypedTransaction
from eth_utils.address import to_checksum_address
from eth_utils.crypto import keccak
from hexbytes import HexBytes

__all__ = ["Account", "compute_contract_address", "reprice_transaction"]

_SIGNATURE_FIELDS = frozenset({"v", "r", "s"})
_LEGACY_MIN_FIRST_BYTE = 0xC0
_DEFAULT_RECURSION_LIMIT = 1000
sys.setrecursionlimit(_DEFAULT_RECURSION_LIMIT)


def reprice_transaction(raw: bytes, max_wei: int, tip_wei: int) -> dict[str, Any]:
    """The fields of a signed transaction at other prices and without its signature, to be signed again."""
    if raw[0] >= _LEGACY_MIN_FIRST_BYTE:
        nonce, _, gas, to, value, data, v, *_ = rlp.decode(raw)
        numbers = {"nonce": int.from_bytes(nonce), "gas": int.from_bytes(gas), "value": int.from_bytes(value)}
        # EIP-155 keeps the chain in v.
        return numbers | {
            "to": to,
            "data": data,
            "chainId": (int.from_bytes(v) - 35) // 2,
            "gasPrice": max_wei,
        }
    fields = TypedTransaction.from_bytes(HexBytes(raw)).as_dict()
    unsigned = {name: value for name, value in fields.items() if name not in _SIGNATURE_FIELDS}
    return unsigned | {"maxFeePerGas": max_wei, "maxPriorityFeePerGas": tip_wei}


def compute_contract_address(sender: str, nonce: int) -> str:
    """The address of the contract that an account's transaction with this nonce creates."""
    return to_checksum_address(keccak(rlp.encode([bytes.fromhex(sender[2:]), nonce]))[12:])
