"""Reports to the hub why nodes have not replied yet.

Reporting never fails a round: a rejected report is retried, or dropped when the phase ends.
"""

import logging
from collections.abc import Callable

from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.clock import Clock
from contracts.api.lifecycle import AbsenceCause, DetailedWait
from contracts.api.rounds import RoundResponse
from contracts.protocol.phase import Phase
from tier_global.rounds.hub_client import HttpHub

REPORT_INTERVAL_S = 15.0
"""Delay before the first report of a phase, and minimum time between reports."""

log = logging.getLogger("collegium.coordinator")


class AbsenceReporter:
    """Tracks and reports why nodes are absent in the current phase of a round."""

    def __init__(self, hub: HttpHub, clock: Clock) -> None:
        self._hub = hub
        self._clock = clock
        self._reasons: dict[tuple[str, Phase], AbsenceCause] = {}
        self._phase: Phase | None = None
        self._since_unix_s: dict[tuple[str, AbsenceCause], int] = {}
        self._reported: dict[str, AbsenceCause] = {}
        self._next_report_s = 0.0

    def record(self, node: str, phase: Phase, reason: AbsenceCause) -> None:
        """Remember in memory why a node has not replied in a phase, for the next report to the hub.

        Args:
            node: The node's address.
            phase: The phase that the reason applies to.
            reason: The cause, as stated by the node or observed by the coordinator.
        """
        self._reasons[node, phase] = reason

    def report(self, view: RoundResponse, is_connected: Callable[[str], bool]) -> None:
        """Tell the hub why each node that the round is waiting for has not replied yet.

        Sends only if a reason is new, and at most every ``REPORT_INTERVAL_S``. Hub errors are logged, not
        raised.

        Args:
            view: The round's current state.
            is_connected: Returns whether the node with a given address is connected.
        """
        now_unix_s, now_s = self._clock.now_unix_s(), self._clock.monotonic_s()
        if view.phase is not self._phase:
            self._phase, self._since_unix_s, self._reported = view.phase, {}, {}
            # Report a short phase before it ends.
            left_s = max(0.0, view.deadline_unix_s - now_unix_s)
            self._next_report_s = now_s + min(REPORT_INTERVAL_S, left_s / 2)
        found = {node: self._reason(node, view.phase, is_connected(node)) for node in view.waiting_for}
        for node, reason in found.items():
            self._since_unix_s.setdefault((node, reason), int(now_unix_s))
        # A node that has replied since needs no update: the hub sees that on chain.
        if now_s < self._next_report_s or found.items() <= self._reported.items():
            return
        self._next_report_s = now_s + REPORT_INTERVAL_S
        notes = [
            DetailedWait(
                party="network", node=node, cause=reason, since_unix_s=self._since_unix_s[node, reason]
            )
            for node, reason in found.items()
        ]
        try:
            self._hub.report_absences(view.task, view.round, view.phase, notes)
        except (HubRejectedError, HubUnavailableError) as error:
            log.warning("cannot report absent nodes to the hub: %s", error)
        else:
            self._reported = found

    def _reason(self, node: str, phase: Phase, is_connected: bool) -> AbsenceCause:
        recorded = self._reasons.get((node, phase))
        if recorded is not None and (is_connected or recorded != "node_failed"):
            return recorded
        return "no_reply" if is_connected else "not_connected"
