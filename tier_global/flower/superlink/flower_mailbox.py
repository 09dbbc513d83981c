"""The coordinator's ``Mailbox`` on Flower, with detection of lost messages.

Flower does not report a lost message or reply, for example after a SuperNode was killed. But a node processes
a run's messages in order. So once a later message has its reply, an earlier one without a reply is lost, and
is reported as failed. If no later message is pending, a cheap probe is sent after a while.
"""

import secrets
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from flwr.app import Message, MessageType
from flwr.serverapp import Grid

from collegium.common.system.clock import Clock
from contracts.sanitize import sanitize_excerpt
from tier_global.coordinator.mailbox import RequestOutcome
from tier_global.errors import MalformedMessageError
from tier_global.flower.patches.reply_fetcher import ReplySource
from tier_global.flower.wire import decode_reply, encode
from tier_global.rounds.exchange import IdentifyRequest, RoundRequest
from tier_global.rounds.stages import Stage

PROBE_AFTER_S = 30.0
"""How long a node may be silent before it is sent a probe."""
_LOST = "Flower lost the message or its reply"
_MESSAGE_TYPE = {Stage.TRAIN: MessageType.TRAIN, Stage.COMMIT: MessageType.EVALUATE}
"""Flower's message type by stage; all other stages use QUERY."""


@dataclass(frozen=True)
class _Sent:
    """A message that awaits its reply. The reply to a probe is discarded."""

    node_id: int
    task: int
    round: int
    sent_s: float
    is_probe: bool


class FlowerMailbox:
    """``Mailbox`` whose connections are SuperNode IDs.

    Args:
        grid: Sends the messages.
        replies: Fetches their replies.
        clock: Time source for probes.
    """

    def __init__(self, grid: Grid, replies: ReplySource, clock: Clock) -> None:
        self._grid = grid
        self._replies = replies
        self._clock = clock
        self._pending: dict[str, _Sent] = {}
        """By message ID, in the order of sending."""

    def connected(self) -> Mapping[int, str]:
        """Return the registered name (a node address, or "") of each connected SuperNode, by its ID."""
        return {node.node_id: node.name for node in self._grid.get_nodes()}

    def send(self, request: RoundRequest, to: int) -> str | None:
        """Send a request to the SuperNode with ID ``to``; return the message ID, or None on failure."""
        return self._send(request, to, is_probe=False)

    def collect(self) -> list[RequestOutcome]:
        """Return the outcome of each request that was replied to, failed or got lost since the last call.

        Does not wait for nodes. A request counts as lost once its node has replied to a later one, so nodes
        that are silent for ``PROBE_AFTER_S`` are sent an extra identity request.
        """
        replies = self._replies.collect(self._pending.keys())
        deliveries = {message_id: _to_delivery(message_id, reply) for message_id, reply in replies.items()}
        deliveries |= {
            message_id: RequestOutcome(message_id, None, _LOST)
            for message_id in self._find_lost(replies.keys())
        }
        ended = [(self._pending.pop(message_id), delivery) for message_id, delivery in deliveries.items()]
        self._probe_silent_nodes()
        return [delivery for sent, delivery in ended if not sent.is_probe]

    def wait(self, timeout_s: int) -> None:
        """Block until a node starts to reply, or for ``timeout_s`` seconds. May return earlier."""
        self._replies.wait(self._pending.keys(), timeout_s)

    def _find_lost(self, replied: Collection[str]) -> list[str]:
        """Return the messages with no trace of a reply although their node replied to a later one."""
        lost, replied_to_newer = [], set[int]()
        for message_id, sent in reversed(self._pending.items()):
            if message_id in replied:
                replied_to_newer.add(sent.node_id)
            elif sent.node_id in replied_to_newer and not self._replies.is_in_transit(message_id):
                lost.append(message_id)
        return lost

    def _probe_silent_nodes(self) -> None:
        newest = {sent.node_id: sent for sent in self._pending.values()}
        for node_id, sent in newest.items():
            if not sent.is_probe and self._clock.monotonic_s() - sent.sent_s > PROBE_AFTER_S:
                challenge = "0x" + secrets.token_hex(32)
                request = IdentifyRequest(task=sent.task, round=sent.round, challenge=challenge)
                self._send(request, node_id, is_probe=True)

    def _send(self, request: RoundRequest, to: int, *, is_probe: bool) -> str | None:
        message_type = _MESSAGE_TYPE.get(Stage(request.stage), MessageType.QUERY)
        message = Message(encode(request), dst_node_id=to, message_type=message_type)
        message_id: str | None = next(iter(self._grid.push_messages([message])), None)
        if message_id is not None:
            self._pending[message_id] = _Sent(
                to, request.task, request.round, self._clock.monotonic_s(), is_probe
            )
        return message_id


def _to_delivery(message_id: str, reply: Message | MalformedMessageError) -> RequestOutcome:
    if isinstance(reply, MalformedMessageError):
        return RequestOutcome(message_id, None, str(reply))
    if reply.has_error():
        reason = sanitize_excerpt(reply.error.reason or "")
        return RequestOutcome(message_id, None, f"Flower error {reply.error.code}: {reason}")
    try:
        return RequestOutcome(message_id, decode_reply(reply.content))
    except MalformedMessageError as error:
        return RequestOutcome(message_id, None, str(error))
