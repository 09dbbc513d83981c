"""A deadline for a whole HTTP request, however slowly the peer responds.

The timeouts of HTTP libraries apply to each socket operation, so a peer that sends one byte every few seconds
could block a caller forever. Here each operation gets only the time that remains.
"""

import math
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import httpcore

_CHUNK_BYTES = 1 << 14
_deadline_s = ContextVar("deadline", default=math.inf)


@contextmanager
def deadline(seconds: float) -> Iterator[None]:
    """Limit the total time of this thread's HTTP requests inside the ``with`` block to ``seconds``.

    Applies only to connections that are made through ``DeadlineBackend``.
    """
    token = _deadline_s.set(time.monotonic() + seconds)
    try:
        yield
    finally:
        _deadline_s.reset(token)


class DeadlineBackend(httpcore.SyncBackend):
    """httpcore network backend whose connections honour the caller's ``deadline``."""

    def connect_tcp(
        self, host: str, port: int, timeout: float | None = None, *more: Any, **options: Any
    ) -> httpcore.NetworkStream:
        """Open a TCP connection whose operations all time out at the end of the enclosing ``deadline``.

        Args:
            host: The server's host name or IP address.
            port: The server's port.
            timeout: Seconds allowed for connecting; shortened to the time that is left.
            *more: Passed to httpcore.
            **options: Passed to httpcore.
        """
        left_s = _remaining_s(timeout, httpcore.ConnectTimeout)
        return _Stream(super().connect_tcp(host, port, left_s, *more, **options))


class _Stream(httpcore.NetworkStream):
    def __init__(self, stream: httpcore.NetworkStream) -> None:
        self._stream = stream

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._stream.read(max_bytes, _remaining_s(timeout, httpcore.ReadTimeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        for at in range(0, len(buffer), _CHUNK_BYTES):
            self._stream.write(buffer[at : at + _CHUNK_BYTES], _remaining_s(timeout, httpcore.WriteTimeout))

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore.NetworkStream:
        # Python applies this timeout to the whole handshake.
        left_s = _remaining_s(timeout, httpcore.ConnectTimeout)
        return _Stream(self._stream.start_tls(ssl_context, server_hostname, left_s))

    def close(self) -> None:
        self._stream.close()

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)


def _remaining_s(timeout_s: float | None, over: type[httpcore.TimeoutException]) -> float | None:
    left_s = min(_deadline_s.get() - time.monotonic(), math.inf if timeout_s is None else timeout_s)
    if left_s <= 0:
        raise over("timed out")
    return None if math.isinf(left_s) else left_s
