"""Limits concurrent downloads per account, since each holds a file and a connection."""

import threading
from collections import Counter
from collections.abc import Generator

from contracts.api.identity import Role
from orchestrator.common.errors import TooManyRequestsError
from orchestrator.web.access.principal import Principal

MAX_PER_PRINCIPAL: dict[Role, int] = {"admin": 512, "coordinator": 512, "operator": 32, "auditor": 32}
_LATER_S = 5


class Downloads:
    """Counts the downloads in progress. Thread-safe."""

    def __init__(self) -> None:
        self._per_account = Counter[str]()
        # Chunks are read in worker threads.
        self._lock = threading.Lock()

    def limit(self, principal: Principal, chunks: Generator[bytes]) -> Generator[bytes]:
        """Yield an empty chunk once the download has a slot, then `chunks`. Closing frees the slot.

        Raises:
            TooManyRequestsError: The principal has reached its limit of concurrent downloads.
        """
        account, limit = principal.account, MAX_PER_PRINCIPAL[principal.role]
        with self._lock:
            if self._per_account[account] >= limit:
                raise TooManyRequestsError(f"at most {limit} concurrent downloads are allowed", _LATER_S)
            self._per_account[account] += 1
        try:
            yield b""
            yield from chunks
        finally:
            with self._lock:
                self._per_account[account] -= 1
                if not self._per_account[account]:
                    del self._per_account[account]
