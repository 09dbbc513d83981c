"""The node's own chain endpoint, by JSON-RPC. Without web3, whose import alone takes more than a second."""

import itertools
from typing import Any

import requests
from eth_utils.crypto import keccak

from contracts import abi
from contracts.codec import signature_of
from contracts.hostile_text import shown
from contracts.patience import patiently
from contracts.rpc_http import DeadlineSession
from tier_global.errors import ChainUnavailable

_TIMEOUT_S = 10.0


class NoAnswer(ChainUnavailable):
    """The endpoint is away, busy or behind."""


class Reverted(ChainUnavailable):
    """A contract refused a call; ``name`` is its error's, or the selector of an unknown one."""

    def __init__(self, method: str, data: str) -> None:
        names = {
            "0x" + keccak(text=signature_of(entry))[:4].hex(): entry["name"]
            for entry in (*abi.load("Registry").abi, *abi.load("Tasks").abi, *abi.load("Rounds").abi)
            if entry["type"] == "error"
        }
        self.name: str = names.get(data[:10], shown(data[:10]))
        super().__init__(f"{method} was refused by the contract: {self.name}")


class JsonRpc:
    """One endpoint, asked again for ``patience_s`` when it gives no answer. Raises ChainUnavailable."""

    def __init__(self, url: str, patience_s: float = 0.0) -> None:
        self._url = url
        self._session = DeadlineSession()
        self._patience_s = patience_s
        self._request_numbers = itertools.count(1)

    def call(self, contract: str, data: bytes) -> bytes:
        """What a contract returns at the newest block."""
        result = self.ask("eth_call", {"to": contract, "data": "0x" + data.hex()}, "latest")
        try:
            return bytes.fromhex(result.removeprefix("0x"))
        except (AttributeError, ValueError) as error:
            raise ChainUnavailable(f"eth_call was answered with {shown(str(result))}") from error

    def number(self, method: str, *parameters: object) -> int:
        """A result that is a quantity."""
        result = self.ask(method, *parameters)
        try:
            return int(result, 16)
        except (TypeError, ValueError) as error:
            raise ChainUnavailable(f"{method} was answered with {shown(str(result))}") from error

    def ask(self, method: str, *parameters: object) -> Any:
        """The result; null is no answer."""
        return patiently(lambda: self.ask_once(method, *parameters), NoAnswer, self._patience_s)

    def ask_once(self, method: str, *parameters: object) -> Any:
        """As ``ask``, without patience."""
        request: dict[str, Any] = {
            "jsonrpc": "2.0",
            "id": next(self._request_numbers),
            "method": method,
            "params": parameters,
        }
        try:
            answer = self._session.post(self._url, json=request, timeout=_TIMEOUT_S)
            answer.raise_for_status()
            response = answer.json()
        except (requests.RequestException, ValueError, RecursionError) as error:
            raise NoAnswer(f"{method} failed: {error}") from error
        match response:
            case {"error": {"data": str(data)}}:
                raise Reverted(method, data)
            case {"result": result} if result is not None:
                return result
        raise NoAnswer(f"{method} was answered with an error: {str(response)[:300]}")
