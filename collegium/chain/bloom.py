"""Ethereum's bloom filter over the logs of a block: what a header says about them."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from eth_utils.crypto import keccak

_BITS = 2048
_HASH_OFFSETS = (0, 2, 4)
"""Where in an item's hash its three bits are named."""


def compute_bloom(logs: Iterable[Mapping[str, Any]]) -> int:
    """The filter that a block with exactly these logs (as JSON-RPC gives them) has in its header."""
    bloom = 0
    for log in logs:
        for item in (log["address"], *log["topics"]):
            bloom |= _bloom_bits(item)
    return bloom


def may_contain_logs(addresses: Iterable[str], header: Mapping[str, Any]) -> bool:
    """Whether a block may have logs of one of these contracts; otherwise it certainly has none."""
    bloom = int(header["logsBloom"], 16)
    return any(bloom & bits == bits for bits in map(_bloom_bits, addresses))


@lru_cache(maxsize=4096)
def _bloom_bits(item: str) -> int:
    digest = keccak(hexstr=item)
    bits = 0
    for at in _HASH_OFFSETS:
        bits |= 1 << (int.from_bytes(digest[at : at + 2], "big") % _BITS)
    return bits
