"""Probes of a chain's EVM: a few opcodes run as creation code in ``eth_call``, which costs no gas."""

from dataclasses import dataclass

from collegium.common.chain.client import Rpc
from collegium.common.chain.errors import ChainError, ContractRevertError, RpcRejectedError
from collegium.common.chain.values import parse_bytes

EVM_VERSION = "cancun"
"""The version that the contracts are compiled for: ``evm_version`` in foundry.toml."""

_WORD_BYTES = 32
_EXPECTED = (42).to_bytes(_WORD_BYTES)
# mstore(0, 42); return(0, 32), with opcodes that every EVM has.
_BASELINE_CODE = "0x602a60005260206000f3"
# tstore(0, 42); mstore(32, tload(0)); mcopy(0, 32, 32); return(0, 32), with PUSH0.
_CANCUN_CODE = "0x602a5f5d5f5c602052602060205f5e60205ff3"
# mstore(0, number()); mstore(32, blockhash(number() - 1)); return(0, 64).
_BLOCK_CODE = "0x43600052600143034060205260406000f3"


class UnsupportedEvmError(ChainError):
    """The chain's EVM is older than the contracts require."""


@dataclass(frozen=True)
class BlockSemantics:
    """Whether contracts see the same blocks as RPC clients. On Arbitrum and Orbit chains they do not.

    Attributes:
        numbers_match: ``block.number`` is the block's number in the RPC.
        hashes_match: ``blockhash(n)`` is the hash of block n in the RPC.
    """

    numbers_match: bool = True
    hashes_match: bool = True


def require_evm_version(rpc: Rpc) -> None:
    """Check that the chain executes the opcodes of ``EVM_VERSION``.

    Raises:
        UnsupportedEvmError: It does not.
        ChainError: The endpoint failed, or runs no creation code in ``eth_call``.
    """
    # Clients word an unknown opcode differently. The baseline tells it from a refusal of any such call.
    if _execute(rpc, _BASELINE_CODE, "latest") != _EXPECTED:
        raise ChainError("the RPC endpoint does not run creation code in eth_call, so its EVM is unknown")
    try:
        if _execute(rpc, _CANCUN_CODE, "latest") == _EXPECTED:
            return
        cause = "the result is wrong"
    except (RpcRejectedError, ContractRevertError) as error:
        cause = str(error)
    raise UnsupportedEvmError(
        f"the contracts require the EVM version {EVM_VERSION.title()} or later, and this chain does not run "
        f"its opcodes PUSH0, MCOPY and TSTORE ({cause}); activate that hard fork, or use another chain"
    )


def probe_block_semantics(rpc: Rpc, block: int) -> BlockSemantics:
    """Detect whether contracts on this chain see the same block numbers and hashes as its RPC reports.

    They differ on some rollups, such as Arbitrum. The probe is an ``eth_call`` at ``block``.

    Raises:
        ChainError: The endpoint failed or its response is unusable.
    """
    result = _execute(rpc, _BLOCK_CODE, hex(block), length=2 * _WORD_BYTES)
    number, parent_hash = int.from_bytes(result[:_WORD_BYTES]), result[_WORD_BYTES:]
    # Some clients run a call in the block that follows the one requested.
    if number not in (block, block + 1):
        return BlockSemantics(numbers_match=False, hashes_match=False)
    (parent,) = rpc.headers([number - 1])
    return BlockSemantics(hashes_match=parse_bytes(parent.get("hash"), "hash of a block") == parent_hash)


def has_pending_block(rpc: Rpc) -> bool:
    """Return whether calls on the pending block run after the latest block. Besu runs them in it."""
    head = rpc.request_int("eth_blockNumber")
    result = _execute(rpc, _BLOCK_CODE, "pending", length=2 * _WORD_BYTES)
    return rpc.endpoints.all[0].supports_pending.value and int.from_bytes(result[:_WORD_BYTES]) != head


def _execute(rpc: Rpc, code: str, block: str, length: int | None = None) -> bytes:
    return parse_bytes(
        rpc.request("eth_call", {"data": code}, block), "result of the EVM probe", length=length
    )
