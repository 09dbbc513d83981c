"""Reads the hub's server-sent events, resuming after the last received event when the stream breaks."""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Self

import httpx

from collegium.client.session import Session
from collegium.common.hub_errors import HubError, HubUnavailableError
from collegium.common.system.retry import backoff_delay_s
from contracts.api.events import EventResponse

READ_TIMEOUT_S = 45.0
"""The hub sends a heartbeat every 15 s, so a connection that is silent for this long is dead."""
RECONNECT_TIMEOUT_S = 120.0
_INITIAL_RETRY_DELAY_S = 0.2
_MAX_LINE_BYTES = 1 << 20


class Event(EventResponse):
    """An event of the hub with its ``id`` in the stream. IDs only increase."""

    id: int = 0


class EventStream:
    """A reconnecting reader of the hub's event stream.

    Args:
        session: The connection to the hub.
        after: The ID of the last event already seen, or None to start from now.
        for_s: How long to read, or None for no limit.
        reconnect_timeout_s: How long to keep reconnecting during an outage.

    Attributes:
        last_id: The ID after which the stream would resume.
    """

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
        """Yield events in tuples as they arrive, and an empty tuple each time the stream connects.

        Raises:
            HubUnavailableError: The hub was unreachable for ``reconnect_timeout_s``.
            HubRejectedError: The token may not read events.
        """
        while not self._is_over():
            try:
                yield from self._stream()
            except HubUnavailableError as error:
                self._wait(error)
            else:
                self._wait(HubUnavailableError("the hub closed the event stream"))

    def close(self) -> None:
        """End ``batches`` at the next event or heartbeat. Thread-safe."""
        self._end_s = -math.inf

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
                    if name in ("id", "data"):  # A hostile hub could send endless other fields.
                        fields[name] = value.removeprefix(" ")
                    continue
                if "id" in fields:  # A heartbeat has none.
                    self.last_id, events = _parse_event(fields)
                    yield events
                fields = {}

    def _wait(self, error: HubUnavailableError) -> None:
        """Back off before reconnecting, or raise ``error`` if the outage has lasted too long."""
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


class EventWatcher:
    """Follows the hub's events in a thread, so that a loop can sleep until the hub's state has changed.

    A new or lost connection also counts as a change, because events may have been missed. Use it as a
    context manager.

    Args:
        connect: Returns a session with the hub. It may raise ``HubError``, and is called again after errors.
        is_relevant: Selects the events that count as a change.
    """

    def __init__(self, connect: Callable[[], Session], is_relevant: Callable[[Event], bool]) -> None:
        self._connect, self._is_relevant = connect, is_relevant
        self._changed, self._closed = threading.Event(), threading.Event()
        self._stream: EventStream | None = None

    def __enter__(self) -> Self:
        threading.Thread(target=self._follow, name="hub events", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        if self._stream is not None:
            self._stream.close()

    def wait(self, timeout_s: float) -> bool:
        """Return True as soon as there is a change since the last call, or False after the timeout."""
        if has_changed := self._changed.wait(timeout_s):
            self._changed.clear()
        return has_changed

    def _follow(self) -> None:
        failures = 0
        while not self._closed.is_set():
            # The caller's own requests fail in the same way, and it reports that.
            with suppress(HubError):
                self._stream = EventStream(self._connect(), reconnect_timeout_s=0)
                for events in self._stream.batches():
                    if self._closed.is_set():
                        return
                    failures = 0
                    if not events or any(map(self._is_relevant, events)):
                        self._changed.set()
            if not failures:
                self._changed.set()
            failures += 1
            self._closed.wait(backoff_delay_s(failures, _INITIAL_RETRY_DELAY_S))


def _parse_event(fields: dict[str, str]) -> tuple[int, tuple[Event, ...]]:
    """Return the ID of a server-sent event, and the event itself unless it has no data."""
    try:
        number = int(fields["id"])
        if "data" not in fields:
            return number, ()
        return number, (Event.model_validate_json(fields["data"]).model_copy(update={"id": number}),)
    except ValueError as error:
        raise HubUnavailableError("the hub's event stream cannot be parsed") from error


def _lines(response: httpx.Response) -> Iterator[str]:
    """Split the stream at line feeds only, not at the other Unicode line breaks."""
    rest = b""
    for chunk in response.iter_bytes():
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > _MAX_LINE_BYTES:
            raise HubUnavailableError("the hub's event stream has a line that is too long")
        for line in lines:
            yield line.decode(errors="replace").removesuffix("\r")
