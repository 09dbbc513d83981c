"""The bloom filter over a block's logs in its header (Ethereum Yellow Paper, section 4.4.1)."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from eth_utils.crypto import keccak

_BITS = 2048
_HASH_OFFSETS = (0, 2, 4)
"""Offsets of the byte pairs in an item's hash that select its three bits."""


def compute_bloom(logs: Iterable[Mapping[str, Any]]) -> int:
    """Return the 2048-bit ``logsBloom`` of a block that has exactly these JSON-RPC logs."""
    bloom = 0
    for log in logs:
        for item in (log["address"], *log["topics"]):
            bloom |= _bloom_bits(item)
    return bloom


def may_contain_logs(addresses: Iterable[str], header: Mapping[str, Any]) -> bool:
    """Return whether a block's bloom filter matches one of the addresses. False is certain, True is not."""
    bloom = int(header["logsBloom"], 16)
    return any(bloom & bits == bits for bits in map(_bloom_bits, addresses))


@lru_cache(maxsize=4096)
def _bloom_bits(item: str) -> int:
    digest = keccak(hexstr=item)
    bits = 0
    for at in _HASH_OFFSETS:
        bits |= 1 << (int.from_bytes(digest[at : at + 2], "big") % _BITS)
    return bits
