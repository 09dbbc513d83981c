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
from collegium.system.backoff import Backoff
from collegium.system.clock import Clock
from contracts.api.rounds import RoundResponse
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.messages import Domain
from contracts.protocol.phase import Phase
from tier_global.coordinator.absences import Absences
from tier_global.coordinator.aggregates import Aggregates
from tier_global.coordinator.journal import Journal, JournalEntry
from tier_global.coordinator.mailbox import Arrival, Mailbox
from tier_global.coordinator.node_id_cache import NodeIdCache
from tier_global.coordinator.relay import Answer, Relay
from tier_global.coordinator.roster import Roster
from tier_global.coordinator.signers import Signers
from tier_global.errors import RoundOverdue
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
    sender_of,
)
from tier_global.rounds.hub_client import Hub
from tier_global.rounds.stages import PHASE_OF, Stage

TICK_S = 0.25
HUB_PATIENCE_S = 120.0
"""How long the orchestrator may be away before the coordinator gives up, and until the phase's deadline at
least; the worker starts another one."""
STANDSTILL_S = 300.0
"""How long a round may wait for its draw, or stay past a deadline, until somebody moves it on."""
ASK_PAUSE_S = 2.0
"""The same question is not put to the same node more often than this."""
OPENING_GRACE_S = 15.0
"""How long the hub has to open a seal by itself, and a quarter of the phase at most."""
_ASK_AGAIN = ("too_early", "busy")
_MAY_PASS = (
    "chain_unavailable",
    "hub_unavailable",
    "wrong_key",
    "signer_unavailable",
    "node_failed",
    "inner_failed",
    "policy_refused",
)
"""What may be over at the next question: a hospital may permit then what it refuses now."""
_OLDER_CHAIN = ("wrong_phase", "wrong_context", "no_task")
"""What a node says, or its signer, whose endpoint has not seen yet what the hub has."""
_NOT_I = ("not_drawn", "not_approved", "not_sealed", "not_committed")
"""What a node says that was taken for another one."""
_WORK: dict[Stage, type[WorkRequest]] = {
    Stage.TRAIN: TrainRequest,
    Stage.OPEN: OpenRequest,
    Stage.COMMIT: CommitRequest,
    Stage.ATTEST: AttestRequest,
}

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class _Asked:
    """A request that waits for its answer."""

    node: str
    stage: Stage
    connection: int
    asked_s: float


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
        book: NodeIdCache,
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
        signers = Signers(hub)
        self._roster = Roster(
            task, round_number, domain, mailbox, signers, clock, book, registered_only=registered_only
        )
        self._aggregates = Aggregates(hub, folder, clock)
        self._absences = Absences(hub, clock)
        self._relay = Relay(hub, domain, clock, signers, self._absences)
        self._waiting: dict[str, _Asked] = {}
        self._asked_s: dict[tuple[str, Stage], float] = {}
        self._failures = Backoff[tuple[str, Stage]](clock)
        self._given_up: set[tuple[str, Stage]] = set()
        self._grants: dict[str, str] = {}
        self._deadline_unix_s = 0
        self._grace_ends_s = 0.0
        self._state: tuple[Phase, str | None] | None = None
        """Phase and context at the last look."""

    def run(self) -> Phase:
        """Conduct the round until it is closed; the phase in which it ended.

        Raises:
            RoundOverdue: a phase is past its deadline and nobody moves the round on.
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
                self._notice_reorganisation(view)
                if view.phase != phase:
                    phase, entered_s = view.phase, now_s
                    self._grace_ends_s = now_s + min(OPENING_GRACE_S, self._left_s() / 4)
                    log.info("round %d of task %d is in phase %s", self._round, self._task, phase.label)
                # Before attestations are handed in: they may end the round, and this process with it.
                is_stored = self._aggregates.store(view)
                if view.phase.closed:
                    # After a task's last round no other coordinator comes who would store its aggregate.
                    if is_stored or view.phase is not Phase.FINAL or now_s - entered_s > HUB_PATIENCE_S:
                        return view.phase
                    self._clock.sleep(TICK_S)
                    continue
                if self._left_s() >= 0:
                    in_time_s = now_s
                elif now_s - in_time_s > STANDSTILL_S:
                    raise RoundOverdue(
                        f"phase {view.phase.label} should be over, and nobody moves the round on"
                    )
                self._tick(view)
            except HubUnavailableError as error:
                log.warning("%s", error)
                if now_s - seen_s > HUB_PATIENCE_S and self._left_s() < 0:
                    raise
            self._clock.sleep(TICK_S)

    def _notice_reorganisation(self, view: RoundResponse) -> None:
        """Ask everybody anew when the chain has left the state that the last answers were for."""
        before, self._state = self._state, (view.phase, view.context)
        if before is not None and (
            view.phase < before[0] or (view.phase == before[0] and view.context != before[1])
        ):
            log.warning("the chain was reorganised: the nodes are asked again")
            self._relay.begin_anew()
            self._given_up.clear()
            self._grants.clear()

    def _tick(self, view: RoundResponse) -> None:
        self._roster.greet_newcomers()
        for arrival in self._mailbox.collect():
            self._take_in(arrival)
        self._relay.hand_in(view)
        for stage, nodes in self._missing(view):
            for node in nodes:
                if stage is Stage.OPEN:
                    self._relay.open_seal(node)
                self._relay.hand_in_again(node, stage)
            self._ask(stage, nodes)
        self._absences.tell(view, self._roster.is_connected)

    # Asking

    def _missing(self, view: RoundResponse) -> Iterable[tuple[Stage, Sequence[str]]]:
        """Which stages to ask of whom, in the order in which a node is to read them."""
        match view.phase:
            case Phase.TRAINING:
                yield Stage.TRAIN, view.waiting_for
            case Phase.OPENING if self._clock.monotonic_s() >= self._grace_ends_s:
                yield Stage.OPEN, view.waiting_for
            case Phase.COMMITTING:
                hopeful = [node for node in view.voters if not self._is_hopeless(node, Stage.COMMIT)]
                first_time = [node for node in hopeful if (node, Stage.ATTEST) not in self._asked_s]
                yield Stage.COMMIT, [node for node in hopeful if node in view.waiting_for]
                # A node holds a question that comes early, and is deaf to the next "commit" meanwhile.
                yield (
                    Stage.REVEAL,
                    [
                        node
                        for node in hopeful
                        if self._failures.is_over((node, Stage.COMMIT))
                        and not self._relay.rests(node, Stage.COMMIT)
                    ],
                )
                yield Stage.ATTEST, first_time
            case Phase.REVEALING:
                yield Stage.REVEAL, view.waiting_for
                yield Stage.ATTEST, view.voters
            case Phase.ATTESTING:
                yield Stage.ATTEST, view.waiting_for

    def _ask(self, stage: Stage, nodes: Sequence[str]) -> None:
        for node in nodes:
            connection = self._roster.connection_of(node)
            if connection is None or not self._is_to_be_asked(node, stage, connection):
                continue
            try:
                request = self._request(stage, node)
            except HubRejectedError as refusal:
                log.warning("%s: there is no grant for %s: %s", stage, node, refusal)
                self._pause((node, stage))
                continue
            if letter := self._mailbox.send(request, connection):
                log.info("%s: asked %s", stage, node)
                self._asked_s[node, stage] = now_s = self._clock.monotonic_s()
                self._waiting[letter] = _Asked(node, stage, connection, now_s)

    def _is_to_be_asked(self, node: str, stage: Stage, connection: int) -> bool:
        waits = any(
            (asked.node, asked.stage, asked.connection) == (node, stage, connection)
            for asked in self._waiting.values()
        )
        settled = (
            self._relay.has(node, stage) or self._relay.rests(node, stage) or self._is_hopeless(node, stage)
        )
        is_long_ago = (
            self._clock.monotonic_s() - self._asked_s.get((node, stage), -ASK_PAUSE_S) >= ASK_PAUSE_S
        )
        return not (waits or settled) and is_long_ago and self._failures.is_over((node, stage))

    def _is_hopeless(self, node: str, stage: Stage) -> bool:
        return (node, stage) in self._given_up or self._relay.has_refused(node, stage)

    def _request(self, stage: Stage, node: str) -> Request:
        if stage is Stage.REVEAL:
            return RevealRequest(task=self._task, round=self._round)
        if node not in self._grants:
            self._grants[node] = self._hub.grant(self._task, self._round, node)
        return _WORK[stage](task=self._task, round=self._round, grant=self._grants[node])

    # Answers

    def _take_in(self, arrival: Arrival) -> None:
        if self._roster.owns(arrival.letter):
            if node := self._roster.hear(arrival):
                self._forget_older_connections(node)
            return
        asked = self._waiting.pop(arrival.letter, None)
        if asked is None:
            return
        self._write_down(asked, arrival)
        key = (asked.node, asked.stage)
        match arrival.reply:
            case None:
                log.warning("%s: %s failed: %s", asked.stage, asked.node, arrival.failure)
                self._absences.say(asked.node, PHASE_OF[asked.stage], AbsenceReason.NODE_FAILED)
                self._pause(key)
            case RefusalReply(code=code, reason=reason):
                log.warning("%s: %s refused (%s): %s", asked.stage, asked.node, code, reason)
                self._consider_refusal(key, code)
            case reply if sender_of(reply) != asked.node and self._roster.doubt(asked.node):
                log.warning("%s: another node than %s answered", asked.stage, asked.node)
            case reply if reply.stage == asked.stage:
                self._relay.take(Answer(asked.node, asked.stage, reply))
            case reply:
                log.warning("%s: %s answered with %s", asked.stage, asked.node, reply.stage)
                self._given_up.add(key)

    def _consider_refusal(self, key: tuple[str, Stage], code: str) -> None:
        node, stage = key
        if code in _ASK_AGAIN:
            return
        if code == "hub_unavailable":
            # Its grant may have ended, or be one that a restored hub does not know.
            self._grants.pop(node, None)
            self._aggregates.doubt_parent()
        self._absences.say(node, PHASE_OF[stage], AbsenceReason.of_code(code))
        # A node that is itself, and says that it is not the one, sees an older chain than we do.
        # Work that was not done in time ends when little is left; before, only a clock can be wrong.
        is_early = code == "too_late" and self._left_s() > DELIVERY_MARGIN_S
        may_pass = code in _MAY_PASS or code in _OLDER_CHAIN or is_early
        if may_pass or (code in _NOT_I and not self._roster.doubt(node)):
            self._pause(key)
        elif code not in _NOT_I:
            self._given_up.add(key)

    def _pause(self, key: tuple[str, Stage]) -> None:
        """Wait before the next question, and never so long that the phase's end comes first."""
        self._failures.count(key, max_s=max(ASK_PAUSE_S, self._left_s() / 4))

    def _left_s(self) -> float:
        return self._deadline_unix_s - self._clock.now_unix_s()

    def _forget_older_connections(self, node: str) -> None:
        """A node that comes back under a new connection will never answer under the old one."""
        log.info("identify: %s is connected", node)
        connection = self._roster.connection_of(node)
        self._waiting = {
            letter: asked
            for letter, asked in self._waiting.items()
            if asked.node != node or asked.connection == connection
        }

    def _write_down(self, asked: _Asked, arrival: Arrival) -> None:
        reply = arrival.reply
        seconds = self._clock.monotonic_s() - asked.asked_s
        log.info("%s: %s answered after %.1f s", asked.stage, asked.node, seconds)
        self._journal.write(
            JournalEntry(
                task=self._task,
                round=self._round,
                stage=asked.stage,
                node=asked.node,
                seconds=round(seconds, 3),
                bytes_to_nodes=reply.fetched_bytes if isinstance(reply, WorkReply) else 0,
                bytes_from_nodes=reply.stored_bytes if isinstance(reply, WorkReply) else 0,
                node_seconds=dict(getattr(reply, "seconds", {})),
            )
        )
