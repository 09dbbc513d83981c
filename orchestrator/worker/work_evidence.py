"""Computes each task's evidence of new work on a background thread, because it reads whole adapters.

A round's agreements are stored with a hash of their inputs. So a restart repeats no finished round, and a
voided round or a reorganisation changes exactly the results that depend on it.
"""

import json
import logging
import math
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from functools import lru_cache
from typing import NamedTuple

from sqlalchemy import delete

from collegium.common.system.clock import has_elapsed
from collegium.common.web.errors import NotFoundError, UnprocessableError
from contracts.digests import sha256_digest
from contracts.errors import ProtocolError
from contracts.task.parent import read_parent
from contracts.task.proposal import decode_proposal
from contracts.work_evidence import (
    MIN_COMPARED_UPDATES,
    WINDOW_ROUNDS,
    RoundSketch,
    compute_agreements,
    sketch_round,
    summarize_evidence,
)
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.tasks.tables import WorkEvidenceRecord

logger = logging.getLogger(__name__)

RETRY_S = 600
_INTERVAL_S = 5
_CACHED_ROUNDS = 2 * WINDOW_ROUNDS
"""Enough for two tasks, and at most 320 MB. Other tasks' sketches are computed again from their files."""


class _RoundFiles(NamedTuple):
    spec_digest: str
    parent_digest: str
    accepted: tuple[tuple[str, str], ...]
    """Each proposal's node and digest."""


class WorkEvidenceTracker:
    """Keeps the stored evidence of new work up to date with the closed rounds.

    Args:
        database: Holds the projection and the results.
        artifacts: Holds the specs, parents and proposals.
        clock: Time source.
    """

    def __init__(self, database: Database, artifacts: ArtifactStore, clock: WallClock) -> None:
        self._database, self._artifacts, self._clock = database, artifacts, clock
        self._sketch = lru_cache(_CACHED_ROUNDS)(self._sketch_files)
        self._seen: dict[int, tuple[TaskState, float]] = {}
        """By task: its state at the last attempt, and when to try again if that state stays."""
        self._thread = ThreadPoolExecutor(1, "work-evidence")
        self._current_run: Future[None] | None = None
        self._started_unix_s = 0
        self._is_closed = False

    def run_once(self) -> None:
        """Start `update` in the background if it is time. Re-raises what the previous run raised."""
        last, now_unix_s = self._current_run, self._clock.now_unix_s()
        if last is None or (last.done() and has_elapsed(_INTERVAL_S, self._started_unix_s, now_unix_s)):
            self._started_unix_s, self._current_run = now_unix_s, self._thread.submit(self.update)
            if last is not None:
                last.result()

    def update(self) -> None:
        """Update the tasks that have changed. A round whose files are unusable is left out, and retried."""
        with self._database.read() as unit:
            tasks = unit[ProjectionRepository].tasks()
        for task in reversed(tasks):
            seen, retry_unix_s = self._seen.get(task.task, (None, 0))
            if task != seen or self._clock.now_unix_s() >= retry_unix_s:
                # Set first, so that an unexpected error does not fail every iteration of the worker.
                self._seen[task.task] = task, self._clock.now_unix_s() + RETRY_S
                if self._update_task(task):
                    self._seen[task.task] = task, math.inf

    def close(self) -> None:
        """Stop the thread after the file that it is reading."""
        self._is_closed = True
        self._thread.shutdown()

    def _update_task(self, task: TaskState) -> bool:
        """Return whether every round could be read."""
        with self._database.read() as unit:
            states = unit[ProjectionRepository].rounds_after(task.task, 0, task.rounds_closed)
            record = unit.get(WorkEvidenceRecord, task.task)
            known = dict(record.agreements) if record else {}
        states = [each for each in states if each.accepted and not each.is_voided]
        counted: list[_RoundFiles] = []
        agreements: list[tuple[str, dict[str, float]]] = []
        for state in states:
            accepted = tuple((each.node, each.adapter_digest) for each in state.accepted)
            files = _RoundFiles(task.terms.spec_digest, state.parent_digest, accepted)
            window = [*counted, files][-WINDOW_ROUNDS:]
            inputs = sha256_digest(json.dumps(window).encode())
            try:
                found = known.get(inputs, {})
                # Reading the files of a round with fewer updates would give nothing.
                if inputs not in known and len(accepted) >= MIN_COMPARED_UPDATES:
                    found = compute_agreements([*map(self._sketch, window)])
            except (NotFoundError, UnprocessableError, ProtocolError) as error:
                logger.warning("round %d of task %d gives no evidence yet: %s", state.round, task.task, error)
                continue
            counted.append(files)
            agreements.append((inputs, found))
            if inputs not in known:
                self._save(task.task, agreements)
        if record is not None:
            self._save(task.task, agreements)
        return len(counted) == len(states)

    def _save(self, task: int, agreements: list[tuple[str, dict[str, float]]]) -> None:
        summary = summarize_evidence([by_node for _, by_node in agreements])
        with self._database.write() as unit:
            if agreements:
                unit.merge(WorkEvidenceRecord(task, list(agreements), summary.model_dump(mode="json")))
            else:
                unit.execute(delete(WorkEvidenceRecord).filter_by(task=task))

    def _sketch_files(self, files: _RoundFiles) -> RoundSketch:
        spec = load_spec(self._artifacts, files.spec_digest)
        parent = read_parent(spec, files.parent_digest, self._map(files.parent_digest)).adapter
        proposals = ((node, decode_proposal(spec, parent, self._map(each))) for node, each in files.accepted)
        return sketch_round(parent, proposals)

    def _map(self, digest: str) -> memoryview:
        if self._is_closed:
            raise CancelledError
        return self._artifacts.map(digest)
