"""A monitor of the memory of a federation's server."""

import threading
from typing import Self

from tests.bench._hub import resident_bytes
from tests.support.federation import Federation

_SAMPLE_INTERVAL_S = 0.01
_SAMPLES_PER_SEARCH = 10


class MemoryWatch:
    """Context manager that tracks the peak total resident memory of the server's processes."""

    def __init__(self, federation: Federation) -> None:
        self.peak_bytes = 0
        self._federation = federation
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        while not self._stopped.is_set():
            processes = self._federation.find_processes("server")
            for _ in range(_SAMPLES_PER_SEARCH):
                self.peak_bytes = max(self.peak_bytes, sum(map(_resident_bytes, processes)))
                self._stopped.wait(_SAMPLE_INTERVAL_S)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stopped.set()
        self._thread.join()


def _resident_bytes(pid: int) -> int:
    try:
        return resident_bytes(pid)
    except (OSError, IndexError, ValueError):  # the process has exited
        return 0
