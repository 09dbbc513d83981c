"""The coordinator's main loop: read the round, request what is missing, relay valid replies.

The coordinator holds no essential state. Every tick starts from the round as the hub reports it, so a
restarted coordinator requests only what is still missing, and nodes repeat their stored replies. If a node
refuses, fails or sends an invalid reply, that is logged and the round continues without it.

Some requests are sent before their phase begins. A voter receives "reveal" and "attest" right after "commit",
holds them until the chain reaches that phase, and then replies at once. Such replies wait here until the hub
has indexed the same phase.

The hub normally opens sealed proposals itself. The coordinator steps in only after a grace period.

Nodes are reached through ``Mailbox``, the hub through ``HttpHub`` and time through ``Clock``.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.clock import Clock
from collegium.common.system.retry import Backoff
from contracts.api.lifecycle import parse_absence_cause
from contracts.api.rounds import RoundResponse
from contracts.protocol.messages import Domain
from contracts.protocol.phase import Phase
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.coordinator.journal import Journal, JournalEntry
from tier_global.coordinator.mailbox import Mailbox, RequestOutcome
from tier_global.coordinator.relay import NodeReply, Relay
from tier_global.coordinator.reporters import AbsenceReporter
from tier_global.coordinator.roster import NodeIdCache, NodeRoster
from tier_global.coordinator.signers import SignatureVerifier
from tier_global.errors import RoundOverdueError
from tier_global.rounds.checks import DELIVERY_MARGIN_S
from tier_global.rounds.exchange import (
    AttestRequest,
    CommitRequest,
    OpenRequest,
    RefusalReply,
    RevealRequest,
    RoundRequest,
    TrainRequest,
    WorkRequest,
    get_sender,
)
from tier_global.rounds.hub_client import HttpHub
from tier_global.rounds.stages import STAGE_PHASES, Stage

TICK_S = 0.1
"""Minimum time between two ticks."""
REPLY_WAIT_S = 2
"""The timeout for a node's reply or the hub's event between two ticks. Retries can be this late."""
WORK_WAIT_S = 10
"""The same timeout while every awaited node has its request, so that there is nothing to retry."""
HUB_TIMEOUT_S = 120.0
"""Hub downtime after which the coordinator exits, but never before the phase's deadline.

The worker then starts a new coordinator.
"""
STALL_TIMEOUT_S = 300.0
"""How long a round may wait for its draw, or stay past a deadline, before the coordinator exits."""
REQUEST_INTERVAL_S = 2.0
"""Minimum time between two identical requests to one node."""
OPENING_GRACE_S = 15.0
"""Time for the hub to open a seal itself, capped at a quarter of the phase."""
_WARNING_INTERVAL_S = 30.0
_RETRY_NOW_CODES = ("too_early", "busy")
_TRANSIENT_CODES = (
    "chain_unavailable",
    "hub_unavailable",
    "incompatible_version",
    "wrong_key",
    "signer_unavailable",
    "node_failed",
    "inner_failed",
    "policy_refused",
)
"""Refusals that a retry may overcome; even a hospital's policy can change in the meantime."""
_STALE_CHAIN_CODES = ("wrong_phase", "wrong_context", "no_task")
"""Refusals of a node or signer whose RPC endpoint is behind the hub's."""
_WRONG_NODE_CODES = ("not_drawn", "not_approved", "not_sealed", "not_committed")
"""Refusals of a node that received a request meant for another node."""
_REQUEST_TYPES: dict[Stage, type[WorkRequest]] = {
    Stage.TRAIN: TrainRequest,
    Stage.OPEN: OpenRequest,
    Stage.COMMIT: CommitRequest,
    Stage.ATTEST: AttestRequest,
}

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class _PendingRequest:
    """A request that has no reply yet."""

    node: str
    stage: Stage
    connection: int
    sent_s: float


@dataclass
class Coordinator:
    """Drives one round from its current phase until it closes.

    Attributes:
        task: The task's number.
        round_number: The round's number within the task.
        hub: Client of the hub's API.
        wait_for_event: Blocks until the hub announces a change, for at most the given seconds.
        mailbox: Transport to the nodes.
        domain: EIP-712 domain of the Rounds contract, for checking signatures.
        clock: Time source.
        journal: Receives the timing of each request.
        node_id_cache: Remembers which connection belongs to which node between rounds.
        folder: Scratch folder for adapters.
        registered_only: Accept a connection only as the node that its Flower key is registered for.
    """

    task: int
    round_number: int
    hub: HttpHub
    wait_for_event: Callable[[float], object]
    mailbox: Mailbox
    domain: Domain
    clock: Clock
    journal: Journal
    node_id_cache: NodeIdCache
    folder: Path
    registered_only: bool = False

    def __post_init__(self) -> None:
        signers = SignatureVerifier(self.hub)
        self._roster = NodeRoster(
            self.task,
            self.round_number,
            self.domain,
            self.mailbox,
            signers,
            self.clock,
            self.node_id_cache,
            self.registered_only,
        )
        self._aggregates = AggregatePublisher(self.hub, self.folder, self.clock)
        self._absences = AbsenceReporter(self.hub, self.clock)
        self._relay = Relay(self.hub, self.domain, self.clock, signers, self._absences, self._aggregates)
        self._waiting: dict[str, _PendingRequest] = {}
        self._last_sent_s: dict[tuple[str, Stage], float] = {}
        self._failures = Backoff[tuple[str, Stage]](self.clock)
        self._given_up: set[tuple[str, Stage]] = set()
        self._grants: dict[str, str] = {}
        self._deadline_unix_s = 0
        self._grace_deadline_s = 0.0
        self._state: tuple[Phase, str | None] | None = None
        """Phase and context at the previous tick."""

    def run(self) -> Phase:
        """Drive the round until it closes, and return its last phase: final, rejected or aborted.

        Blocks while it follows the hub, sends requests to the drawn nodes, validates their replies and
        submits them to the hub. It also computes and uploads the aggregate.

        Raises:
            AggregateMismatchError: The round descends from a forged model.
            RoundOverdueError: A phase is long past its deadline and nobody advances the round.
            HubUnavailableError: The hub was unreachable for too long.
            HubRejectedError: The hub does not know the round or denies access to it.
        """
        seen_s = in_time_s = entered_s = next_warning_s = self.clock.monotonic_s()
        phase: Phase | None = None
        while True:
            now_s = self.clock.monotonic_s()
            try:
                view = self.hub.round(self.task, self.round_number)
                seen_s, self._deadline_unix_s = now_s, view.deadline_unix_s
                self._detect_reorganisation(view)
                if view.phase != phase:
                    phase, entered_s = view.phase, now_s
                    self._grace_deadline_s = now_s + min(OPENING_GRACE_S, self._left_s() / 4)
                    log.info("round %d of task %d is in phase %s", self.round_number, self.task, phase.label)
                # Store before submitting attestations, which may end the round and this process.
                is_stored = self._aggregates.store(view)
                if view.phase.closed:
                    # After a task's last round, no later coordinator would store the aggregate.
                    if is_stored or view.phase is not Phase.FINAL or now_s - entered_s > HUB_TIMEOUT_S:
                        return view.phase
                    self.clock.sleep(REPLY_WAIT_S)
                    continue
                if self._left_s() >= 0:
                    in_time_s = now_s
                elif now_s - in_time_s > STALL_TIMEOUT_S:
                    raise RoundOverdueError(
                        f"phase {view.phase.label} is overdue and the round is not being advanced"
                    )
                self._tick(view)
                self._wait(view)
            except HubUnavailableError as error:
                if now_s >= next_warning_s:
                    log.warning("%s", error)
                    next_warning_s = now_s + _WARNING_INTERVAL_S
                if now_s - seen_s > HUB_TIMEOUT_S and self._left_s() < 0:
                    raise
                self.wait_for_event(REPLY_WAIT_S)
            self.clock.sleep(TICK_S)

    def _detect_reorganisation(self, view: RoundResponse) -> None:
        """Start over with all nodes if the chain has left the state that their replies were for."""
        before, self._state = self._state, (view.phase, view.context)
        if before is not None and (
            view.phase < before[0] or (view.phase == before[0] and view.context != before[1])
        ):
            log.warning("the chain was reorganised; repeating the requests to all nodes")
            self._relay.reset()
            self._given_up.clear()
            self._grants.clear()

    def _tick(self, view: RoundResponse) -> None:
        self._roster.identify_new_connections()
        for delivery in self.mailbox.collect():
            self._handle_delivery(delivery)
        self._relay.submit_ready(view)
        for stage, nodes in self._missing(view):
            for node in nodes:
                if stage is Stage.OPEN:
                    self._relay.open_seal(node)
                self._relay.resubmit_if_stale(node, stage)
            self._send_requests(stage, nodes)
        self._absences.report(view, self._roster.is_connected)

    def _wait(self, view: RoundResponse) -> None:
        """Block until an awaited node replies or, if none was asked, until the hub's next event."""
        asked = {each.node for each in self._waiting.values() if STAGE_PHASES[each.stage] is view.phase}
        may_appear = self._roster.is_identifying and not all(map(self._roster.is_connected, view.waiting_for))
        if self._left_s() < 0 or (asked.isdisjoint(view.waiting_for) and not may_appear):
            self.wait_for_event(REPLY_WAIT_S)
            return
        # Depending on the terms, the hub can end a phase without a minority.
        may_end_early = 2 * len(view.waiting_for) < len(view.seats)
        # Near the deadline, a node that has lost its request must get another one quickly.
        if asked.issuperset(view.waiting_for) and not may_end_early and self._left_s() > 10 * WORK_WAIT_S:
            self.mailbox.wait(WORK_WAIT_S)
        elif self._left_s() > REPLY_WAIT_S:
            self.mailbox.wait(REPLY_WAIT_S)

    # Requests

    def _missing(self, view: RoundResponse) -> Iterable[tuple[Stage, Sequence[str]]]:
        """Yield each stage to request and its nodes, in the order in which nodes must process them."""
        match view.phase:
            case Phase.TRAINING:
                yield Stage.TRAIN, view.waiting_for
            case Phase.OPENING if self.clock.monotonic_s() >= self._grace_deadline_s:
                yield Stage.OPEN, view.waiting_for
            case Phase.COMMITTING:
                eligible = [node for node in view.voters if not self._has_given_up(node, Stage.COMMIT)]
                first_time = [node for node in eligible if (node, Stage.ATTEST) not in self._last_sent_s]
                yield Stage.COMMIT, [node for node in eligible if node in view.waiting_for]
                # A node that holds an early request cannot process a repeated "commit" meanwhile.
                yield (
                    Stage.REVEAL,
                    [
                        node
                        for node in eligible
                        if self._failures.is_ready((node, Stage.COMMIT))
                        and not self._relay.is_backing_off(node, Stage.COMMIT)
                    ],
                )
                yield Stage.ATTEST, first_time
            case Phase.REVEALING:
                yield Stage.REVEAL, view.waiting_for
                yield Stage.ATTEST, view.voters
            case Phase.ATTESTING:
                yield Stage.ATTEST, view.waiting_for

    def _send_requests(self, stage: Stage, nodes: Sequence[str]) -> None:
        for node in nodes:
            connection = self._roster.get_connection(node)
            if connection is None or not self._should_send(node, stage, connection):
                continue
            try:
                request = self._build_request(stage, node)
            except HubRejectedError as refusal:
                log.warning("%s: cannot get a grant for %s: %s", stage, node, refusal)
                self._back_off((node, stage))
                continue
            if message_id := self.mailbox.send(request, connection):
                log.info("%s: request sent to %s", stage, node)
                self._last_sent_s[node, stage] = now_s = self.clock.monotonic_s()
                self._waiting[message_id] = _PendingRequest(node, stage, connection, now_s)

    def _should_send(self, node: str, stage: Stage, connection: int) -> bool:
        waits = any(
            (pending.node, pending.stage, pending.connection) == (node, stage, connection)
            for pending in self._waiting.values()
        )
        settled = (
            self._relay.has(node, stage)
            or self._relay.is_backing_off(node, stage)
            or self._has_given_up(node, stage)
        )
        is_long_ago = (
            self.clock.monotonic_s() - self._last_sent_s.get((node, stage), -REQUEST_INTERVAL_S)
            >= REQUEST_INTERVAL_S
        )
        return not (waits or settled) and is_long_ago and self._failures.is_ready((node, stage))

    def _has_given_up(self, node: str, stage: Stage) -> bool:
        return (node, stage) in self._given_up or self._relay.has_refused(node, stage)

    def _build_request(self, stage: Stage, node: str) -> RoundRequest:
        if stage is Stage.REVEAL:
            return RevealRequest(task=self.task, round=self.round_number)
        if node not in self._grants:
            self._grants[node] = self.hub.grant(self.task, self.round_number, node)
        return _REQUEST_TYPES[stage](task=self.task, round=self.round_number, grant=self._grants[node])

    # Replies

    def _handle_delivery(self, delivery: RequestOutcome) -> None:
        if self._roster.owns(delivery.message_id):
            if node := self._roster.handle_reply(delivery):
                self._forget_older_connections(node)
            return
        pending = self._waiting.pop(delivery.message_id, None)
        if pending is None:
            return
        self._write_journal(pending, delivery)
        key = (pending.node, pending.stage)
        match delivery.reply:
            case None:
                log.warning("%s: %s failed: %s", pending.stage, pending.node, delivery.failure)
                self._absences.record(pending.node, STAGE_PHASES[pending.stage], "node_failed")
                self._back_off(key)
            case RefusalReply(code=code, reason=reason):
                log.warning("%s: %s refused (%s): %s", pending.stage, pending.node, code, reason)
                self._handle_refusal(key, code)
            case reply if get_sender(reply) != pending.node and self._roster.drop_unverified(pending.node):
                log.warning("%s: the reply for %s came from a different node", pending.stage, pending.node)
            case reply if reply.stage == pending.stage:
                self._relay.add(NodeReply(pending.node, pending.stage, reply))
            case reply:
                log.warning(
                    "%s: %s replied with the wrong stage: %s", pending.stage, pending.node, reply.stage
                )
                self._given_up.add(key)

    def _handle_refusal(self, key: tuple[str, Stage], code: str) -> None:
        node, stage = key
        if code in _RETRY_NOW_CODES:
            return
        if code == "hub_unavailable":
            # The node's grant may have expired, or be unknown to a hub restored from a backup.
            self._grants.pop(node, None)
            self._aggregates.recheck_parent()
        self._absences.record(node, STAGE_PHASES[stage], parse_absence_cause(code))
        # If a verified node denies its role, its view of the chain is behind ours. "too_late" is final only
        # near the deadline; earlier it indicates a wrong clock.
        is_early = code == "too_late" and self._left_s() > DELIVERY_MARGIN_S
        is_transient = code in _TRANSIENT_CODES or code in _STALE_CHAIN_CODES or is_early
        if is_transient or (code in _WRONG_NODE_CODES and not self._roster.drop_unverified(node)):
            self._back_off(key)
        elif code not in _WRONG_NODE_CODES:
            self._given_up.add(key)

    def _back_off(self, key: tuple[str, Stage]) -> None:
        """Delay the next request, by at most a quarter of the phase's remaining time."""
        self._failures.record_failure(key, max_s=max(REQUEST_INTERVAL_S, self._left_s() / 4))

    def _left_s(self) -> float:
        return self._deadline_unix_s - self.clock.now_unix_s()

    def _forget_older_connections(self, node: str) -> None:
        """Drop requests pending on a reconnected node's old connections; they will get no reply."""
        log.info("identify: %s is connected", node)
        connection = self._roster.get_connection(node)
        self._waiting = {
            message_id: pending
            for message_id, pending in self._waiting.items()
            if pending.node != node or pending.connection == connection
        }

    def _write_journal(self, pending: _PendingRequest, delivery: RequestOutcome) -> None:
        reply = delivery.reply
        seconds = self.clock.monotonic_s() - pending.sent_s
        log.info("%s: %s replied after %.1f s", pending.stage, pending.node, seconds)
        self.journal.write(
            JournalEntry(
                task=self.task,
                round=self.round_number,
                stage=pending.stage,
                node=pending.node,
                seconds=round(seconds, 3),
                node_seconds=dict(getattr(reply, "seconds", {})),
            )
        )
