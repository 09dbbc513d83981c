"""One RPC endpoint: a bounded exchange with it, and what it was found unable to do.

An answer is bounded in time, size and depth. It is not compressed, and no redirect is followed.
"""

import json
import math
import re
import sys
import time
import weakref
from collections.abc import Sequence
from contextlib import closing, suppress
from email.utils import parsedate_to_datetime
from typing import Any, Generic, TypeVar

import httpx

from collegium.chain.address import Address
from collegium.chain.errors import CallRefused, ChainError, NoAnswer, QuotaUsedUp, RpcRefused, TimedOut
from collegium.chain.reverts import revert_reason
from collegium.http.client import UNCOMPRESSED, Transport, uncompressed_chunks
from collegium.http.deadline import deadline
from contracts.sanitize import shown

MAX_ANSWER_BYTES = 128 << 20
"""More than the logs of any one block."""
MAX_IN_A_BATCH = 100
LEARNED_FOR_S = 600.0
_MAX_RECURSION = 2_000
"""Python's own limit, roughly; libraries raise it so far that deeply nested JSON ends the process."""
_MAX_SAID_CHARACTERS = 4_000
_FIRST_REST_S = 0.1
_LONGEST_GUESS_S = 4.0
"""Where a provider does not say how long its quota is used up, nobody waits for a longer rest."""
_LONGEST_REST_S = 60.0
"""Whatever it said, a provider is asked again after this: somebody may have paid meanwhile."""
_HEADERS = {"Content-Type": "application/json", "User-Agent": "collegium", **UNCOMPRESSED}
_MAY_BE_NULL = frozenset(("eth_getBlockByNumber", "eth_getTransactionByHash", "eth_getTransactionReceipt"))
"""Methods whose result is null for what the endpoint does not know; no other of ``eth_`` may be null."""
_AWAY = (502, 503, 504)
# Providers have no codes in common for these: -32005 is a quota here, and too many logs there.
_OF_QUOTA = re.compile(
    r"rate.?limit|request (count|limit|rate)|too many requests|quota|daily|per second", re.I
)
_OF_BATCH = re.compile(r"batch|response too large", re.I)

Request = tuple[str, Sequence[object]]
"""A method of JSON-RPC and its parameters."""
Value = TypeVar("Value")


class Learned(Generic[Value]):
    """What an endpoint can do. It is forgotten after a while: one bad moment must not slow all after it."""

    def __init__(self, usual: Value) -> None:
        self._usual = self._found = usual
        self._until_s = -math.inf

    @property
    def value(self) -> Value:
        """What was found lately, else the usual."""
        return self._found if time.monotonic() < self._until_s else self._usual

    def learn(self, found: Value) -> None:
        """Take note."""
        if found != self.value:
            self._found, self._until_s = found, time.monotonic() + LEARNED_FOR_S


class Endpoint:
    """One address of a chain's node. Making it does no network I/O."""

    def __init__(self, url: str, max_bytes: int = MAX_ANSWER_BYTES) -> None:
        self._address = Address(url)
        self.host = self._address.host
        self.max_in_a_batch = Learned(MAX_IN_A_BATCH)
        self.knows_pending = Learned(True)
        self._who = f"the RPC endpoint at {self.host}"
        self._max_bytes = max_bytes
        self._date = ""
        self._quota_refusals = 0
        self._rests_until_s = self._quota_back_s = -math.inf
        self._transport = Transport()
        # A watcher makes one for every check.
        weakref.finalize(self, self._transport.close)

    @property
    def answered_unix_s(self) -> float | None:
        """The time of its last answer by its own clock, in whole seconds; None where it does not say."""
        return _unix_s(self._date)

    def answer(self, requests: Sequence[Request], timeout_s: float) -> list[Any]:
        """Answers to the first of the requests, as many as it takes at once and at least one.

        Each is a result, a CallRefused or an RpcRefused. ``timeout_s`` is for each exchange.

        Raises:
            NoAnswer: there is none.
        """
        requests = requests[: self.max_in_a_batch.value]
        if not any("pending" in parameters for _, parameters in requests):
            return self._as_many_as_it_takes(requests, timeout_s)
        # Twice: the newest block can refuse a call that the pending one takes, so one failure is no reason.
        for _ in range(2 if self.knows_pending.value else 0):
            answers = self._as_many_as_it_takes(requests, timeout_s)
            if not any(isinstance(each, RpcRefused) for each in answers):
                return answers
        answers = self._as_many_as_it_takes([*map(_without_pending, requests)], timeout_s)
        if not any(isinstance(each, RpcRefused) for each in answers):
            self.knows_pending.learn(False)
        return answers

    def _as_many_as_it_takes(self, requests: Sequence[Request], timeout_s: float) -> list[Any]:
        if time.monotonic() < self._rests_until_s:
            raise self._quota_error()
        count = len(requests)
        while True:
            try:
                answers = self._exchange(requests[:count], timeout_s)
            except RpcRefused as refusal:
                if count == 1:
                    return [refusal]
                count //= 2
                continue
            except (TimedOut, QuotaUsedUp) as error:
                # A batch may be more than it does in time, or than its quota for a second.
                if count > 1 and (isinstance(error, TimedOut) or self._quota_refusals > 1):
                    self.max_in_a_batch.learn(count // 2)
                raise
            if count < len(requests):
                self.max_in_a_batch.learn(count)
            self._quota_refusals = 0
            return answers

    def _exchange(self, requests: Sequence[Request], timeout_s: float) -> list[Any]:
        """Raises RpcRefused: it refuses them as a whole. Raises NoAnswer."""
        asked = [
            {"jsonrpc": "2.0", "id": number, "method": method, "params": parameters}
            for number, (method, parameters) in enumerate(requests, start=1)
        ]
        is_batch = len(asked) > 1
        response, body = self._post(asked if is_batch else asked[0], timeout_s)
        said = _parsed(body)
        listed = said if is_batch and isinstance(said, list) else [said]
        objects = [each for each in listed if isinstance(each, dict)]
        by_id = {each["id"]: each for each in objects if type(each.get("id")) is int}
        answers = []
        for number, (method, _) in enumerate(requests, start=1):
            # An error about the whole request has no id.
            found = by_id.get(number) or next((each for each in objects if each.get("error")), {})
            error, is_its_own = found.get("error"), number in by_id or not is_batch
            if error is None:
                may_be_null = method in _MAY_BE_NULL or not method.startswith("eth_")
                if "result" not in found or (found["result"] is None and not may_be_null):
                    raise self._unanswered(method, response.status_code, is_batch)
                answers.append(found["result"])
                continue
            words = self._words_of(error)
            if is_its_own and (reason := revert_reason(method, error)) is not None:
                answers.append(CallRefused(reason or words))
            elif is_batch and _OF_BATCH.search(words):
                raise RpcRefused(f"{self._who} refused a batch: {words}")
            elif _OF_QUOTA.search(words) or (isinstance(error, dict) and error.get("code") == 429):
                if answers:
                    break
                raise self._rest(response)
            elif not is_its_own:
                raise RpcRefused(f"{self._who} refused a batch: {words}")
            else:
                answers.append(
                    RpcRefused(f"{self._who} refused {method}: {words}{_hint(response.status_code)}")
                )
        return answers

    def _post(self, asked: object, timeout_s: float) -> tuple[httpx.Response, bytearray]:
        if self._address.url is None:
            raise NoAnswer(
                "the RPC endpoint's address is wrong; write it as https://HOST/PATH, with @ as %40"
            )
        # Not by httpx's Client, which writes whole addresses into the log.
        request = httpx.Request(
            "POST", self._address.url, headers=_HEADERS | self._address.headers, json=asked
        )
        body = bytearray()
        try:
            with deadline(timeout_s), closing(self._transport.handle_request(request)) as response:
                for chunk in uncompressed_chunks(response):
                    body += chunk
                    if len(body) > self._max_bytes:
                        raise RpcRefused(f"the answer of {self._who} has more than {self._max_bytes} bytes")
        except httpx.HTTPError as error:
            kind = TimedOut if isinstance(error, httpx.ReadTimeout) else NoAnswer
            raise kind(f"the RPC endpoint failed: {error}") from None
        self._date = response.headers.get("Date", "")
        if response.status_code == httpx.codes.TOO_MANY_REQUESTS:
            raise self._rest(response)
        if response.is_redirect:
            raise NoAnswer(
                f"{self._who} answers with a redirect, which is not followed; name the last address"
            )
        if response.status_code in _AWAY:
            raise NoAnswer(f"{self._who} is away or busy (HTTP {response.status_code})")
        return response, body

    def _unanswered(self, method: str, status: int, is_batch: bool) -> ChainError:
        kind = RpcRefused if is_batch or status != httpx.codes.OK else NoAnswer
        where = f"HTTP {status} of {self.host}"
        return kind(f"the RPC endpoint gave no usable answer to {method} ({where}){_hint(status)}")

    def _words_of(self, error: object) -> str:
        message = error.get("message") if isinstance(error, dict) else error
        if not isinstance(message, str) or not message:
            return "it gives no reason"
        return shown(self._address.without_secrets(message[:_MAX_SAID_CHARACTERS]))

    def _rest(self, response: httpx.Response) -> QuotaUsedUp:
        """Leave the provider alone for as long as it says, else for a time that grows."""
        rest_s = _FIRST_REST_S * 2 ** min(self._quota_refusals, 10)
        self._quota_refusals += 1
        wait_s = rest_s if rest_s <= _LONGEST_GUESS_S else math.inf
        told = response.headers.get("Retry-After", "").strip()
        if re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", told):
            wait_s = rest_s = max(float(told), _FIRST_REST_S)
        elif (until_unix_s := _unix_s(told)) is not None:
            wait_s = rest_s = max(until_unix_s - (self.answered_unix_s or time.time()), _FIRST_REST_S)
        self._quota_back_s = time.monotonic() + wait_s
        self._rests_until_s = time.monotonic() + min(rest_s, _LONGEST_REST_S)
        return self._quota_error()

    def _quota_error(self) -> QuotaUsedUp:
        wait_s = max(self._quota_back_s - time.monotonic(), 0.0)
        how_long = "" if math.isinf(wait_s) else f" for {math.ceil(wait_s)} s"
        return QuotaUsedUp(
            f"the quota of {self._who} is used up{how_long}; wait, get a larger one, or name another",
            wait_s,
        )


def _without_pending(request: Request) -> Request:
    method, parameters = request
    if method == "eth_estimateGas":
        # Some take no block at all here.
        return method, parameters[:1]
    return method, ["latest" if each == "pending" else each for each in parameters]


def _hint(status: int) -> str:
    if status in (401, 403):
        return "; check the key in its address"
    return "; check the path of its address" if status in (404, 405) else ""


def _parsed(body: bytearray) -> object:
    """None for what is no JSON."""
    before = sys.getrecursionlimit()
    sys.setrecursionlimit(min(before, _MAX_RECURSION))
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None
    finally:
        sys.setrecursionlimit(before)


def _unix_s(http_date: str) -> float | None:
    with suppress(ValueError, OverflowError):
        return parsedate_to_datetime(http_date).timestamp()
    return None
