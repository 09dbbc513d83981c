"""A PostgreSQL connection with a client-side response timeout."""

from typing import Any, TypeVar

import psycopg
from psycopg.abc import PQGen

RESPONSE_TIMEOUT_S = 60.0
"""Far longer than any of the hub's statements takes. Migrations run without this timeout."""
_POLL_INTERVAL_S = 0.1

_Result = TypeVar("_Result")


class TimeoutConnection(psycopg.Connection[Any]):
    """A connection that closes itself if the server does not respond in time.

    TCP keepalives detect a dead machine, but not a server process that is suspended or blocked on its disk.
    """

    response_timeout_s = RESPONSE_TIMEOUT_S

    def wait(
        self, gen: PQGen[_Result], interval: float = _POLL_INTERVAL_S, timeout: float | None = None
    ) -> _Result:
        """Run psycopg's `wait` with a default timeout.

        Args:
            gen: psycopg's generator for the pending operation.
            interval: Polling interval in seconds.
            timeout: Timeout in seconds; `response_timeout_s` if None.

        Raises:
            psycopg.OperationalError: The server did not respond in time. The connection is closed.
        """
        deadline_s = self.response_timeout_s if timeout is None else timeout
        try:
            return super().wait(gen, interval, deadline_s)
        except psycopg.errors._WaitTimeout as error:
            # Closing the connection makes the server roll back.
            self.pgconn.finish()
            raise psycopg.OperationalError(f"the database did not respond within {deadline_s:g} s") from error
