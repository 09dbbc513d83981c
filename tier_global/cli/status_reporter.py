"""The process that reports a network's site status and validations to the hub. No round depends on it."""

import logging
import math
import queue
import threading
from collections.abc import Callable, Mapping
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import NoReturn

from pydantic import TypeAdapter

import collegium
from collegium.client.api import Client
from collegium.client.errors import HubError
from collegium.system.checks import RENEWAL_WINDOW_DAYS
from collegium.system.clock import Clock
from collegium.system.retry import backoff_delay_s
from contracts.api.status import EgressSummary, NetworkStatus, SiteHeartbeat, SiteStatus
from contracts.errors import ProtocolError
from contracts.protocol.terms import DAY_S
from contracts.sanitize import sanitize_excerpt
from contracts.versions import NODE_MESSAGES
from tier_global.cli.hub_link import open_operator_client, request_token
from tier_global.cli.sandboxed_calls import open_sandboxed, open_status_query
from tier_global.cli.validation import MAX_JOB_S, TaskEndScheduler, deliver_model, report_validation
from tier_global.errors import InnerJobError, TierGlobalError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import connect_chain
from tier_global.node.heartbeat import HEARTBEAT_FOLDER, load_heartbeat
from tier_global.node.inner import InnerBackend
from tier_global.node.progress import read_job_progress

POLL_INTERVAL_S = 30.0
"""Interval between status queries. With `SUMMARY_INTERVAL_S`, it stays within the hub's daily quota."""
SUMMARY_INTERVAL_S = 60.0
"""Delay added before the next batch of egress summaries, for each summary sent."""
MAX_REFRESH_INTERVAL_S = 300.0
"""Interval between reports while nothing changes; also the maximum backoff."""
SIGN_IN_INTERVAL_S = 3_300.0
"""Just under a token's lifetime of one hour, because each sign-in adds a row to the hub's audit log."""
_TASK_POLL_INTERVAL_S = 15.0

log = logging.getLogger("collegium.node")


class StatusReporter:
    """Sends site status, job progress and egress summaries to the hub on change, and the status regularly.

    Args:
        node: The node's address.
        query_status: Returns the current status from the network's server.
        state_folder: The node's state folder, with the sites' last heartbeats and the jobs' progress.
        sign_in: Returns a newly authenticated hub client.
        clock: The time source.
    """

    def __init__(
        self,
        node: str,
        query_status: Callable[[], NetworkStatus],
        state_folder: Path,
        sign_in: Callable[[], Client],
        clock: Clock,
    ) -> None:
        self._node, self._query_status, self._state_folder = node, query_status, state_folder
        self._sign_in, self._clock = sign_in, clock
        self._hub: Client | None = None
        self._reported: NetworkStatus | None = None
        self._summaries: dict[str, EgressSummary] = {}
        self._refresh_at_s = self._sign_in_at_s = self._summaries_at_s = self._retry_at_s = -math.inf
        self._failures = 0

    def run_once(self) -> None:
        """Send the hub the sites' status and the hospitals' shared egress log summaries, if changed or due.

        Signs in when necessary. Expected errors are logged, not raised; later calls retry with exponential
        backoff.
        """
        now_s = self._clock.monotonic_s()
        if now_s < self._retry_at_s:
            return
        try:
            self._report(now_s)
            self._failures = 0
        except (HubError, TierGlobalError, ProtocolError, OSError) as error:
            reason = error.detail if isinstance(error, InnerJobError) else str(error)
            log.warning("could not report the node's status: %s", sanitize_excerpt(reason))
            self._reported = None
            if isinstance(error, HubError) and error.status == HTTPStatus.UNAUTHORIZED:
                self._sign_in_at_s = now_s
            self._failures += 1
            self._retry_at_s = now_s + backoff_delay_s(
                self._failures, POLL_INTERVAL_S, MAX_REFRESH_INTERVAL_S
            )

    def _report(self, now_s: float) -> None:
        observed = self._query_status()
        if now_s >= self._refresh_at_s:
            self._reported, self._refresh_at_s = None, now_s + MAX_REFRESH_INTERVAL_S
        if self._hub is None or now_s >= self._sign_in_at_s:
            hub = self._sign_in()
            if self._hub is not None:
                self._hub.close()
            # Resend all summaries, in case the hub was restored from a backup.
            self._hub, self._sign_in_at_s, self._summaries = hub, now_s + SIGN_IN_INTERVAL_S, {}
        heartbeats = {
            site.name: load_heartbeat(self._state_folder / HEARTBEAT_FOLDER, site.name)
            for site in observed.sites
        }
        status = merge_heartbeats(observed, heartbeats, self._clock.now_unix_s())
        status = status.model_copy(
            update={
                "jobs": read_job_progress(self._state_folder),
                "version": NODE_MESSAGES.label(collegium.__version__),
            }
        )
        if status != self._reported:
            self._hub.report_sites(self._node, status)
            self._reported = status
        shared = {name: each.summary for name, each in heartbeats.items() if each and each.summary}
        self._summaries = {name: sent for name, sent in self._summaries.items() if sent == shared.get(name)}
        if now_s >= self._summaries_at_s:
            self._summaries_at_s = now_s
            for name in sorted(shared.keys() - self._summaries.keys()):
                self._hub.report_egress(self._node, name, shared[name])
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
    """Report the sites' status, and validate and deliver final models, signing in with the node's key."""
    clock, errors = Clock(), queue.SimpleQueue[BaseException]()

    def with_current_key() -> NodeConfig:
        # Read the settings again, because the key may have been rotated.
        return config.model_copy(update={"key_file": NodeConfig.load(config.file).key_file})

    def run_step(backend: InnerBackend, step: str, task: int, token: str) -> None:
        if step == "deliver":
            deliver_model(config, backend, task, token)
        else:
            # If the token expires meanwhile, the next attempt sends the stored report.
            report_validation(config, backend, task, lambda: token)

    def start_step(step: str, task: int) -> None:
        run_in_sandbox(step, task, request_token(with_current_key()))

    def repeat(run_once: Callable[[], None], interval_s: float) -> None:
        try:
            while True:
                run_once()
                clock.sleep(interval_s)
        except BaseException as error:  # The main thread raises it, so that the process is restarted.
            errors.put(error)

    with (
        open_status_query(config) as query_status,
        open_sandboxed(config, run_step, TypeAdapter(None), 3 * MAX_JOB_S) as run_in_sandbox,
    ):
        reporter = StatusReporter(
            config.address,
            query_status,
            config.state_folder,
            lambda: open_operator_client(with_current_key()),
            clock,
        )
        steps = {"validate": config.validates_models, "deliver": config.delivers_models}
        scheduler = TaskEndScheduler(
            config.address,
            cache(lambda: connect_chain(config)),
            {step: partial(start_step, step) for step, is_on in steps.items() if is_on},
            clock,
        )
        if config.reports_status:
            threading.Thread(target=repeat, args=(reporter.run_once, POLL_INTERVAL_S), daemon=True).start()
        if any(steps.values()):
            threading.Thread(
                target=repeat, args=(scheduler.run_once, _TASK_POLL_INTERVAL_S), daemon=True
            ).start()
        raise errors.get()
