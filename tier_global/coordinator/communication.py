"""Passes the byte counts in the nodes' replies on to the hub. Reporting never fails a round."""

import logging

from collegium.client.errors import HubRejectedError, HubUnavailableError
from collegium.system.clock import Clock
from collegium.system.retry import Backoff
from contracts.api.rounds import RoundResponse
from contracts.traffic import Communication
from tier_global.rounds.hub_client import HttpHub

log = logging.getLogger("collegium.coordinator")


class CommunicationReporter:
    """Reports each node's latest byte counts for one round."""

    def __init__(self, hub: HttpHub, clock: Clock) -> None:
        self._hub = hub
        self._failures = Backoff[None](clock)
        self._latest: dict[str, Communication] = {}
        self._reported: dict[str, Communication] = {}

    def record(self, node: str, report: Communication) -> None:
        """Remember a node's running totals for the next report to the hub."""
        self._latest[node] = report

    def report(self, view: RoundResponse) -> None:
        """Send the counts that have changed. If the hub is unavailable, a later call sends them."""
        for node, report in self._latest.items():
            if self._reported.get(node) == report or not self._failures.is_ready(None):
                continue
            try:
                self._hub.report_communication(view.task, view.round, node, report)
            except HubUnavailableError as error:
                log.warning("cannot report the byte counts of %s yet: %s", node, error)
                self._failures.record_failure(None)
                return
            except HubRejectedError as error:
                log.warning("the hub rejected the byte counts of %s: %s", node, error)
            self._reported[node] = report
