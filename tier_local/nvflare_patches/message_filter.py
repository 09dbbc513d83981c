"""What comes into a process of a federation: only what a round needs, from whom it says to be from.

NVFlare's cells take requests from any other cell of the federation, believe what a message's headers say of
its sender, and hand on what is for others. Here each message is judged before NVFlare looks at it: asked,
answered, in pieces, or on its way to others.

Who sends is who the certificate of the connection names. A site may speak for itself and its own processes,
the server for itself and its processes of jobs; a parent has judged already what it hands to its own job.
What they may say stands in ``messages``. All else is refused, and logged once for each kind and sender.
"""

from collections.abc import Collection
from dataclasses import dataclass

from nvflare.fuel.f3.cellnet.defs import CellChannel, MessageHeaderKey, MessageType
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.streaming.byte_streamer import ByteStreamer
from nvflare.fuel.f3.streaming.stream_const import StreamHeaderKey
from nvflare.private.defs import CellMessageHeaderKeys

from tier_local.nvflare_patches.message_rules import (
    ADMIN_CHANNEL,
    REPLY_CHANNEL,
    STREAM,
    STREAM_ACK,
    STREAM_DATA,
    STREAM_ERROR,
    Party,
    may_send,
)
from tier_local.provisioning.kit import NODE_NAME_MARKER

_SERVER = "server"
_NODE_PREFIX = "_admin_"
_SAMPLE_ADMIN_COMMAND = "train.abort"
"""Who may give this one may give orders."""


class MessageRefusedError(Exception):
    """A message is not from whom it says, or not for whom it came to; the words say which."""


@dataclass(frozen=True)
class FederationNames:
    """Who this process is for, and who its server is, as their certificates say."""

    own: str
    server: str


@dataclass(frozen=True)
class _Cell:
    """A cell by its name: ``server``, ``server.JOB``, ``SITE``, ``SITE.JOB`` or ``_admin_…``."""

    name: str
    party: Party
    job: str | None = None

    @classmethod
    def parse(cls, name: object) -> "_Cell":
        root, *jobs = str(name or "").split(".")
        if not root or len(jobs) > 1 or "" in jobs:
            raise MessageRefusedError(f"{name!r} is the name of no cell here")
        job = jobs[0] if jobs else None
        if root.startswith(_NODE_PREFIX):
            return cls(root, Party.NODE)
        if root == _SERVER:
            return cls(root, Party.SERVER_JOB if job else Party.SERVER, job)
        return cls(root, Party.SITE_JOB if job else Party.SITE, job)

    def belongs_to(self, peer_name: str, names: FederationNames) -> bool:
        """Whether the holder of a certificate may speak for this cell."""
        if self.party is Party.NODE:
            return NODE_NAME_MARKER in peer_name
        return peer_name == (names.server if self.name == _SERVER else self.name)


def check_message(
    names: FederationNames, receiver: str, endpoint: str, peer_name: str | None, message: Message
) -> None:
    """Let a message pass that came to the cell ``receiver`` from the holder of a certificate.

    Raises:
        Refused: it may not.
    """
    header = message.get_header
    if not peer_name:
        raise MessageRefusedError("the connection has no certificate")
    origin = _Cell.parse(header(MessageHeaderKey.ORIGIN))
    if not _Cell.parse(endpoint).belongs_to(peer_name, names):
        raise MessageRefusedError(f"{peer_name} is not {endpoint}")
    if peer_name == names.own and endpoint == receiver.rpartition(".")[0]:
        pass  # the parent, which has judged who speaks
    elif not origin.belongs_to(peer_name, names) or (origin.party is Party.NODE and origin.name != endpoint):
        raise MessageRefusedError(f"{peer_name} does not speak for {header(MessageHeaderKey.ORIGIN)}")
    elif peer_name != names.server and header(CellMessageHeaderKeys.CLIENT_NAME, peer_name) != peer_name:
        raise MessageRefusedError(f"{peer_name} signs as {header(CellMessageHeaderKeys.CLIENT_NAME)}")
    if header(MessageHeaderKey.CONN_URL):
        raise MessageRefusedError("it asks for a connection of its own")
    target = _Cell.parse(header(MessageHeaderKey.DESTINATION))
    if header(MessageHeaderKey.MSG_TYPE) == MessageType.RETURN:
        lost, sent = _unwrap_returned(origin, target, message)
        _check_route(target, lost, sent)
    else:
        _check_route(origin, target, message)


def _check_route(origin: _Cell, target: _Cell, message: Message) -> None:
    """Whether one cell may send the other such a message."""
    header = message.get_header
    channel, topic = str(header(MessageHeaderKey.CHANNEL)), str(header(MessageHeaderKey.TOPIC))
    is_reply = header(MessageHeaderKey.MSG_TYPE) != MessageType.REQ
    if channel == STREAM and topic == STREAM_DATA:
        channel, topic = str(header(StreamHeaderKey.CHANNEL)), str(header(StreamHeaderKey.TOPIC))
        if header(StreamHeaderKey.CHANNEL) is None and header(StreamHeaderKey.ERROR_MSG):
            # The sender gives up a message of its own; NVFlare does not say which channel it was for.
            channel, topic = STREAM, STREAM_ERROR
        elif channel == STREAM:
            raise MessageRefusedError("a piece of a piece")
        if channel == REPLY_CHANNEL:
            is_reply = True
            channel, _, topic = topic.partition(":")
    elif channel == STREAM:
        _check_stream_receipt(origin, target, topic, message)
    is_between_sites = _SERVER not in (origin.name, target.name) and origin.name != target.name
    is_of_another_job = origin.job and target.job and origin.job != target.job
    if is_between_sites or is_of_another_job:
        raise MessageRefusedError(f"{origin.name} has nothing to say to {target.name}")
    if is_reply and channel == CellChannel.CELLNET and message.payload:
        # NVFlare would take it for the answer to any question, without those who look at answers.
        raise MessageRefusedError(f"{origin.name} says more than goodbye")
    if channel == ADMIN_CHANNEL and topic == ADMIN_CHANNEL:
        # The order itself stands in the message, and is judged when NVFlare has read it.
        topic = _SAMPLE_ADMIN_COMMAND
    requester, responder = (target, origin) if is_reply else (origin, target)
    if not may_send(requester.party, responder.party, channel, topic):
        raise MessageRefusedError(
            f"the {requester.party} may not send the {responder.party} {channel}:{topic}"
        )


def _require_on_route(origin: _Cell, sender: _Cell, lost: _Cell) -> None:
    """Who says that a message did not arrive could have lost it: the server, or the site at either end."""
    if origin.name not in (_SERVER, sender.name, lost.name):
        raise MessageRefusedError(f"{origin.name} answers for {lost.name}")


def _unwrap_returned(origin: _Cell, sender: _Cell, message: Message) -> tuple[_Cell, Message]:
    """For whom a message was that comes back to its sender, and the message."""
    sent = Message(dict(message.get_header(MessageHeaderKey.ORIGINAL_HEADERS) or {}))
    lost = _Cell.parse(sent.get_header(MessageHeaderKey.DESTINATION))
    if sent.get_header(MessageHeaderKey.MSG_TYPE) != MessageType.REQ:
        raise MessageRefusedError(f"{origin.name} returns what asks nothing")
    if message.payload:
        # NVFlare takes it for the answer, without those who look at answers.
        raise MessageRefusedError(f"{origin.name} says more than that it returns a message")
    _require_on_route(origin, sender, lost)
    return lost, sent


def is_from(message: Message, parties: Collection[Party]) -> bool:
    """Whether a judged message is from one of these."""
    return _Cell.parse(message.get_header(MessageHeaderKey.ORIGIN)).party in parties


def get_chunk_sender(message: Message, parties: Collection[Party]) -> str | None:
    """Whose server or site a judged message is from, if it is a piece of another and they are of these."""
    origin = _Cell.parse(message.get_header(MessageHeaderKey.ORIGIN))
    is_piece = message.get_header(MessageHeaderKey.TOPIC) == STREAM_DATA
    return origin.name if is_piece and origin.party in parties else None


def get_job_site(sender: str) -> str | None:
    """The site whose process of a job has this name, if it is a site's."""
    cell = _Cell.parse(sender)
    return cell.name if cell.party is Party.SITE_JOB else None


def is_admin_command_allowed(sender: str, command: str) -> bool:
    """Whether a site takes this order from the cell with that name."""
    return may_send(_Cell.parse(sender).party, Party.SITE, ADMIN_CHANNEL, command)


def _check_stream_receipt(origin: _Cell, sender: _Cell, topic: str, message: Message) -> None:
    """NVFlare numbers its streams one by one, and ends a stream when anybody says that it went wrong."""
    header = message.get_header
    reporter = header(MessageHeaderKey.ORIGIN)
    stream = ByteStreamer.tx_task_map.get(header(StreamHeaderKey.STREAM_ID))
    if topic == STREAM_ACK and stream is not None and stream.target != reporter:
        raise MessageRefusedError(f"{reporter} acknowledges what was sent to another")
    _require_on_route(origin, sender, _Cell.parse(header(StreamHeaderKey.FAILED_DESTINATION, reporter)))
