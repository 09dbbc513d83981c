"""Value types for transactions and their fees. Importing them loads neither web3 nor an HTTP client."""

from dataclasses import dataclass

import rlp
from eth_utils.address import to_canonical_address, to_checksum_address
from eth_utils.crypto import keccak

DEFAULT_MAX_FEE_WEI = 500 * 10**9
MAX_TRANSACTION_GAS = 2**24
"""Chains with EIP-7825 reject a higher gas limit. The largest rounds need most of it."""


def compute_contract_address(sender: str, nonce: int) -> str:
    """Return the address of the contract that ``sender`` creates with the transaction at ``nonce``."""
    return to_checksum_address(keccak(rlp.encode([to_canonical_address(sender), nonce]))[-20:])


@dataclass(frozen=True)
class CallData:
    """The recipient and the data of a transaction.

    Attributes:
        to: The contract's address, or None to create a contract.
        data: The calldata or creation code as a 0x-prefixed hex string.
    """

    to: str | None
    data: str

    @property
    def size_in_batch_bytes(self) -> int:
        """An upper limit on the bytes that this call adds to a batch, with offset, length and padding."""
        return len(self.data) // 2 + 96


@dataclass(frozen=True)
class Fees:
    """The most that a transaction pays per unit of gas (EIP-1559): in total, and as priority fee."""

    max_wei: int
    tip_wei: int


@dataclass(frozen=True)
class FeeEstimate:
    """Current prices per unit of gas: the latest base fee, and the tip that the endpoint suggests."""

    base_fee_wei: int
    tip_wei: int


@dataclass(frozen=True)
class SignedTransaction:
    """A transaction ready to broadcast. The outbox stores it first, so a restart sends the same bytes."""

    hash: str
    raw: bytes
    nonce: int
    fees: Fees
