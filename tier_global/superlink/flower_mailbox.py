"""The mailbox of the coordinator on Flower: letters are Flower messages, connections are SuperNode ids.

Flower does not say when a message or its answer was lost: the SuperNode was killed and came back, or could
not hand over what it had. But a node reads its letters one by one. So a letter without an answer when a later
one has its own will never get one, and its failure is told. Where no later letter is on its way, a short one
follows after a while.
"""

import secrets
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from flwr.app import Message, MessageType
from flwr.serverapp import Grid

from collegium.system.clock import Clock
from contracts.sanitize import shown
from tier_global.coordinator.mailbox import Arrival
from tier_global.errors import MalformedExchange
from tier_global.flower.wire import decode_reply, encode
from tier_global.flower_patches.reply_fetcher import Answers
from tier_global.rounds.exchange import IdentifyRequest, Request
from tier_global.rounds.stages import Stage

FOLLOW_AFTER_S = 30.0
"""So long a node may be silent before a short letter follows the one that it has."""
_LOST = "Flower lost the message or its answer"
_MESSAGE_TYPE = {Stage.TRAIN: MessageType.TRAIN, Stage.COMMIT: MessageType.EVALUATE}
"""The Flower message type of a stage; the others are queries."""


@dataclass(frozen=True)
class _Sent:
    """A letter without an answer; ``follows`` if it only follows another: its answer is for nobody."""

    node_id: int
    task: int
    round: int
    sent_s: float
    follows: bool


class FlowerMailbox:
    """Letters through a Grid."""

    def __init__(self, grid: Grid, answers: Answers, clock: Clock) -> None:
        self._grid = grid
        self._answers = answers
        self._clock = clock
        self._open: dict[str, _Sent] = {}
        """In the order of sending."""

    def connected(self) -> Mapping[int, str]:
        return {node.node_id: node.name for node in self._grid.get_nodes()}

    def send(self, request: Request, to: int) -> str | None:
        return self._send(request, to, follows=False)

    def collect(self) -> list[Arrival]:
        answers = self._answers.collect(self._open.keys())
        arrivals = {letter: _arrival(letter, answer) for letter, answer in answers.items()}
        arrivals |= {letter: Arrival(letter, None, _LOST) for letter in self._passed_over(answers.keys())}
        ended = [(self._open.pop(letter), arrival) for letter, arrival in arrivals.items()]
        self._follow_the_silent()
        return [arrival for sent, arrival in ended if not sent.follows]

    def _passed_over(self, answered: Collection[str]) -> list[str]:
        """The letters to whose node a later one has been answered, and of whose answers nothing has come."""
        passed_over, newer_answered = [], set[int]()
        for letter, sent in reversed(self._open.items()):
            if letter in answered:
                newer_answered.add(sent.node_id)
            elif sent.node_id in newer_answered and not self._answers.is_coming(letter):
                passed_over.append(letter)
        return passed_over

    def _follow_the_silent(self) -> None:
        newest = {sent.node_id: sent for sent in self._open.values()}
        for node_id, sent in newest.items():
            if not sent.follows and self._clock.monotonic_s() - sent.sent_s > FOLLOW_AFTER_S:
                challenge = "0x" + secrets.token_hex(32)
                request = IdentifyRequest(task=sent.task, round=sent.round, challenge=challenge)
                self._send(request, node_id, follows=True)

    def _send(self, request: Request, to: int, *, follows: bool) -> str | None:
        message_type = _MESSAGE_TYPE.get(Stage(request.stage), MessageType.QUERY)
        message = Message(encode(request), dst_node_id=to, message_type=message_type)
        letter: str | None = next(iter(self._grid.push_messages([message])), None)
        if letter is not None:
            self._open[letter] = _Sent(to, request.task, request.round, self._clock.monotonic_s(), follows)
        return letter


def _arrival(letter: str, answer: Message | MalformedExchange) -> Arrival:
    if isinstance(answer, MalformedExchange):
        return Arrival(letter, None, str(answer))
    if answer.has_error():
        reason = shown(answer.error.reason or "")
        return Arrival(letter, None, f"Flower error {answer.error.code}: {reason}")
    try:
        return Arrival(letter, decode_reply(answer.content))
    except MalformedExchange as error:
        return Arrival(letter, None, str(error))
