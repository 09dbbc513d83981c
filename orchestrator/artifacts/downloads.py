"""Limits concurrent downloads per account, since each holds a file and a connection."""

import threading
from collections import Counter
from collections.abc import Generator

from collegium.common.web.errors import TooManyRequestsError
from contracts.api.identity import Role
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
        """Stream `chunks` while counting them against the caller's limit of concurrent downloads.

        The first item is an empty chunk, so that the limit can be checked before the response starts. Closing
        the generator ends the download.

        Raises:
            TooManyRequestsError: The caller has reached its limit of concurrent downloads.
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
