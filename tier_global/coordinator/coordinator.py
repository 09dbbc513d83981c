"""The coordinator of one round: looks at the round, asks the nodes for what is missing, relays what is good.

It keeps nothing that matters. Every tick starts from the round as the orchestrator shows it, so that a
coordinator that is started again for the same round asks only for what is still missing; nodes answer again
from their records. A node that refuses, fails or answers with something bad is logged, and the round goes
on without it.

Requests go out ahead of their phase where a node would otherwise be asked too late: a voter gets "reveal"
and "attest" right behind "commit", holds them until the chain is there, and so answers at once. Their
answers are kept here until the orchestrator's own view of the chain has come as far.

The hub opens seals by itself. Only one that stays shut for a while is opened from here.

Free of Flower types: nodes are behind ``Mailbox``, the orchestrator behind ``Hub``, time behind ``Clock``.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from collegium.client.errors import HubRejectedError, HubUnavailableError
from collegium.system.clock import Clock
from collegium.system.retry import Backoff
from contracts.api.rounds import RoundResponse
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.messages import Domain
from contracts.protocol.phase import Phase
from tier_global.coordinator.absences import AbsenceReporter
from tier_global.coordinator.aggregates import AggregatePublisher
from tier_global.coordinator.journal import Journal, JournalEntry
from tier_global.coordinator.mailbox import Delivery, Mailbox
from tier_global.coordinator.node_id_cache import NodeIdCache
from tier_global.coordinator.relay import NodeReply, Relay
from tier_global.coordinator.roster import Roster
from tier_global.coordinator.signers import SignatureVerifier
from tier_global.errors import RoundOverdueError
from tier_global.rounds.checks import DELIVERY_MARGIN_S
from tier_global.rounds.exchange import (
    AttestRequest,
    CommitRequest,
    OpenRequest,
    RefusalReply,
    Request,
    RevealRequest,
    TrainRequest,
    WorkReply,
    WorkRequest,
    get_sender,
)
from tier_global.rounds.hub_client import Hub
from tier_global.rounds.stages import STAGE_PHASES, Stage

TICK_S = 0.25
HUB_TIMEOUT_S = 120.0
"""How long the orchestrator may be away before the coordinator gives up, and until the phase's deadline at
least; the worker starts another one."""
STALL_TIMEOUT_S = 300.0
"""How long a round may wait for its draw, or stay past a deadline, until somebody moves it on."""
REQUEST_INTERVAL_S = 2.0
"""The same question is not put to the same node more often than this."""
OPENING_GRACE_S = 15.0
"""How long the hub has to open a seal by itself, and a quarter of the phase at most."""
_RETRY_NOW_CODES = ("too_early", "busy")
_TRANSIENT_CODES = (
    "chain_unavailable",
    "hub_unavailable",
    "wrong_key",
    "signer_unavailable",
    "node_failed",
    "inner_failed",
    "policy_refused",
)
"""What may be over at the next question: a hospital may permit then what it refuses now."""
_STALE_CHAIN_CODES = ("wrong_phase", "wrong_context", "no_task")
"""What a node says, or its signer, whose endpoint has not seen yet what the hub has."""
_WRONG_NODE_CODES = ("not_drawn", "not_approved", "not_sealed", "not_committed")
"""What a node says that was taken for another one."""
_REQUEST_TYPES: dict[Stage, type[WorkRequest]] = {
    Stage.TRAIN: TrainRequest,
    Stage.OPEN: OpenRequest,
    Stage.COMMIT: CommitRequest,
    Stage.ATTEST: AttestRequest,
}

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class _PendingRequest:
    """A request that waits for its answer."""

    node: str
    stage: Stage
    connection: int
    sent_s: float


class Coordinator:
    """Conducts one round, from wherever it stands to its end."""

    def __init__(
        self,
        task: int,
        round_number: int,
        *,
        hub: Hub,
        mailbox: Mailbox,
        domain: Domain,
        clock: Clock,
        journal: Journal,
        node_id_cache: NodeIdCache,
        folder: Path,
        registered_only: bool = False,
    ) -> None:
        self._task = task
        self._round = round_number
        self._hub = hub
        self._mailbox = mailbox
        self._domain = domain
        self._clock = clock
        self._journal = journal
        signers = SignatureVerifier(hub)
        self._roster = Roster(
            task,
            round_number,
            domain,
            mailbox,
            signers,
            clock,
            node_id_cache,
            registered_only=registered_only,
        )
        self._aggregates = AggregatePublisher(hub, folder, clock)
        self._absences = AbsenceReporter(hub, clock)
        self._relay = Relay(hub, domain, clock, signers, self._absences)
        self._waiting: dict[str, _PendingRequest] = {}
        self._last_sent_s: dict[tuple[str, Stage], float] = {}
        self._failures = Backoff[tuple[str, Stage]](clock)
        self._given_up: set[tuple[str, Stage]] = set()
        self._grants: dict[str, str] = {}
        self._deadline_unix_s = 0
        self._grace_deadline_s = 0.0
        self._state: tuple[Phase, str | None] | None = None
        """Phase and context at the last look."""

    def run(self) -> Phase:
        """Conduct the round until it is closed; the phase in which it ended.

        Raises:
            RoundOverdueError: a phase is past its deadline and nobody moves the round on.
            HubUnavailableError: the orchestrator was away for too long.
            HubRejectedError: the orchestrator does not know the round, or does not let this coordinator read it.
        """
        seen_s = in_time_s = entered_s = self._clock.monotonic_s()
        phase: Phase | None = None
        while True:
            now_s = self._clock.monotonic_s()
            try:
                view = self._hub.round(self._task, self._round)
                seen_s, self._deadline_unix_s = now_s, view.deadline_unix_s
                self._detect_reorganisation(view)
                if view.phase != phase:
                    phase, entered_s = view.phase, now_s
                    self._grace_deadline_s = now_s + min(OPENING_GRACE_S, self._left_s() / 4)
                    log.info("round %d of task %d is in phase %s", self._round, self._task, phase.label)
                # Before attestations are handed in: they may end the round, and this process with it.
                is_stored = self._aggregates.store(view)
                if view.phase.closed:
                    # After a task's last round no other coordinator comes who would store its aggregate.
                    if is_stored or view.phase is not Phase.FINAL or now_s - entered_s > HUB_TIMEOUT_S:
                        return view.phase
                    self._clock.sleep(TICK_S)
                    continue
                if self._left_s() >= 0:
                    in_time_s = now_s
                elif now_s - in_time_s > STALL_TIMEOUT_S:
                    raise RoundOverdueError(
                        f"phase {view.phase.label} should be over, and nobody moves the round on"
                    )
                self._tick(view)
            except HubUnavailableError as error:
                log.warning("%s", error)
                if now_s - seen_s > HUB_TIMEOUT_S and self._left_s() < 0:
                    raise
            self._clock.sleep(TICK_S)

    def _detect_reorganisation(self, view: RoundResponse) -> None:
        """Ask everybody anew when the chain has left the state that the last answers were for."""
        before, self._state = self._state, (view.phase, view.context)
        if before is not None and (
            view.phase < before[0] or (view.phase == before[0] and view.context != before[1])
        ):
            log.warning("the chain was reorganised: the nodes are asked again")
            self._relay.reset()
            self._given_up.clear()
            self._grants.clear()

    def _tick(self, view: RoundResponse) -> None:
        self._roster.identify_new_connections()
        for delivery in self._mailbox.collect():
            self._handle_delivery(delivery)
        self._relay.submit_ready(view)
        for stage, nodes in self._missing(view):
            for node in nodes:
                if stage is Stage.OPEN:
                    self._relay.open_seal(node)
                self._relay.resubmit_if_stale(node, stage)
            self._send_requests(stage, nodes)
        self._absences.report(view, self._roster.is_connected)

    # Asking

    def _missing(self, view: RoundResponse) -> Iterable[tuple[Stage, Sequence[str]]]:
        """Which stages to ask of whom, in the order in which a node is to read them."""
        match view.phase:
            case Phase.TRAINING:
                yield Stage.TRAIN, view.waiting_for
            case Phase.OPENING if self._clock.monotonic_s() >= self._grace_deadline_s:
                yield Stage.OPEN, view.waiting_for
            case Phase.COMMITTING:
                eligible = [node for node in view.voters if not self._has_given_up(node, Stage.COMMIT)]
                first_time = [node for node in eligible if (node, Stage.ATTEST) not in self._last_sent_s]
                yield Stage.COMMIT, [node for node in eligible if node in view.waiting_for]
                # A node holds a question that comes early, and is deaf to the next "commit" meanwhile.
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
                log.warning("%s: there is no grant for %s: %s", stage, node, refusal)
                self._back_off((node, stage))
                continue
            if message_id := self._mailbox.send(request, connection):
                log.info("%s: asked %s", stage, node)
                self._last_sent_s[node, stage] = now_s = self._clock.monotonic_s()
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
            self._clock.monotonic_s() - self._last_sent_s.get((node, stage), -REQUEST_INTERVAL_S)
            >= REQUEST_INTERVAL_S
        )
        return not (waits or settled) and is_long_ago and self._failures.is_ready((node, stage))

    def _has_given_up(self, node: str, stage: Stage) -> bool:
        return (node, stage) in self._given_up or self._relay.has_refused(node, stage)

    def _build_request(self, stage: Stage, node: str) -> Request:
        if stage is Stage.REVEAL:
            return RevealRequest(task=self._task, round=self._round)
        if node not in self._grants:
            self._grants[node] = self._hub.grant(self._task, self._round, node)
        return _REQUEST_TYPES[stage](task=self._task, round=self._round, grant=self._grants[node])

    # Answers

    def _handle_delivery(self, delivery: Delivery) -> None:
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
                self._absences.record(pending.node, STAGE_PHASES[pending.stage], AbsenceReason.NODE_FAILED)
                self._back_off(key)
            case RefusalReply(code=code, reason=reason):
                log.warning("%s: %s refused (%s): %s", pending.stage, pending.node, code, reason)
                self._handle_refusal(key, code)
            case reply if get_sender(reply) != pending.node and self._roster.drop_unverified(pending.node):
                log.warning("%s: another node than %s answered", pending.stage, pending.node)
            case reply if reply.stage == pending.stage:
                self._relay.add(NodeReply(pending.node, pending.stage, reply))
            case reply:
                log.warning("%s: %s answered with %s", pending.stage, pending.node, reply.stage)
                self._given_up.add(key)

    def _handle_refusal(self, key: tuple[str, Stage], code: str) -> None:
        node, stage = key
        if code in _RETRY_NOW_CODES:
            return
        if code == "hub_unavailable":
            # Its grant may have ended, or be one that a restored hub does not know.
            self._grants.pop(node, None)
            self._aggregates.recheck_parent()
        self._absences.record(node, STAGE_PHASES[stage], AbsenceReason.from_code(code))
        # A node that is itself, and says that it is not the one, sees an older chain than we do.
        # Work that was not done in time ends when little is left; before, only a clock can be wrong.
        is_early = code == "too_late" and self._left_s() > DELIVERY_MARGIN_S
        is_transient = code in _TRANSIENT_CODES or code in _STALE_CHAIN_CODES or is_early
        if is_transient or (code in _WRONG_NODE_CODES and not self._roster.drop_unverified(node)):
            self._back_off(key)
        elif code not in _WRONG_NODE_CODES:
            self._given_up.add(key)

    def _back_off(self, key: tuple[str, Stage]) -> None:
        """Wait before the next question, and never so long that the phase's end comes first."""
        self._failures.record_failure(key, max_s=max(REQUEST_INTERVAL_S, self._left_s() / 4))

    def _left_s(self) -> float:
        return self._deadline_unix_s - self._clock.now_unix_s()

    def _forget_older_connections(self, node: str) -> None:
        """A node that comes back under a new connection will never answer under the old one."""
        log.info("identify: %s is connected", node)
        connection = self._roster.get_connection(node)
        self._waiting = {
            message_id: pending
            for message_id, pending in self._waiting.items()
            if pending.node != node or pending.connection == connection
        }

    def _write_journal(self, pending: _PendingRequest, delivery: Delivery) -> None:
        reply = delivery.reply
        seconds = self._clock.monotonic_s() - pending.sent_s
        log.info("%s: %s answered after %.1f s", pending.stage, pending.node, seconds)
        self._journal.write(
            JournalEntry(
                task=self._task,
                round=self._round,
                stage=pending.stage,
                node=pending.node,
                seconds=round(seconds, 3),
                bytes_to_nodes=reply.fetched_bytes if isinstance(reply, WorkReply) else 0,
                bytes_from_nodes=reply.stored_bytes if isinstance(reply, WorkReply) else 0,
                node_seconds=dict(getattr(reply, "seconds", {})),
            )
        )
