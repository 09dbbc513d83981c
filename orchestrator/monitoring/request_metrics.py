"""Middleware that counts and times requests, and logs those that write or fail.

Log lines for unauthenticated clients are rate limited. The first line of the next minute reports how many
were suppressed.
"""

import logging
import time
from time import monotonic

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from orchestrator.monitoring.metrics import Metrics
from orchestrator.web.authorization import get_operation_id

_READS = ("GET", "HEAD", "OPTIONS")
_METHODS = (*_READS, "POST", "PUT", "PATCH", "DELETE")

MAX_ANONYMOUS_LOG_LINES = 600
"""Per minute and process."""
_MINUTE_S = 60.0

logger = logging.getLogger(__name__)


class RequestMetricsMiddleware:
    """Records requests by operation id, never by path: clients choose paths, which may hold secrets."""

    def __init__(self, app: ASGIApp, metrics: Metrics) -> None:
        self._app = app
        self._metrics = metrics
        self._minute_ends_s = 0.0
        self._anonymous = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        began_s = time.perf_counter()
        status, responded_s = 0, 0.0

        async def send_observed(message: Message) -> None:
            nonlocal status, responded_s
            if message["type"] == "http.response.start":
                status, responded_s = message["status"], time.perf_counter()
            await send(message)

        try:
            await self._app(scope, receive, send_observed)
        except BaseException:
            # An outer middleware sends the 500 response, unless the client has disconnected.
            if not responded_s:
                status, responded_s = 500, time.perf_counter()
            raise
        finally:
            if responded_s:
                self._observe(scope, status, responded_s - began_s)

    def _observe(self, scope: Scope, status: int, taken_s: float) -> None:
        operation = get_operation_id(scope)
        self._metrics.requests.labels(operation, f"{status // 100}xx").inc()
        self._metrics.latency_s.labels(operation).observe(taken_s)
        method = scope["method"]
        if status >= 400 or method not in _READS:
            facts: dict[str, object] = {
                "operation": operation,
                "method": method if method in _METHODS else "other",
                "status": status,
                "milliseconds": round(1000 * taken_s, 1),
            }
            is_known = scope.get("state", {}).get("principal") is not None
            if is_known or self._may_write(facts):
                logger.info("request", extra=facts)

    def _may_write(self, facts: dict[str, object]) -> bool:
        """Apply the log rate limit, and add the number of suppressed lines to a minute's first line."""
        now_s = monotonic()
        if now_s >= self._minute_ends_s:
            if self._anonymous > MAX_ANONYMOUS_LOG_LINES:
                facts["suppressed_lines"] = self._anonymous - MAX_ANONYMOUS_LOG_LINES
            self._anonymous, self._minute_ends_s = 0, now_s + _MINUTE_S
        self._anonymous += 1
        return self._anonymous <= MAX_ANONYMOUS_LOG_LINES
