"""Starts each round's coordinator as a Flower run and polls its status.

Calls to Flower run on a background thread, so that a slow SuperLink never delays chain work. A worker
that is killed during a submission cannot know whether the run started. The round then gets a second
coordinator, which is harmless because nodes repeat their stored replies.
"""

import logging
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field

from sqlalchemy import select

from collegium.common.system.clock import has_elapsed
from orchestrator.chain.outbox.rules import retry_delay_s
from orchestrator.chain.projection.state import RoundState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, FlowerRuns
from orchestrator.rounds.flower.tables import ERROR_LENGTH, UNFINISHED, FlowerRunRecord, FlowerRunStatus

LOST_AFTER_S = 30
"""Age after which an unfinished submission counts as lost; a younger one may be another worker's."""

logger = logging.getLogger(__name__)


@dataclass
class CoordinatorRuns:
    """Submits and monitors the hub's Flower runs in the background.

    Args:
        database: Stores the runs and their events.
        flower: The interface to the SuperLink.
        clock: Time source.
        follow_every_s: Interval between status polls of one run.
    """

    database: Database
    flower: FlowerRuns
    clock: WallClock
    follow_every_s: int
    _thread: ThreadPoolExecutor = field(
        default_factory=lambda: ThreadPoolExecutor(max_workers=1, thread_name_prefix="flower")
    )
    _busy: dict[int, Future[None]] = field(default_factory=dict)
    _polled_unix_s: dict[int, int] = field(default_factory=dict)

    def start(self, run: FlowerRunRecord) -> None:
        """Start a round coordinator's Flower run in the background. `run` must already be stored."""
        self._busy[run.id] = self._thread.submit(self._submit, run)

    def follow(self) -> bool:
        """Poll the status of unfinished Flower runs in the background, each at most every `follow_every_s`.

        A run whose submission was interrupted is marked as lost. Exceptions from background work are raised
        here.

        Returns:
            Whether a background submission or poll has finished since the last call.
        """
        done = [number for number, future in self._busy.items() if future.done()]
        finished = [self._busy.pop(number) for number in done]
        with self.database.read() as unit:
            query = select(FlowerRunRecord).where(FlowerRunRecord.status.in_(UNFINISHED))
            unfinished = unit.scalars(query.order_by(FlowerRunRecord.id)).all()
        now_unix_s = self.clock.now_unix_s()
        for run in unfinished:
            if run.id in self._busy:
                continue
            if run.run_id is None:
                # Another worker began this submission. If it died or could not store the result, nobody will
                # finish it.
                if has_elapsed(LOST_AFTER_S, run.changed_unix_s, now_unix_s):
                    self._save(run, "lost", error="the worker stopped during the submission")
            elif has_elapsed(
                self.follow_every_s, self._polled_unix_s.get(run.id, run.changed_unix_s), now_unix_s
            ):
                self._polled_unix_s[run.id] = now_unix_s
                self._busy[run.id] = self._thread.submit(self._poll, run)
        for task in finished:
            task.result()
        return bool(done)

    def close(self) -> None:
        """Wait for the running call to Flower, and cancel the submissions and polls that have not started."""
        self._thread.shutdown(wait=True, cancel_futures=True)

    def _submit(self, run: FlowerRunRecord) -> None:
        try:
            run_id = self.flower.submit(run.task, run.round)
        except FlowerError as error:
            logger.warning(
                "cannot start the coordinator of round %d of task %d: %s", run.round, run.task, error
            )
            self._save(run, "failed", error=str(error))
            return
        run.run_id = run_id
        self._save(run, "running")

    def _poll(self, run: FlowerRunRecord) -> None:
        assert run.run_id is not None, "only submitted runs are followed"
        try:
            status = self.flower.status(run.run_id)
        except FlowerRunNotFoundError as error:
            # The run is gone for good, so the round gets a new coordinator.
            self._save(run, "lost", error=str(error))
            return
        except FlowerError as error:
            logger.warning("cannot get the status of Flower run %s: %s", run.run_id, error)
            return
        if status != "pending" and status != "running":
            self._save(run, status)

    def _save(self, run: FlowerRunRecord, status: FlowerRunStatus, error: str | None = None) -> None:
        now_unix_s = self.clock.now_unix_s()
        run.status, run.changed_unix_s, run.error = status, now_unix_s, error and error[:ERROR_LENGTH]
        facts = {"run": run.run_id, "status": run.status, "error": run.error}
        with self.database.write() as unit:
            unit.merge(run)
            announcement = Announcement("coordinator." + run.status, run.task, run.round, facts=facts)
            unit[StreamRepository].append(announcement, now_unix_s)
        logger.info("the coordinator of round %d of task %d is %s", run.round, run.task, run.status)


def needs_coordinator(
    state: RoundState, runs: Sequence[FlowerRunRecord], is_due: bool, now_unix_s: int
) -> bool:
    """Return whether the hub should start a Flower run to coordinate an open round.

    True if the round has had no run, or its last run has ended and the retry backoff has elapsed. Always
    False once the round is past its deadline and `is_due`.

    Args:
        state: The round.
        runs: The round's earlier runs, oldest first. Each failed one lengthens the backoff.
        is_due: Whether the chain would accept an advance of the round now.
        now_unix_s: The local time.
    """
    # Skip an overdue round only if the chain agrees, because the local clock may be ahead.
    if is_due and 0 < state.deadline_unix_s < now_unix_s:
        return False
    if not runs:
        return True
    has_ended = runs[-1].status not in UNFINISHED
    return has_ended and has_elapsed(retry_delay_s(len(runs)), runs[-1].changed_unix_s, now_unix_s)
