"""Artifacts on their way out: a few of each member at a time, for each holds a file and a connection."""

import threading
from collections import Counter
from collections.abc import Generator

from contracts.api.identity import Role
from orchestrator.common.errors import TooManyRequestsError
from orchestrator.web.access.principal import Principal

MAX_OF_ONE: dict[Role, int] = {"admin": 512, "coordinator": 512, "operator": 32, "auditor": 32}
_LATER_S = 5


class Downloads:
    """Counts them, from the first piece to the last."""

    def __init__(self) -> None:
        self._of_one = Counter[str]()
        # The pieces are read by threads.
        self._lock = threading.Lock()

    def counted(self, principal: Principal, pieces: Generator[bytes]) -> Generator[bytes]:
        """Yield an empty piece once the download has a slot, then ``pieces``; closing frees the slot.

        Raises:
            TooManyRequestsError: The principal has reached its limit of concurrent downloads.
        """
        account, most = principal.account, MAX_OF_ONE[principal.role]
        with self._lock:
            if self._of_one[account] >= most:
                raise TooManyRequestsError(f"you read {most} artifacts already; wait for one", _LATER_S)
            self._of_one[account] += 1
        try:
            yield b""
            yield from pieces
        finally:
            with self._lock:
                self._of_one[account] -= 1
                if not self._of_one[account]:
                    del self._of_one[account]
