"""Asks one chain at one or several endpoints: what one of them cannot answer, another is asked."""

import logging
import math
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from collegium.chain.endpoint import MAX_ANSWER_BYTES, Endpoint, Learned, Request
from collegium.chain.errors import CallRefused, ChainError, NoAnswer, QuotaUsedUp, RpcRefused
from collegium.chain.values import data_bytes, fields, quantity
from collegium.http.retry import FIRST_PAUSE_S, LONGEST_PAUSE_S

TIMEOUT_S = 10.0
_AVOIDED_S = 30.0
"""How long an endpoint that did not answer is asked only after the others."""
_ORDINALS = ("first", "second", "third", "fourth")
_DATE_LAG_S = 2.0
"""HTTP's dates have whole seconds, and servers renew them once a second."""

_SELECTOR_CHARACTERS = len("0x12345678")

logger = logging.getLogger(__name__)


class Endpoints:
    """One chain's endpoints, and the order in which they are asked.

    ``names`` go by the place, for where not even a host may be shown.
    """

    def __init__(self, urls: Sequence[str | Endpoint], max_bytes: int = MAX_ANSWER_BYTES) -> None:
        self.all = tuple(Endpoint(each, max_bytes) if isinstance(each, str) else each for each in urls)
        self.names = tuple(f"{ordinal} RPC endpoint" for ordinal in _ORDINALS[: len(self.all)])
        self._faulty: frozenset[Endpoint] = frozenset()
        self._failed_until_s: dict[Endpoint, float] = {}

    def avoid(self, names: Iterable[str]) -> None:
        """Ask these only when no other answers."""
        self._faulty = frozenset(self.all[self.names.index(name)] for name in names)

    def failed(self, endpoint: Endpoint) -> None:
        """Note that one did not answer."""
        self._failed_until_s[endpoint] = time.monotonic() + _AVOIDED_S

    def has_failed(self, endpoint: Endpoint) -> bool:
        """Whether one did not answer a moment ago."""
        return self._failed_until_s.get(endpoint, -math.inf) > time.monotonic()

    def in_order(self) -> list[Endpoint]:
        """The best first."""
        return sorted(self.all, key=lambda each: (each in self._faulty, self.has_failed(each)))


class Rpc:
    """The chain ``chain_id`` (None: any). Making it does no network I/O; every method may raise ChainError.

    One exchange takes ``timeout_s`` at most, and for as long a quota is waited for. After any other failure
    the endpoints are asked again for ``patience_s``.
    """

    def __init__(
        self,
        endpoints: str | Endpoints,
        chain_id: int | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        patience_s: float = 0.0,
    ) -> None:
        self.endpoints = Endpoints([endpoints]) if isinstance(endpoints, str) else endpoints
        self.gives_logs_by_hash = Learned(True)
        self._chain_id = chain_id
        self._timeout_s = timeout_s
        self._patience_s = patience_s
        self._confirmed: set[Endpoint] = set()
        self._last_asked = self.endpoints.all[0]

    def ask(self, method: str, *parameters: object, is_patient: bool = True) -> Any:
        """The result of one request, as JSON. Raises CallRefused where a contract reverted."""
        request = (method, parameters)
        (answer,) = self._answers([request], self._patience_s if is_patient else 0.0)
        if method == "eth_sendRawTransaction":
            # The first may take it and pass it on to nobody. Twice is harmless.
            taken_by = self._last_asked
            for endpoint in self.endpoints.all:
                if endpoint is not taken_by and not self.endpoints.has_failed(endpoint):
                    with suppress(ChainError):
                        self._answers_of(endpoint, [request])
        return _result(answer)

    def number(self, method: str, *parameters: object) -> int:
        """As ``ask``, where the result is a number."""
        return quantity(self.ask(method, *parameters), f"answer to {method}")

    def call(self, to: str, data: bytes, block: str = "latest", **more: str) -> bytes:
        """What a view answers; ``more`` are fields of the call. Errors as ``ask``."""
        result = self.ask("eth_call", {"to": to, "data": "0x" + data.hex(), **more}, block)
        return data_bytes(result, "answer to eth_call")

    def batch(self, requests: Sequence[Request]) -> list[Any]:
        """The results of many requests, in their order and in few exchanges. Errors as ``ask``."""
        return [_result(answer) for answer in self._all_answers(requests)]

    def estimates(self, calls: Iterable[dict[str, Any]]) -> list[int | CallRefused]:
        """The gas that each call would take in the next block, or the contract's refusal.

        An estimate runs a call many times. So of calls of one function and one size only
        the first is estimated, and its gas stands for all; the others are run once, to see who is refused.
        """
        calls = list(calls)
        kinds = [(call["to"], call["data"][:_SELECTOR_CHARACTERS], len(call["data"])) for call in calls]
        firsts = [kinds.index(kind) for kind in kinds]
        methods = ["eth_estimateGas" if first == place else "eth_call" for place, first in enumerate(firsts)]
        answers = self._all_answers(
            [(method, (call, "pending")) for method, call in zip(methods, calls, strict=True)]
        )
        found: list[int | CallRefused] = []
        for call, answer, first in zip(calls, answers, firsts, strict=True):
            if isinstance(answer, CallRefused):
                found.append(answer)
                continue
            if isinstance(answers[first], CallRefused):
                (answers[first],) = self._all_answers([("eth_estimateGas", (call, "pending"))])
            gas = answers[first]
            found.append(gas if isinstance(gas, CallRefused) else quantity(gas, "estimate"))
        return found

    def head(self) -> dict[str, Any]:
        """The newest block's header."""
        return fields(self.ask("eth_getBlockByNumber", "latest", False), "newest block")

    def headers(self, numbers: Sequence[int]) -> list[dict[str, Any]]:
        """The headers of blocks. Raises ChainError also where one is missing."""
        found = self.batch([("eth_getBlockByNumber", (hex(number), False)) for number in numbers])
        for number, header in zip(numbers, found, strict=True):
            if header is None:
                raise ChainError(f"the RPC endpoint does not know block {number}")
            if quantity(fields(header, "block").get("number"), "number of a block") != number:
                raise ChainError(f"the RPC endpoint gave another block than {number}, which was asked for")
        return found

    def clock_ahead_s(self) -> float:
        """How far this machine's clock is ahead of the chain's; negative: behind it.

        The chain's time is at least its newest block's. An old block may be that of an idle chain, so this
        machine counts as ahead only as far as it is ahead of the endpoint's own clock too.
        """
        sealed_unix_s = quantity(self.head().get("timestamp"), "time of a block")
        now_unix_s, told_unix_s = time.time(), self._last_asked.answered_unix_s
        at_most_unix_s = now_unix_s if told_unix_s is None else min(now_unix_s, told_unix_s + _DATE_LAG_S)
        return now_unix_s - max(sealed_unix_s, at_most_unix_s)

    def _all_answers(self, requests: Sequence[Request]) -> list[Any]:
        answers: list[Any] = []
        while len(answers) < len(requests):
            answers += self._answers(requests[len(answers) :], self._patience_s)
        return answers

    def _answers(self, requests: Sequence[Request], patience_s: float) -> list[Any]:
        """Results, or refusals of contracts, for the first of the requests."""
        began_s, pause_s = time.monotonic(), FIRST_PAUSE_S
        while True:
            failures: list[ChainError] = []
            for endpoint in self.endpoints.in_order():
                try:
                    return self._answers_of(endpoint, requests)
                except ChainError as error:
                    failures.append(error)
            spent_s = time.monotonic() - began_s
            quota_s = min((each.wait_s for each in failures if isinstance(each, QuotaUsedUp)), default=None)
            if quota_s is not None and spent_s + quota_s <= max(patience_s, self._timeout_s):
                time.sleep(quota_s)
            elif quota_s is None and spent_s + pause_s <= patience_s:
                time.sleep(pause_s)
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
            else:
                # A refusal says more than silence does.
                raise next((each for each in failures if isinstance(each, RpcRefused)), failures[0])

    def _answers_of(self, endpoint: Endpoint, requests: Sequence[Request]) -> list[Any]:
        try:
            self._require_chain(endpoint)
            answers = endpoint.answer(requests, self._timeout_s)
        except ChainError as error:
            if len(self.endpoints.all) > 1 and not self.endpoints.has_failed(endpoint):
                logger.warning("another RPC endpoint is asked first: %s", error)
            self.endpoints.failed(endpoint)
            raise
        for answer in answers:
            if isinstance(answer, RpcRefused):
                raise answer
        self._last_asked = endpoint
        return answers

    def _require_chain(self, endpoint: Endpoint) -> None:
        if self._chain_id is None or endpoint in self._confirmed:
            return
        (answer,) = endpoint.answer([("eth_chainId", ())], self._timeout_s)
        if isinstance(answer, RpcRefused):
            # No smaller request would fare better.
            raise NoAnswer(str(answer))
        if (found := quantity(answer, "chain id")) != self._chain_id:
            raise ChainError(
                f"the RPC endpoint at {endpoint.host} is chain {found}, the deployment's is "
                f"{self._chain_id}; name an endpoint of that chain"
            )
        self._confirmed.add(endpoint)


def _result(answer: Any) -> Any:
    if isinstance(answer, CallRefused):
        raise answer
    return answer
