"""Ethereum's bloom filter over the logs of a block: what a header says about them."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from eth_utils.crypto import keccak

from contracts.deployment import Deployment
from contracts.events import EVENTS

_BITS = 2048
_PAIRS = (0, 2, 4)
"""Where in an item's hash its three bits are named."""


def bloom_of(logs: Iterable[Mapping[str, Any]]) -> int:
    """The filter that a block with exactly these logs (as JSON-RPC gives them) has in its header."""
    bloom = 0
    for log in logs:
        for item in (log["address"], *log["topics"]):
            bloom |= _bits_of(item)
    return bloom


def emitters(deployment: Deployment) -> list[str]:
    """The contracts whose events the hub follows, in lower case."""
    return [address.lower() for name, address in deployment.addresses.items() if name in EVENTS]


def with_logs_of(addresses: Iterable[str], headers: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """The blocks that may have logs of these contracts; the others certainly have none."""
    wanted = [_bits_of(address) for address in addresses]
    return [each for each in headers if any(int(each["logsBloom"], 16) & bits == bits for bits in wanted)]


@lru_cache(maxsize=4096)
def _bits_of(item: str) -> int:
    digest = keccak(hexstr=item)
    bits = 0
    for at in _PAIRS:
        bits |= 1 << (int.from_bytes(digest[at : at + 2], "big") % _BITS)
    return bits
