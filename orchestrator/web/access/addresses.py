"""Whose an address is, as far as bounds are concerned."""

from functools import lru_cache
from ipaddress import IPv6Address, ip_address

_INTERFACE_BITS = 64


@lru_cache(maxsize=4096)
def normalize_address(address: str) -> str:
    """What one subscriber can choose freely counts as one: a /64 of IPv6, an address of IPv4.

    An IPv4 address that is written as one of IPv6 (``::ffff:192.0.2.1``) is that address. What is no address
    is what it is: a Unix socket, a test.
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
