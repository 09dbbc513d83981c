"""Monitors that observe an inner round from outside: its timeline and the server's memory."""

import json
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.bench._hub import resident_bytes
from tests.support.federation import Federation
from tier_local.job.controller import WORK_FOLDER
from tier_local.job.exchange import OUTCOME_FILE

_SAMPLE_INTERVAL_S = 0.01


class _Watch:
    """Context manager that calls ``sample`` periodically in a background thread."""

    def __init__(self) -> None:
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def sample(self) -> None:
        """Take one sample."""
        raise NotImplementedError

    def _run(self) -> None:
        while not self._stopped.wait(_SAMPLE_INTERVAL_S):
            self.sample()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopped.set()
        self._thread.join()


class MemoryWatch(_Watch):
    """Tracks the peak total resident memory of the server's processes, which may start and exit."""

    def __init__(self, federation: Federation) -> None:
        super().__init__()
        self.peak_bytes = 0
        self.peak_while_aggregating_bytes = 0
        """Peak while the job process sends tasks, receives replies and aggregates them."""
        self._server = federation.kits["server"].folder
        self._processes: Callable[[], Sequence[int]] = lambda: federation.find_processes("server")
        self._known: Sequence[int] = ()
        self._next_search_s = 0.0

    def sample(self) -> None:
        """Sum the processes' memory; refresh the process list ten times per second."""
        if time.monotonic() >= self._next_search_s:
            self._known = self._processes()
            self._next_search_s = time.monotonic() + 0.1
        held_bytes = sum(map(_resident_bytes, self._known))
        self.peak_bytes = max(self.peak_bytes, held_bytes)
        if any(self._server.glob(f"*/{WORK_FOLDER}")):
            self.peak_while_aggregating_bytes = max(self.peak_while_aggregating_bytes, held_bytes)


def _resident_bytes(pid: int) -> int:
    try:
        return resident_bytes(pid)
    except (OSError, IndexError, ValueError):  # the process has exited
        return 0


class RoundWatch(_Watch):
    """Records when a round reaches each milestone, from the files that its processes write."""

    def __init__(self, federation: Federation) -> None:
        super().__init__()
        self._server = federation.kits["server"].folder
        self._sites = [federation.site_file(site) for site in federation.sites]
        self._jobs_before = set(self._job_folders())
        for site in self._sites:
            site.progress_file.unlink(missing_ok=True)
        self._began_s = time.monotonic()
        self._moments_s: dict[str, float] = {}

    def sample(self) -> None:
        """Record the milestones that were reached since the last sample."""
        progress = [_read(site.progress_file) for site in self._sites]
        at_steps = [each for each in progress if each.get("stage") == "training"]
        steps_done = [each for each in at_steps if each["done"] == each["total"]]
        job = sorted(set(self._job_folders()) - self._jobs_before)
        self._note("deployed", bool(job))
        self._note("task received", all(progress))
        self._note("first step done", len(at_steps) == len(self._sites))
        self._note("last step done", len(steps_done) == len(self._sites))
        self._note("aggregated", any((folder / OUTCOME_FILE).exists() for folder in job))

    def ended(self) -> None:
        """Record that the node's command has returned."""
        self._note("ended", True)

    @property
    def wall_s(self) -> float:
        """Time from the request to the result."""
        return self._moments_s["ended"]

    @property
    def steps_s(self) -> float:
        """Time from the end of the first step to the end of the last, at the slowest site."""
        return self._moments_s["last step done"] - self._moments_s["first step done"]

    def parts_s(self) -> dict[str, float]:
        """Return the duration of each stage, in order."""
        names = {
            "deployed": "command, login, submission, schedule, deployment",
            "task received": "job processes, task",
            "first step done": "imports, model, first step",
            "last step done": "other steps",
            "aggregated": "replies, aggregation",
            "ended": "end of the job, result",
        }
        parts, before_s = {}, 0.0
        for moment, name in names.items():
            # A milestone missed between two samples counts towards the next stage.
            if moment not in self._moments_s:
                continue
            parts[name] = self._moments_s[moment] - before_s
            before_s = self._moments_s[moment]
        return parts

    def _note(self, moment: str, is_true: bool) -> None:
        if is_true and moment not in self._moments_s:
            self._moments_s[moment] = time.monotonic() - self._began_s

    def _job_folders(self) -> list[Path]:
        """Return the server's folders of running jobs."""
        return [folder for folder in self._server.iterdir() if (folder / "meta.json").exists()]


def _read(file: Path) -> dict[str, Any]:
    try:
        found: dict[str, Any] = json.loads(file.read_bytes())
    except (OSError, ValueError):
        return {}
    return found
