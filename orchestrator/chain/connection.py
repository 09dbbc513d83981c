"""The chain's RPC endpoints as one, with web3's errors translated."""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any, get_args

import requests
from eth_utils.crypto import keccak
from web3 import HTTPProvider
from web3.exceptions import Web3Exception
from web3.types import RPCResponse

import contracts.accounts  # noqa: F401  # web3 raises the recursion limit: this puts it back
from contracts import abi
from contracts.codec import signature_of
from contracts.hostile_text import shown
from contracts.rpc_http import AnswerTooLarge, DeadlineSession
from orchestrator.chain.calls import CallData
from orchestrator.chain.endpoints import Endpoints
from orchestrator.chain.ports import CallRefused, ChainError

_SELECTOR_CHARACTERS = 10
"""0x and four bytes."""
_MAY_BE_NULL = frozenset(("eth_getBlockByNumber", "eth_getTransactionByHash", "eth_getTransactionReceipt"))
"""Methods whose result is null for what the endpoint does not know; no other may be null."""
_EXECUTION_REVERTED = 3
"""JSON-RPC's code for it."""

logger = logging.getLogger(__name__)

Request = tuple[str, list[object]]
"""A method of JSON-RPC and its parameters."""


class _Unusable(requests.RequestException):
    """The endpoint belongs to another chain, or gave an answer that its method never has."""


class Connection:
    """Asks each endpoint once and gives up after ``timeout_s``: trying again is the caller's decision.

    An endpoint of another chain than ``chain_id`` is refused; None takes any. Opening does no network I/O.
    """

    def __init__(self, rpc: str | Endpoints, chain_id: int | None, *, timeout_s: float = 10.0) -> None:
        self._endpoints = Endpoints([rpc]) if isinstance(rpc, str) else rpc
        self._providers = [
            HTTPProvider(url, {"timeout": timeout_s}, DeadlineSession(), exception_retry_configuration=None)
            for url in self._endpoints.urls
        ]
        self._chain_id = chain_id
        self._confirmed: set[int] = set()

    def ask(self, method: str, *params: object) -> Any:
        """The result of one JSON-RPC request, as JSON. web3's own methods take several times as long.

        Raises:
            CallRefused: a contract reverted.
            ChainError: no answer, or any other error.
        """
        request, places = (method, list(params)), self._endpoints.in_order()
        with translated_errors():
            (answer,) = self._first_answers(request, places)
        if method == "eth_sendRawTransaction":
            # The first may take it and pass it on to nobody. Twice is harmless.
            for place in places[1:]:
                if not self._endpoints.has_failed(place):
                    with suppress(requests.RequestException):
                        self._first_answers(request, [place])
        return _result(answer)

    def ask_number(self, method: str, *params: object) -> int:
        """As ``ask``, where the result is a number."""
        return _number(self.ask(method, *params))

    def call(self, to: str, data: bytes, block: str = "latest", **fields: str) -> bytes:
        """What a view answers; ``fields`` are more of the call's. Errors as ``ask``."""
        answer = self.ask("eth_call", {"to": to, "data": "0x" + data.hex(), **fields}, block)
        with translated_errors():
            return bytes.fromhex(str(answer).removeprefix("0x"))

    def batch(self, requests_: list[Request]) -> list[Any]:
        """The results of several requests sent as one, in their order. Raises ChainError."""
        return [_result(answer, may_revert=False) for answer in self._answers(requests_)]

    def headers(self, first_block: int, last_block: int) -> list[dict[str, Any]]:
        """The headers of a range of blocks; one request. Raises ChainError, also where one is missing."""
        numbers = range(first_block, last_block + 1)
        found = self.batch([("eth_getBlockByNumber", [hex(number), False]) for number in numbers])
        if None in found:
            raise ChainError(f"the RPC endpoint does not know block {numbers[found.index(None)]}")
        return found

    def estimates(self, sender: str, calls: Sequence[CallData]) -> list[int | CallRefused]:
        """The gas that each call would take in the pending block, or its refusal; one request.

        Raises:
            ChainError: no answer, or one that is neither.
        """
        asked: list[Request] = [
            ("eth_estimateGas", [{"from": sender, **vars(call)}, "pending"]) for call in calls
        ]
        return [_estimate(answer) for answer in self._answers(asked)]

    def _answers(self, batch: list[Request]) -> list[RPCResponse]:
        with translated_errors():
            try:
                return self._first_answers(batch, self._endpoints.in_order()) if batch else []
            except AnswerTooLarge:
                if not (half := len(batch) // 2):
                    raise
                return [*self._answers(batch[:half]), *self._answers(batch[half:])]

    def _first_answers(self, asked: Request | list[Request], places: Sequence[int]) -> list[RPCResponse]:
        """What one endpoint refuses by an error of its own (a limit that is used up, a block that it lacks)
        another may answer. The first refusal counts where none does.
        """
        failures, refusals = [], []
        for place in places:
            try:
                self._require_chain(place)
                answers = _exchange(self._providers[place], asked)
            except requests.RequestException as error:
                if len(self._providers) > 1:
                    logger.warning("the %s fails: %s", self._endpoints.names[place], type(error).__name__)
                self._endpoints.failed(place)
                failures.append(error)
                continue
            if all(each.get("error") is None or _is_revert(each["error"]) for each in answers):
                return answers
            refusals.append(answers)
        if refusals:
            return refusals[0]
        raise failures[-1]

    def _require_chain(self, place: int) -> None:
        if self._chain_id is None or place in self._confirmed:
            return
        found = str(_exchange(self._providers[place], ("eth_chainId", []))[0].get("result"))
        if found.lower() != (expected := hex(self._chain_id)):
            name = self._endpoints.names[place]
            raise _Unusable(f"the {name} is chain {shown(found)}, the deployment's is {expected}")
        self._confirmed.add(place)


def _exchange(provider: HTTPProvider, asked: Request | list[Request]) -> list[RPCResponse]:
    """One endpoint's answers to a request or a batch, each with a result or an error."""
    batch: list[Any] = asked if isinstance(asked, list) else [asked]
    try:
        answers = provider.make_batch_request(batch) if asked is batch else [provider.make_request(*batch[0])]
    except requests.RequestException:
        raise
    except (ValueError, RecursionError, TypeError, AttributeError) as error:
        # web3 parses the answers, and puts them in order by their ids.
        raise _Unusable("an answer is no JSON-RPC") from error
    if not isinstance(answers, list) or [type(answer) for answer in answers] != [dict] * len(batch):
        raise _Unusable("not every request has one answer")
    for (method, _), answer in zip(batch, answers, strict=True):
        if answer.get("error") is None and answer.get("result") is None and method not in _MAY_BE_NULL:
            raise _Unusable(f"{method} has no result")
    return answers


def _is_revert(error: object) -> bool:
    """Whether an answer's error is a contract's, and none of the endpoint's own."""
    return isinstance(error, dict) and (
        isinstance(error.get("data"), str) or error.get("code") == _EXECUTION_REVERTED
    )


def _estimate(answer: RPCResponse) -> int | CallRefused:
    try:
        return _number(_result(answer))
    except CallRefused as refusal:
        return refusal


def _result(answer: RPCResponse, *, may_revert: bool = True) -> Any:
    """What an answer holds. Raises CallRefused, ChainError."""
    error: Any = answer.get("error")
    if error is None:
        return answer.get("result")
    if not (may_revert and _is_revert(error)):
        raise ChainError(f"the RPC endpoint answered with an error: {shown(str(error))}")
    known = _error_names().get(str(error.get("data"))[:_SELECTOR_CHARACTERS])
    raise CallRefused(known or shown(str(error.get("message") or "reverted without a reason")))


def _number(result: Any) -> int:
    if not isinstance(result, str):
        raise ChainError(f"the RPC endpoint gave an unusable answer: {shown(repr(result))} is no number")
    with translated_errors():
        return int(result, 16)


@contextmanager
def translated_errors() -> Iterator[None]:
    """Turn the errors of web3 and its HTTP client, and of reading an answer, into ChainError."""
    try:
        yield
    except (Web3Exception, requests.RequestException) as error:
        raise ChainError(f"the RPC endpoint failed: {shown(str(error))}") from error
    except ValueError as error:  # an answer that is not JSON, or not what the method promises
        raise ChainError(f"the RPC endpoint gave an unusable answer: {shown(str(error))}") from error


def error_name(selector: str) -> str:
    """The name of a custom error, its selector where no contract knows it, empty for the zero selector."""
    return "" if int(selector, 16) == 0 else _error_names().get(selector, selector)


@cache
def _error_names() -> dict[str, str]:
    """Selector → name of every custom error that the deployment's contracts know."""
    return {
        "0x" + keccak(text=signature_of(entry))[:4].hex(): entry["name"]
        for name in get_args(abi.ContractName)
        for entry in abi.load(name).abi
        if entry["type"] == "error"
    }
