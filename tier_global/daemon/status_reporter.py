"""The node's process for all but rounds: it offers and signs tasks, ends them, and reports to the hub."""

import logging
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from functools import cache, partial
from pathlib import Path
from types import NoneType
from typing import NoReturn

import collegium
from collegium.client.api import Client
from collegium.client.events import EventWatcher
from collegium.common.hub_errors import HubUnavailableError
from collegium.common.system.checks import RENEWAL_WINDOW_DAYS
from collegium.common.system.clock import Clock
from collegium.common.system.forking import keep_fork_server
from collegium.common.system.retry import backoff_delay_s
from contracts.api.lifecycle import NetworkTask
from contracts.api.status import EgressSummary, NetworkStatus, SiteHeartbeat, SiteStatus
from contracts.protocol.settlement import GRACE_PERIOD_S
from contracts.protocol.terms import DAY_S
from contracts.versions import NODE_MESSAGES
from tier_global.daemon.retries import EXPECTED_ERRORS, JobSlots, Threads, describe_error
from tier_global.daemon.sandboxed_calls import NetworkQuery, call_in_sandbox
from tier_global.daemon.task_starter import TaskStarter
from tier_global.daemon.task_tracker import TaskTracker
from tier_global.daemon.validation import (
    MAX_JOB_S,
    TaskEndScheduler,
    deliver_model,
    download_spec,
    report_validation,
)
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import connect_chain
from tier_global.node.heartbeat import HEARTBEAT_FOLDER, load_heartbeat
from tier_global.node.hub_link import HubLogin, open_operator_client, request_token
from tier_global.node.inner import InnerBackend
from tier_global.node.progress import read_job_progress
from tier_global.node.transaction import answer_early_end

POLL_INTERVAL_S = 30.0
"""Interval between status queries. With `SUMMARY_INTERVAL_S`, it stays within the hub's daily quota."""
SUMMARY_INTERVAL_S = 60.0
"""Delay added before the next batch of egress summaries, for each summary sent."""
MAX_REFRESH_INTERVAL_S = 300.0
"""Interval between reports while nothing changes."""
_HUB_TIMEOUT_S = 20.0
"""Short, so that a silent hub does not make the hospitals take their node for disconnected."""
_MAX_BACKOFF_S = 60.0
_HOSPITALS_INTERVAL_S = 10.0
"""Interval between exchanges with the network's server. The hub's events do not cover hospitals."""
_TASK_EVENTS = ("task.", "round.requested", "round.closed", "round.voided", "chain.")
_WAKE_INTERVAL_S = 1.0
_EARLY_END_INTERVAL_S = GRACE_PERIOD_S / 4

log = logging.getLogger("collegium.node")


class StatusReporter:
    """Sends site status, job progress and egress summaries to the hub on change, and the status regularly.

    Args:
        node: The node's address.
        query_status: Returns the current status from the network's server.
        state_folder: The node's state folder, with the sites' last heartbeats and the jobs' progress.
        login: Provides the hub's client.
        clock: The time source.
    """

    def __init__(
        self,
        node: str,
        query_status: Callable[[], NetworkStatus],
        state_folder: Path,
        login: HubLogin,
        clock: Clock,
    ) -> None:
        self._node, self._query_status, self._state_folder = node, query_status, state_folder
        self._login, self._clock = login, clock
        self._hub: Client | None = None
        self._reported: NetworkStatus | None = None
        self._summaries: dict[str, EgressSummary] = {}
        self._refresh_at_s = self._summaries_at_s = self._retry_at_s = -math.inf
        self._failures = 0

    def run_once(self, named: Collection[str], tasks: tuple[NetworkTask, ...] = ()) -> None:
        """Send the hub the sites' status, `tasks` and the shared egress summaries, if changed or due.

        Sites that are not `named` are only counted. Signs in when necessary. Expected errors are logged, not
        raised; later calls retry with exponential backoff.
        """
        now_s = self._clock.monotonic_s()
        if now_s < self._retry_at_s:
            return
        try:
            self._report(now_s, named, tasks)
            self._failures = 0
        except EXPECTED_ERRORS as error:
            log.warning("could not report the node's status: %s", describe_error(error))
            self._reported = None
            self._login.handle_error(error)
            self._failures += 1
            self._retry_at_s = now_s + backoff_delay_s(self._failures, POLL_INTERVAL_S, _MAX_BACKOFF_S)

    def _report(self, now_s: float, named: Collection[str], tasks: tuple[NetworkTask, ...]) -> None:
        observed = self._query_status()
        if now_s >= self._refresh_at_s:
            self._reported, self._refresh_at_s = None, now_s + MAX_REFRESH_INTERVAL_S
        if (hub := self._login.connect()) is not self._hub:
            # Resend all summaries, in case the hub was restored from a backup.
            self._hub, self._summaries = hub, {}
        heartbeats = {
            site.name: load_heartbeat(self._state_folder / HEARTBEAT_FOLDER, site.name)
            for site in observed.sites
            if site.name in named
        }
        status = merge_heartbeats(observed, heartbeats, self._clock.now_unix_s())
        status = status.model_copy(
            update={
                "jobs": read_job_progress(self._state_folder),
                "tasks": tasks,
                "version": NODE_MESSAGES.label(collegium.__version__),
            }
        ).restrict_to(named)
        if status != self._reported:
            hub.report_sites(self._node, status)
            self._reported = status
        shared = {name: each.summary for name, each in heartbeats.items() if each and each.summary}
        self._summaries = {name: sent for name, sent in self._summaries.items() if sent == shared.get(name)}
        if now_s >= self._summaries_at_s:
            self._summaries_at_s = now_s
            for name in sorted(shared.keys() - self._summaries.keys()):
                hub.report_egress(self._node, name, shared[name])
                self._summaries[name] = shared[name]
                self._summaries_at_s += SUMMARY_INTERVAL_S


def merge_heartbeats(
    observed: NetworkStatus, heartbeats: Mapping[str, SiteHeartbeat | None], now_unix_s: float
) -> NetworkStatus:
    """Return the network's status, with what each site last reported about itself (its heartbeat) added.

    Each site gets its certificate's expiry, whether it shares an egress summary, and at most one problem.

    Args:
        observed: The status from the network's server. A problem reported here takes precedence.
        heartbeats: The last heartbeat by site name; None if a site has sent none.
        now_unix_s: The current time, used to flag certificates that expire soon.
    """

    def merge_site(site: SiteStatus) -> SiteStatus:
        heartbeat = heartbeats.get(site.name) or SiteHeartbeat(name=site.name)
        expires_unix_s = heartbeat.certificate_expires_unix_s
        expires_soon = (
            expires_unix_s is not None and expires_unix_s < now_unix_s + RENEWAL_WINDOW_DAYS * DAY_S
        )
        return SiteStatus(
            name=site.name,
            problem=site.problem or heartbeat.problem or ("certificate_expiring" if expires_soon else None),
            certificate_expires_unix_s=expires_unix_s,
            shares_summary=heartbeat.summary is not None,
            version=site.version,
        )

    return observed.model_copy(update={"sites": tuple(map(merge_site, observed.sites))})


def report_forever(config: NodeConfig) -> NoReturn:
    """Follow the tasks from their offer to their final model, and report the sites' status."""
    keep_fork_server()
    clock, threads, slots = Clock(), Threads(), JobSlots()

    def with_current_key() -> NodeConfig:
        # Read the settings again, because the key may have been rotated.
        return config.model_copy(update={"key_file": NodeConfig.load(config.file).key_file})

    def start_step(step: str, task: int) -> None:
        with slots.take(is_slow=True):
            end_task = partial(_end_task, config, step, task, request_token(with_current_key()))
            call_in_sandbox(config, end_task, NoneType, 3 * MAX_JOB_S)

    def start_due_work() -> NoReturn:
        while True:
            starter.run_once(tracker)
            scheduler.run_once(tracker.views)
            clock.sleep(_WAKE_INTERVAL_S)

    with closing(NetworkQuery(config)) as network:
        starter = TaskStarter(with_current_key, slots, threads.start, clock)
        login = HubLogin(lambda: open_operator_client(with_current_key(), _HUB_TIMEOUT_S), clock)
        reporter = StatusReporter(config.address, network.status, config.state_folder, login, clock)
        tracker = TaskTracker(config, cache(lambda: connect_chain(config)), login, network.offer, clock)
        steps = {"validate": config.validates_models, "deliver": config.delivers_models}
        scheduler = TaskEndScheduler(
            config.address,
            {step: partial(start_step, step) for step, is_on in steps.items() if is_on},
            tracker.awaits_delivery,
            threads.start,
            clock,
        )
        threads.start("track", partial(_track_and_report, config, tracker, reporter, login, clock))
        threads.start("keep deadlines", partial(_keep_deadlines, with_current_key, tracker, clock))
        threads.start("start work", start_due_work)
        # The node restarts this process.
        threads.raise_first_error()


def _end_task(config: NodeConfig, step: str, task: int, token: str, backend: InnerBackend) -> None:
    if step == "deliver":
        deliver_model(config, backend, task, token)
    elif download_spec(config, task, token).can_validate:
        # If the token expires meanwhile, the next attempt sends the stored report.
        report_validation(config, backend, task, lambda: token)


def _keep_deadlines(read_config: Callable[[], NodeConfig], tracker: TaskTracker, clock: Clock) -> NoReturn:
    """Poll the chain for announced early ends, because a dishonest hub would not send their events."""
    connect = cache(lambda: connect_chain(read_config()))
    while True:
        clock.sleep(_EARLY_END_INTERVAL_S)
        reports = {each.key: each.to_report() for each in tracker.tasks}
        for task in (number for number, view in tracker.views.items() if not view.is_over):
            try:
                if transaction := answer_early_end(read_config(), connect(), task, reports.get(task)):
                    log.warning(
                        "the hub would have gone on without this node in task %d; sent %s", task, transaction
                    )
            except EXPECTED_ERRORS as error:
                log.warning("could not guard the deadline in task %d: %s", task, describe_error(error))


def _track_and_report(
    config: NodeConfig, tracker: TaskTracker, reporter: StatusReporter, login: HubLogin, clock: Clock
) -> NoReturn:
    def connect() -> Client:
        try:
            return login.connect()
        except EXPECTED_ERRORS as error:
            raise HubUnavailableError("the node is not signed in") from error

    decisions, reported, report_at_s = Decisions(config.file), None, -math.inf
    version, track_at_s = -1, -math.inf
    with EventWatcher(connect, lambda event: event.kind.startswith(_TASK_EVENTS)) as events:
        while True:
            earlier, version = version, decisions.read_version()
            has_changed = bool(events.wait(0)) or version != earlier
            if has_changed or clock.monotonic_s() >= track_at_s:
                tracker.run_once(has_changed=has_changed)
                tasks = tuple(each.to_report() for each in tracker.tasks)
                report = tracker.named_sites, tasks
                if config.reports_status and (report != reported or clock.monotonic_s() >= report_at_s):
                    reported, report_at_s = report, clock.monotonic_s() + POLL_INTERVAL_S
                    reporter.run_once(*report)
                track_at_s = clock.monotonic_s() + _HOSPITALS_INTERVAL_S
            # This also limits the work that a flood of events can cause.
            clock.sleep(_WAKE_INTERVAL_S)
