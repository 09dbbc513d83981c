"""Following the hub's events: a stream that breaks is taken up again after the last event that came."""

import math
import time
from collections.abc import Iterator

import httpx

from collegium.client.errors import HubUnavailableError
from collegium.client.session import Session
from collegium.system.retry import backoff_delay_s
from contracts.api.events import EventResponse

READ_TIMEOUT_S = 45.0
"""The hub says every 15 s that it is there; a connection that is silent for longer is dead."""
RECONNECT_TIMEOUT_S = 120.0
_INITIAL_RETRY_DELAY_S = 0.2
_MAX_LINE_BYTES = 1 << 20


class Event(EventResponse):
    """Something that happened, with its number in the stream; numbers only grow."""

    id: int = 0


class EventStream:
    """Reads the stream; ``last_id`` is the last event's number, or that of the one before the first."""

    def __init__(
        self,
        session: Session,
        after: int | None = None,
        *,
        for_s: float | None = None,
        reconnect_timeout_s: float = RECONNECT_TIMEOUT_S,
    ) -> None:
        self.last_id = after
        self._session = session
        self._end_s = math.inf if for_s is None else time.monotonic() + for_s
        self._reconnect_timeout_s = reconnect_timeout_s
        self._lost_since_s: float | None = None
        self._failures = 0

    def batches(self) -> Iterator[tuple[Event, ...]]:
        """Events as they come; nothing, ``()``, whenever the stream has begun, also when it begins again.

        Ends after ``for_s``.

        Raises:
            HubUnavailableError: the hub did not answer for ``patience_s``.
            HubRejectedError: it does not let this token follow.
        """
        while not self._is_over():
            try:
                yield from self._stream()
            except HubUnavailableError as error:
                self._wait(error)
            else:
                self._wait(HubUnavailableError("the hub ended the stream of events"))

    def _stream(self) -> Iterator[tuple[Event, ...]]:
        headers = {} if self.last_id is None else {"Last-Event-ID": str(self.last_id)}
        timeout = httpx.Timeout(min(READ_TIMEOUT_S, self._left_s()))
        with self._session.stream("GET", "/v1/events", headers=headers, timeout=timeout) as response:
            fields: dict[str, str] = {}
            for line in _lines(response):
                if self._is_over():
                    return
                self._lost_since_s, self._failures = None, 0
                if line:
                    name, _, value = line.partition(":")
                    fields[name] = value.removeprefix(" ")
                    continue
                event, fields = self._event(fields), {}
                if event is not None:
                    yield event

    def _event(self, fields: dict[str, str]) -> tuple[Event, ...] | None:
        """What a block of fields says; None for a sign of life."""
        if "id" not in fields:
            return None
        try:
            number = int(fields["id"])
            if "data" not in fields:
                self.last_id = number
                return ()
            event = Event.model_validate_json(fields["data"]).model_copy(update={"id": number})
        except ValueError as error:
            raise HubUnavailableError("the hub's stream of events cannot be read") from error
        self.last_id = number
        return (event,)

    def _wait(self, error: HubUnavailableError) -> None:
        """Let some time pass before the next attempt. Raises the error when the hub was away for too long."""
        now_s = time.monotonic()
        if self._is_over():
            return
        if self._lost_since_s is None:
            self._lost_since_s = now_s
        elif now_s - self._lost_since_s >= self._reconnect_timeout_s:
            raise error
        self._failures += 1
        time.sleep(min(backoff_delay_s(self._failures, _INITIAL_RETRY_DELAY_S), self._left_s()))

    def _is_over(self) -> bool:
        return time.monotonic() >= self._end_s

    def _left_s(self) -> float:
        return max(0.01, self._end_s - time.monotonic())


def _lines(response: httpx.Response) -> Iterator[str]:
    """The stream's lines; only a line feed ends one, whatever else the text holds."""
    rest = b""
    for chunk in response.iter_bytes():
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > _MAX_LINE_BYTES:
            raise HubUnavailableError("the hub's stream of events has a line without an end")
        for line in lines:
            yield line.decode(errors="replace").removesuffix("\r")
