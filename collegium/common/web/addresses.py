"""Normalises client IP addresses for rate limiting."""

from functools import lru_cache
from ipaddress import IPv6Address, ip_address

_INTERFACE_BITS = 64


@lru_cache(maxsize=4096)
def normalize_address(address: str) -> str:
    """Return the rate limit key for an IP address: the address for IPv4, its /64 prefix for IPv6.

    A subscriber can choose any address within a /64. IPv4-mapped addresses count as IPv4, and anything that
    is not an IP address is returned unchanged.
    """
    try:
        parsed = ip_address(address)
    except ValueError:
        return address
    if not isinstance(parsed, IPv6Address):
        return str(parsed)
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return f"{IPv6Address(int(parsed) >> _INTERFACE_BITS << _INTERFACE_BITS)}/{_INTERFACE_BITS}"
