"""The worker's main loop: index the chain, reconcile tasks, process the outbox.

The worker may be killed at any moment. Interrupted work is finished or undone at the next start.
"""

import logging
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from queue import SimpleQueue

from collegium.common.chain.client import EndpointPool
from collegium.common.system.retry import backoff_delay_s
from collegium.common.web.errors import DatabaseUnavailableError
from contracts.protocol.terms import DAY_S
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit import self_check
from orchestrator.audit.anchoring import AuditAnchoring
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.outbox.service import OutboxProcessor
from orchestrator.chain.ports import ChainError
from orchestrator.chain.reader import RpcChainReader
from orchestrator.chain.rpc_health.service import RpcHealthCheck
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_artifacts, open_database
from orchestrator.database.lease import LeasedDatabase, LeaseLostError, WorkerLease
from orchestrator.governance.council.service import queue_executable_actions
from orchestrator.governance.drafts.service import index_new_specs
from orchestrator.monitoring.logs import configure_logs
from orchestrator.monitoring.telemetry import start_tracing
from orchestrator.rounds.aggregates import announce_forged_rounds
from orchestrator.rounds.flower.coordinators import CoordinatorRuns
from orchestrator.rounds.flower.ports import FlowerRuns
from orchestrator.settings import Settings
from orchestrator.worker.absentees import AbsenteeTracker
from orchestrator.worker.block_filler import BlockFiller
from orchestrator.worker.housekeeping import delete_expired_rows
from orchestrator.worker.idle import IdleSchedule
from orchestrator.worker.indexer import Indexer
from orchestrator.worker.metrics import WorkerMetrics
from orchestrator.worker.notifications import HubNotifications
from orchestrator.worker.quality import QualityReviewer
from orchestrator.worker.reconciler.service import Reconciler
from orchestrator.worker.retention import RetentionService
from orchestrator.worker.waits import WaitTracker
from orchestrator.worker.work_evidence import WorkEvidenceTracker

logger = logging.getLogger(__name__)

_BUSY_INTERVAL_S = 0.01
_IDLE_POLLS = 20
"""An idle worker runs one iteration per this many poll intervals."""
_MAX_BACKOFF_S = 10.0
_DECIDE_EVERY_S = 5.0
_SWEEP_EVERY_S = 3600.0


@dataclass
class Worker:
    """Runs all of the hub's background jobs in one loop. A component that is None is skipped.

    Args:
        indexer: Updates the projection from the chain.
        reconciler: Decides which calls and coordinators are due.
        outbox: Sends the queued calls.
        anchoring: Anchors the audit log on chain.
        coordinators: Starts and monitors round coordinators.
        poll_s: Interval between iterations.
        metrics: The worker's Prometheus metrics.
        lease: Ensures that only one of several workers is active.
        rpc_health: Checks the RPC endpoints.
        retention: Deletes expired proposals and unreferenced artifacts.
        maintenance: Deployment-specific work, called in every iteration.
        audit_check: Periodically verifies the audit log.
        artifacts: The store from which new task specs are read.
        waits: Stores what each task waits for.
        absentees: Lets rounds go on without the networks that cannot work.
        notifications: Tells people about pending decisions and stuck tasks.
        work_evidence: Computes the evidence that proposals hold new work.
        quality: Pauses the private tasks that should not go on.
        idle: Skips iterations while nothing happens.
        filler: Makes an idle chain add the blocks that tasks wait for.
    """

    indexer: Indexer
    reconciler: Reconciler
    outbox: OutboxProcessor
    anchoring: AuditAnchoring
    coordinators: CoordinatorRuns | None
    poll_s: float
    metrics: WorkerMetrics
    lease: WorkerLease | None = None
    rpc_health: RpcHealthCheck | None = None
    retention: RetentionService | None = None
    maintenance: Callable[[], None] | None = None
    audit_check: self_check.AuditSelfCheck | None = None
    artifacts: ArtifactStore | None = None
    waits: WaitTracker | None = None
    absentees: AbsenteeTracker | None = None
    notifications: HubNotifications | None = None
    work_evidence: WorkEvidenceTracker | None = None
    quality: QualityReviewer | None = None
    idle: IdleSchedule | None = None
    filler: BlockFiller | None = None
    _check_again_s: float = 0.0
    _decide_again_s: float = 0.0
    _sweep_again_s: float = 0.0

    def run(self, stop: threading.Event) -> None:
        """Repeat the hub's background work (``run_once``) until ``stop`` is set.

        Errors are logged and retried with backoff, not raised. On exit, closes the background
        threads and releases the lease, so that a standby worker can take over.
        """
        failures, interval_s = 0, self.poll_s
        while not stop.is_set():
            interval_s = min(2 * interval_s, self.poll_s)
            try:
                if failures or self.idle is None or self.idle.is_due():
                    if self.run_once():
                        # Nodes wait for the call that advances their round, so poll for its block soon.
                        interval_s = min(_BUSY_INTERVAL_S, self.poll_s)
                    failures = 0
                    self.metrics.record_success()
            except LeaseLostError:
                logger.warning("another worker has taken the lease; this one is now on standby")
            except (ChainError, DatabaseUnavailableError) as error:
                failures += 1
                self.metrics.record_failure()
                logger.warning("iteration failed and will be retried: %s", error)
            except Exception:
                # Exiting would stop every round. Retrying is safe because each step is one transaction.
                failures += 1
                self.metrics.record_failure()
                logger.exception("iteration failed with an unexpected error and will be retried")
            stop.wait(backoff_delay_s(failures, 2 * self.poll_s, _MAX_BACKOFF_S) if failures else interval_s)
        if self.coordinators is not None:
            self.coordinators.close()
        if self.notifications is not None:
            self.notifications.close()
        if self.work_evidence is not None:
            self.work_evidence.close()
        if self.lease is not None:
            with suppress(DatabaseUnavailableError):  # the lease expires on its own
                self.lease.release()

    def run_once(self) -> bool:
        """Run one iteration of the hub's background work, unless another worker is the active one.

        An iteration indexes the chain, queues and sends the contract calls that are due, starts round
        coordinators, updates the tasks' waits and sends notifications. Periodically it also
        checks the RPC endpoints and the audit log, and deletes expired rows and artifacts.

        Returns:
            Whether a contract call was queued, in which case the next iteration should follow soon.

        Raises:
            LeaseLostError: Another worker took over meanwhile; nothing was written after that.
        """
        is_standby = self.lease is not None and not self.lease.hold()
        if is_standby:
            return False
        if self.maintenance is not None:
            self.maintenance()
        if self.rpc_health is not None:
            self.rpc_health.run_once()
        try:
            has_queued = self._follow_chain()
        except ChainError:
            # People must hear of an unreachable chain, too.
            self._report()
            raise
        self._report()
        if self.audit_check is not None and time.monotonic() >= self._check_again_s:
            self._check_again_s = time.monotonic() + self_check.EVERY_S
            self.audit_check.run_once()
        if time.monotonic() >= self._sweep_again_s:
            self._sweep_again_s = time.monotonic() + _SWEEP_EVERY_S
            delete_expired_rows(self.outbox.database, self.outbox.clock)
            if self.retention is not None:
                self.retention.sweep()
        return has_queued

    def _follow_chain(self) -> bool:
        has_changes = self.indexer.run_once()
        if self.coordinators is not None:
            has_changes |= self.coordinators.follow()
        # Also reconcile periodically without changes, so that refused calls are retried.
        has_queued = False
        if has_changes or time.monotonic() >= self._decide_again_s:
            has_queued = self._decide()
        if self.absentees is not None:
            self.absentees.run_once()
        # What was just sent may complete a phase; the advance then goes into the same block.
        if self.outbox.run_once():
            has_queued |= self._decide()
            self.outbox.run_once(finalises=False)
        return has_queued

    def _report(self) -> None:
        if self.waits is not None:
            self.waits.run_once(self.reconciler.seats)
        if self.notifications is not None:
            self.notifications.run_once()
        if self.work_evidence is not None:
            self.work_evidence.run_once()

    def _decide(self) -> bool:
        announce_forged_rounds(self.outbox.database, self.outbox.clock)
        self.anchoring.run_once()
        queue_executable_actions(self.outbox.database, self.outbox.clock)
        if self.artifacts is not None:
            index_new_specs(self.outbox.database, self.artifacts)
        decided = self.reconciler.run_once(self.quality.run_once() if self.quality else ())
        for run in decided.runs:
            if self.coordinators is not None:
                self.coordinators.start(run)
        if self.filler is not None:
            self.filler.run_once()
        self._decide_again_s = time.monotonic() + _DECIDE_EVERY_S
        return decided.has_queued


def build_worker(settings: Settings, flower: FlowerRuns | None = None) -> Worker:
    """Build a worker and all its components from the hub's settings.

    Args:
        settings: The hub's settings.
        flower: Runs the round coordinators; None if this worker starts none.

    Raises:
        SettingsError: A required setting is missing or invalid.
        InvalidSettingsError: Apprise cannot use an entry of `notify`.
        InvalidDeploymentError: The deployment file is invalid.
        ChainKeyError: The relayer's key cannot be read.
    """
    deployment, endpoints = settings.deployment(), EndpointPool(settings.chain_rpc_urls())
    reader = RpcChainReader(endpoints, deployment)
    rules = settings.outbox_rules()
    lane = RpcTransactionLane(endpoints, deployment, settings.relayer_key(), rules=rules)
    plain_database, clock = open_database(settings), SystemClock()
    lease = WorkerLease(plain_database, clock, settings.worker_name or socket.gethostname(), settings.lease_s)
    database = LeasedDatabase(plain_database, lease)
    if flower is None:
        logger.warning("flower_home is not set, so this worker starts no round coordinators")
        coordinators = None
    else:
        runs = lease.with_check(flower, "submit")
        coordinators = CoordinatorRuns(database, runs, clock, settings.flower_follow_every_s)
    artifacts, retention_s = open_artifacts(settings), settings.artifact_retention_days * DAY_S
    stuck_after_s = 60 * settings.notify_after_minutes
    return Worker(
        indexer=Indexer(
            database,
            reader,
            clock,
            deployment.block,
            settings.confirmations,
            tracks_idle_time=deployment.has_builtin_chain,
        ),
        reconciler=Reconciler(
            database,
            reader,
            clock,
            starts_coordinators=coordinators is not None,
            treasury=deployment.treasury,
        ),
        outbox=OutboxProcessor(database, lease.with_check(lane, "broadcast"), reader, clock, rules),
        anchoring=AuditAnchoring(
            database, clock, epoch_s=60 * settings.audit_epoch_minutes, epoch_rows=settings.audit_epoch_rows
        ),
        coordinators=coordinators,
        poll_s=settings.poll_s,
        metrics=WorkerMetrics(plain_database, reader),
        lease=lease,
        rpc_health=RpcHealthCheck(database, clock, endpoints, deployment, settings.confirmations),
        retention=RetentionService(database, artifacts, clock, retention_s),
        audit_check=self_check.AuditSelfCheck(database, clock),
        artifacts=artifacts,
        waits=WaitTracker(database, clock, stuck_after_s),
        notifications=HubNotifications(
            settings.notify, database, clock, settings.effective_url, stuck_after_s
        ),
        work_evidence=WorkEvidenceTracker(database, artifacts, clock),
        quality=QualityReviewer(database, artifacts, clock),
        # Only an iteration renews the lease.
        idle=IdleSchedule(database, reader.head, min(_IDLE_POLLS * settings.poll_s, settings.lease_s / 3)),
        # The built-in chain adds those blocks itself.
        filler=None if deployment.has_builtin_chain else BlockFiller(database, clock),
    )


def run(settings: Settings, build: Callable[[Settings], Worker]) -> None:
    """Run a worker, with logging, tracing and its metrics server, until SIGTERM or SIGINT.

    Args:
        settings: The hub's settings.
        build: Creates the worker. Its errors are passed on.
    """
    configure_logs(settings.log_format == "lines")
    start_tracing(settings, "collegium-worker")
    worker = build(settings)
    stop = threading.Event()
    set_event_on_signals(stop, (signal.SIGTERM, signal.SIGINT))
    if settings.worker_metrics_port is None:
        worker.run(stop)
        return
    server = worker.metrics.serve(settings.worker_metrics_host, settings.worker_metrics_port)
    try:
        worker.run(stop)
    finally:
        server.shutdown()
        server.server_close()


def set_event_on_signals(stop: threading.Event, numbers: Iterable[signal.Signals]) -> None:
    """Set ``stop`` when one of the signals arrives. Call this from the main thread.

    A handler that called ``stop.set()`` directly would deadlock if it interrupted ``stop.wait()`` while that
    holds the event's lock. ``SimpleQueue.put`` is safe to call from a handler.
    """
    received: SimpleQueue[int] = SimpleQueue()
    for number in numbers:
        signal.signal(number, lambda number, _frame: received.put(number))

    def wait_and_set() -> None:
        received.get()
        stop.set()

    threading.Thread(target=wait_and_set, name="stop", daemon=True).start()
