"""The worker's periodic maintenance. It runs on its own thread, so that it never delays chain work."""

import logging
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from sqlalchemy import delete, select

from collegium.common.chain.client import Rpc
from collegium.common.web.errors import ApiError
from deploy.hub import expiry_checks
from deploy.hub.superlink_client import SuperLinkNodes, fetch_superlink_nodes, register_node, unregister_node
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.service import AuditedDatabase
from orchestrator.chain.ports import ChainError
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.database.tables import ROUNDS_PAUSED, WarningRecord, load_warnings
from orchestrator.events.queries import StreamRepository
from orchestrator.governance.enrolment.tables import EnrolmentRecord
from orchestrator.identity.tokens import TokenService
from orchestrator.rounds.flower.ports import FlowerError
from orchestrator.settings import Settings
from orchestrator.worker.waits import RoundPrerequisites

_INTERVALS_S = {
    "coordinator": 2,
    "nodes": 2,
    "gas": 30,
    "tokens": 600,
    "certificates": 60,
    "disk": 3600,
}
_ROUND_CHECKS = ("coordinator", "nodes")
_IDLE_INTERVAL_S = 20
"""Interval of the ``_ROUND_CHECKS`` while no task depends on who is online. Any event makes them due."""
_REGISTRATION_RETRY_S = 60

logger = logging.getLogger(__name__)


@dataclass
class Maintenance:
    """Periodic jobs of the worker that holds the lease.

    Renews the coordinator's token, syncs the nodes' Flower keys with the SuperLink, and raises and clears
    warnings.
    """

    settings: Settings
    database: Database
    clock: WallClock
    store: ArtifactStore
    chain: Rpc
    relayer: str
    _nodes: SuperLinkNodes | None = None
    """None while no round coordinator can run."""
    _has_gas: bool | None = None
    """None until the balance could be read."""
    _is_checked: bool = False
    _needs_node_list: bool = False
    _last_event: int = 0
    _next_due_s: dict[str, float] = field(default_factory=dict)
    _thread: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "maintenance"))
    _current_run: Future[None] | None = None

    def run_once(self) -> None:
        """Start the periodic maintenance on a background thread, unless the previous run is still going.

        Does not block. If the previous run raised an exception, it is re-raised here.
        """
        last = self._current_run
        if (last is None or last.done()) and self._is_due("any check", 1):
            self._current_run = self._thread.submit(self.run_due_checks)
            if last is not None:
                last.result()

    def may_request(self, task: TaskState) -> bool:
        """Return whether a round of the task could run now: there is gas, and enough nodes are online."""
        nodes = self._nodes
        online = sum(nodes is not None and nodes.is_online(node) for node in task.approved)
        return bool(self._has_gas) and online >= task.terms.min_seats

    def get_readiness(self) -> RoundPrerequisites | None:
        """Return what the last checks found about gas, the coordinator and nodes; None before the first."""
        nodes = self._nodes
        found = RoundPrerequisites(
            self._has_gas is not False, nodes is not None, nodes.online if nodes else None
        )
        return found if self._is_checked else None

    def run_due_checks(self) -> None:
        """Run the maintenance jobs whose interval has passed, and set or clear their stored warnings.

        The jobs renew the coordinator's token, register and remove nodes' keys at the Flower SuperLink, and
        check gas, disk space and the expiry of tokens and certificates. A job that fails
        sets a warning and is retried within 10 s; database errors propagate.
        """
        with self.database.read() as unit:
            last_event = unit[StreamRepository].last_id()
        if last_event != self._last_event:
            self._last_event = last_event
            for subject in _ROUND_CHECKS:
                self._next_due_s.pop(subject, None)
        for subject, interval_s in _INTERVALS_S.items():
            if self._is_due(subject, interval_s):
                try:
                    message = self._check(subject, self.clock.now_unix_s())
                except (OSError, ValueError, ChainError, ApiError) as error:
                    message = f"{subject} cannot be checked: run `collegium hub doctor`"
                    if subject == "coordinator" or (subject == "gas" and not self._has_gas):
                        message = f"{ROUNDS_PAUSED}: {message}"
                    self._set_warning(subject, message, error)
                    self._next_due_s[subject] = time.monotonic() + min(interval_s, 10)
                else:
                    self._set_warning(subject, message)
                    if subject in _ROUND_CHECKS and self._nodes is not None and not self._needs_node_list:
                        self._next_due_s[subject] = time.monotonic() + _IDLE_INTERVAL_S
        self._is_checked = True

    def _is_due(self, what: str, interval_s: float) -> bool:
        if is_due := time.monotonic() >= self._next_due_s.get(what, 0):
            self._next_due_s[what] = time.monotonic() + interval_s
        return is_due

    def _check(self, subject: str, now_unix_s: int) -> str | None:
        with self.database.read() as unit:
            tasks = unit[ProjectionRepository].tasks()
            self._needs_node_list = any(map(_depends_on_online_nodes, tasks))
            if subject == "tokens":
                return expiry_checks.check_token_expiry(unit, now_unix_s)
        match subject:
            case "coordinator":
                return self._check_coordinator()
            case "nodes":
                if self._nodes is not None and self.settings.flower_home is not None:
                    self._sync_flower_keys(self.settings.flower_home, self._nodes)
                return None
            case "gas":
                rounds = expiry_checks.count_affordable_rounds(self.chain, self.relayer)
                self._has_gas = rounds > 0
                return expiry_checks.check_gas_balance(rounds, self.relayer, tasks)
            case "certificates":
                return expiry_checks.check_certificate_expiry(self.settings, now_unix_s)
        return expiry_checks.check_artifact_space(self.settings, self.store, now_unix_s)

    def _check_coordinator(self) -> str | None:
        home, token_file, nodes = self.settings.flower_home, self.settings.coordinator_token_file, None
        try:
            if token_file is not None:
                TokenService(AuditedDatabase(self.database, self.clock), self.clock).renew_coordinator_token(
                    token_file
                )
            nodes = None if home is None else fetch_superlink_nodes(home)
        except FlowerError as error:
            logger.debug("%s", error)
        except OSError:
            return f"{ROUNDS_PAUSED}: the coordinator's token cannot be renewed; run `collegium hub doctor`"
        finally:
            self._nodes = nodes
        return (
            None if nodes else f"{ROUNDS_PAUSED}: the SuperLink does not respond; run `collegium hub doctor`"
        )

    def _sync_flower_keys(self, home: Path, known: SuperLinkNodes) -> None:
        """Register the keys of admitted nodes and remove those of dismissed ones, even during a round."""
        with self.database.read() as unit:
            admitted = {node.node: node.admitted for node in unit[ProjectionRepository].nodes()}
            approved = select(EnrolmentRecord).filter_by(status="approved")
            wanted = {
                each.statement["flower_key"]: each.node
                for each in unit.scalars(approved)
                if admitted.get(each.node)
            }
        for key, node in wanted.items():
            if key and key not in known.keys:
                self._update_registration(
                    f"the Flower key of {node}", "registered", partial(register_node, home, node, key)
                )
        for each in known.keys.values():
            if admitted.get(each.node) is False:
                self._update_registration(
                    f"the Flower key of {each.node}", "removed", partial(unregister_node, home, each.id)
                )

    def _update_registration(self, what: str, done: str, update: Callable[[], object]) -> None:
        # Rate-limited: Flower may reject a key permanently.
        if self._is_due(f"{what} {done}", _REGISTRATION_RETRY_S):
            try:
                update()
                logger.info("%s was %s", what, done)
            except FlowerError as error:
                logger.warning("%s could not be %s: %s", what, done, error)

    def _set_warning(self, subject: str, message: str | None, cause: Exception | None = None) -> None:
        with self.database.read() as unit:
            if load_warnings(unit).get(subject) == message:
                return
        logger.warning("%s%s", message or f"{subject}: warning cleared", f" ({cause})" if cause else "")
        with self.database.write() as unit:
            unit.execute(delete(WarningRecord).filter_by(subject=subject))
            unit.add_all([WarningRecord(subject, message)] if message else [])


def _depends_on_online_nodes(task: TaskState) -> bool:
    """Return whether a task waits for its next round, or its open round could go on without a node."""
    return len(task.approved) > task.terms.min_seats if task.has_open_round else task.may_open_rounds
