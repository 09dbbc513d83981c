"""Distinguishes contract reverts from endpoint errors, in the formats of different Ethereum clients.

* geth, Anvil, Besu: ``{"code": 3 or -32000, "message": "execution reverted", "data": "0x…"}``
* Nethermind: ``{"code": -32015, "message": "VM execution error", "data": "Reverted 0x…"}``
* Hardhat, and gateways that wrap an error: ``{"message": "…", "data": {"data": "0x…"}}``
"""

import re
from functools import cache
from typing import Any, get_args

from eth_utils.abi import function_abi_to_4byte_selector

from contracts.protocol import abi

_EXECUTING = frozenset(("eth_call", "eth_estimateGas", "eth_sendRawTransaction"))
_EXECUTION_REVERTED = 3
_SELECTOR = re.compile(r"0x[0-9a-f]{8}")
_MAX_WRAPPINGS = 3
_MAX_CHARACTERS = 1_000


def parse_revert_reason(method: str, error: object) -> str | None:
    """Return the name of the custom error in a JSON-RPC ``error`` that ``method`` returned.

    Returns:
        The name; an empty string for a revert of unknown cause; None if the error is not a revert.
    """
    if method not in _EXECUTING:
        return None
    texts: list[str] = []
    is_revert = False
    for _ in range(_MAX_WRAPPINGS):
        if isinstance(error, dict):
            is_revert |= error.get("code") == _EXECUTION_REVERTED
            parts: list[Any] = [error.get("data"), error.get("message")]
            texts += [each[:_MAX_CHARACTERS].lower() for each in parts if isinstance(each, str)]
            error = error.get("originalError", error.get("data"))
    is_revert |= any("revert" in text for text in texts)
    # If nothing mentions a revert, it counts as one only if the data starts with a known error selector.
    found = (_SELECTOR.search(text) if is_revert else _SELECTOR.match(text) for text in texts)
    names = (_error_names().get(each[0]) for each in found if each)
    return next(filter(None, names), "" if is_revert else None)


def lookup_error_name(selector: str) -> str:
    """Return the name of the Solidity custom error with this 4-byte hex selector.

    An unknown selector is returned unchanged, and the zero selector gives an empty string.
    """
    return "" if int(selector, 16) == 0 else _error_names().get(selector, selector)


@cache
def _error_names() -> dict[str, str]:
    """Return the names of all the contracts' custom errors by selector."""
    return {
        "0x" + function_abi_to_4byte_selector(entry).hex(): entry["name"]
        for name in get_args(abi.ContractName)
        for entry in abi.load(name).entries("error").values()
    }
