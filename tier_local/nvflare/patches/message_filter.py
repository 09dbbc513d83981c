"""Message filter: authenticates each message's sender and checks it against the allowlist.

Runs before: `CoreCell.process_message` (installed by `filtered_cell`).

Why: NVFlare's cells accept requests from any cell of the federation, trust the sender named in the headers,
and forward messages for others. This filter checks every request, reply, chunk and forwarded message first.

The sender is identified by the connection's certificate. A site may speak for itself and its job processes,
and so may the server. A job process trusts its parent process, which has already filtered what it forwards.
`message_rules` lists who may send what; everything else is refused.

Tests: `tests/unit/tier_local/nvflare/patches/test_message_filter.py`.
"""

from collections.abc import Collection
from dataclasses import dataclass

from nvflare.fuel.f3.cellnet.defs import CellChannel, MessageHeaderKey, MessageType
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.streaming.byte_streamer import ByteStreamer
from nvflare.fuel.f3.streaming.stream_const import StreamHeaderKey
from nvflare.private.defs import CellMessageHeaderKeys

from tier_local.nvflare.patches.message_rules import (
    ADMIN_CHANNEL,
    REPLY_CHANNEL,
    STREAM,
    STREAM_ACK,
    STREAM_DATA,
    STREAM_ERROR,
    CellRole,
    may_send,
)
from tier_local.nvflare.provisioning.kit import NODE_NAME_MARKER

_SERVER = "server"
_NODE_PREFIX = "_admin_"
_SAMPLE_ADMIN_COMMAND = "train.abort"
"""Stands in for an admin command that is not decoded yet: its senders may use the admin channel."""


class MessageRefusedError(Exception):
    """An incoming message is forged, misaddressed, over a limit or not permitted."""


@dataclass(frozen=True)
class FederationNames:
    """The certificate names of this process's owner and of its server."""

    own: str
    server: str


@dataclass(frozen=True)
class _Cell:
    """A parsed cell name: `server`, `server.JOB`, `SITE`, `SITE.JOB` or `_admin_…`."""

    name: str
    party: CellRole
    job: str | None = None

    @classmethod
    def parse(cls, name: object) -> "_Cell":
        root, *jobs = str(name or "").split(".")
        if not root or len(jobs) > 1 or "" in jobs:
            raise MessageRefusedError(f"{name!r} is not a valid cell name")
        job = jobs[0] if jobs else None
        if root.startswith(_NODE_PREFIX):
            return cls(root, CellRole.NODE)
        if root == _SERVER:
            return cls(root, CellRole.SERVER_JOB if job else CellRole.SERVER, job)
        return cls(root, CellRole.SITE_JOB if job else CellRole.SITE, job)

    def belongs_to(self, peer_name: str, names: FederationNames) -> bool:
        """Return whether the peer with this certificate name may speak for this cell."""
        if self.party is CellRole.NODE:
            return NODE_NAME_MARKER in peer_name
        return peer_name == (names.server if self.name == _SERVER else self.name)


def check_message(
    names: FederationNames, receiver: str, endpoint: str, peer_name: str | None, message: Message
) -> None:
    """Check that an incoming NVFlare message is authentic and permitted.

    The sender that its headers claim must belong to the peer's TLS certificate, and the allowlist in
    `message_rules` must let that sender use this channel and topic. Messages between two sites or two jobs
    are refused. A *cell* is an NVFlare messaging endpoint, such as `server` or `SITE.JOB`.

    Args:
        names: The certificate names of this process and its server.
        receiver: The name of the receiving cell.
        endpoint: The cell name that the peer gave when it connected.
        peer_name: The common name in the peer's certificate, or None if it has none.
        message: The message; its payload is not decoded yet.

    Raises:
        MessageRefusedError: The message must be dropped.
    """
    header = message.get_header
    if not peer_name:
        raise MessageRefusedError("the connection has no certificate")
    origin = _Cell.parse(header(MessageHeaderKey.ORIGIN))
    if not _Cell.parse(endpoint).belongs_to(peer_name, names):
        raise MessageRefusedError(f"{peer_name} is not {endpoint}")
    if peer_name == names.own and endpoint == receiver.rpartition(".")[0]:
        pass  # forwarded by the parent process, which has checked the sender
    elif not origin.belongs_to(peer_name, names) or (
        origin.party is CellRole.NODE and origin.name != endpoint
    ):
        raise MessageRefusedError(f"{peer_name} does not speak for {header(MessageHeaderKey.ORIGIN)}")
    elif peer_name != names.server and header(CellMessageHeaderKeys.CLIENT_NAME, peer_name) != peer_name:
        raise MessageRefusedError(f"{peer_name} signs as {header(CellMessageHeaderKeys.CLIENT_NAME)}")
    if header(MessageHeaderKey.CONN_URL):
        raise MessageRefusedError("the message requests an ad hoc connection")
    target = _Cell.parse(header(MessageHeaderKey.DESTINATION))
    if header(MessageHeaderKey.MSG_TYPE) == MessageType.RETURN:
        lost, sent = _unwrap_returned(origin, target, message)
        _check_route(target, lost, sent)
    else:
        _check_route(origin, target, message)


def _check_route(origin: _Cell, target: _Cell, message: Message) -> None:
    """Check that `origin` may send this kind of message to `target`."""
    header = message.get_header
    channel, topic = str(header(MessageHeaderKey.CHANNEL)), str(header(MessageHeaderKey.TOPIC))
    is_reply = header(MessageHeaderKey.MSG_TYPE) != MessageType.REQ
    if channel == STREAM and topic == STREAM_DATA:
        channel, topic = str(header(StreamHeaderKey.CHANNEL)), str(header(StreamHeaderKey.TOPIC))
        if header(StreamHeaderKey.CHANNEL) is None and header(StreamHeaderKey.ERROR_MSG):
            # The sender aborts its own stream. NVFlare does not include the channel in that case.
            channel, topic = STREAM, STREAM_ERROR
        elif channel == STREAM:
            raise MessageRefusedError("streams cannot be nested")
        if channel == REPLY_CHANNEL:
            is_reply = True
            channel, _, topic = topic.partition(":")
    elif channel == STREAM:
        _check_stream_receipt(origin, target, topic, message)
    is_between_sites = _SERVER not in (origin.name, target.name) and origin.name != target.name
    is_of_another_job = origin.job and target.job and origin.job != target.job
    if is_between_sites or is_of_another_job:
        raise MessageRefusedError(f"{origin.name} may not send messages to {target.name}")
    if is_reply and channel == CellChannel.CELLNET and message.payload:
        # NVFlare would accept the payload as the reply to any request, bypassing reply filters.
        raise MessageRefusedError(f"{origin.name} attached a payload to a cellnet reply")
    if channel == ADMIN_CHANNEL and topic == ADMIN_CHANNEL:
        # The command is in the payload, and is checked after NVFlare has decoded it.
        topic = _SAMPLE_ADMIN_COMMAND
    requester, responder = (target, origin) if is_reply else (origin, target)
    if not may_send(requester.party, responder.party, channel, topic):
        raise MessageRefusedError(
            f"the {requester.party} may not send the {responder.party} {channel}:{topic}"
        )


def _require_on_route(origin: _Cell, sender: _Cell, lost: _Cell) -> None:
    """Require that a failed delivery is reported by the server, the sender or the recipient."""
    if origin.name not in (_SERVER, sender.name, lost.name):
        raise MessageRefusedError(f"{origin.name} is not on the route to {lost.name}")


def _unwrap_returned(origin: _Cell, sender: _Cell, message: Message) -> tuple[_Cell, Message]:
    """Return the intended recipient and the original headers of a message returned as undeliverable."""
    sent = Message(dict(message.get_header(MessageHeaderKey.ORIGINAL_HEADERS) or {}))
    lost = _Cell.parse(sent.get_header(MessageHeaderKey.DESTINATION))
    if sent.get_header(MessageHeaderKey.MSG_TYPE) != MessageType.REQ:
        raise MessageRefusedError(f"{origin.name} returned a message that is not a request")
    if message.payload:
        # NVFlare would accept the payload as the reply, bypassing reply filters.
        raise MessageRefusedError(f"{origin.name} attached a payload to a returned message")
    _require_on_route(origin, sender, lost)
    return lost, sent


def is_from(message: Message, parties: Collection[CellRole]) -> bool:
    """Return whether an NVFlare message's sender has one of these roles, such as server or site.

    Trusts the message's headers, so call it only after `check_message`.
    """
    return _Cell.parse(message.get_header(MessageHeaderKey.ORIGIN)).party in parties


def get_chunk_sender(message: Message, parties: Collection[CellRole]) -> str | None:
    """Return the name of the site or server that sent this chunk of a streamed NVFlare message.

    Returns None if the message is not such a chunk, or if its sender's role is not in `parties`.
    """
    origin = _Cell.parse(message.get_header(MessageHeaderKey.ORIGIN))
    is_chunk = message.get_header(MessageHeaderKey.TOPIC) == STREAM_DATA
    return origin.name if is_chunk and origin.party in parties else None


def get_job_site(sender: str) -> str | None:
    """Return the site's name from the NVFlare address of a site's job process (`SITE.JOB`), else None."""
    cell = _Cell.parse(sender)
    return cell.name if cell.party is CellRole.SITE_JOB else None


def is_admin_command_allowed(sender: str, command: str) -> bool:
    """Return whether the allowlist lets the NVFlare endpoint `sender` send this admin command to a site."""
    return may_send(_Cell.parse(sender).party, CellRole.SITE, ADMIN_CHANNEL, command)


def _check_stream_receipt(origin: _Cell, sender: _Cell, topic: str, message: Message) -> None:
    """Check a stream ack or error. Stream ids are guessable, and NVFlare accepts these from anyone."""
    header = message.get_header
    reporter = header(MessageHeaderKey.ORIGIN)
    stream = ByteStreamer.tx_task_map.get(header(StreamHeaderKey.STREAM_ID))
    if topic == STREAM_ACK and stream is not None and stream.target != reporter:
        raise MessageRefusedError(f"{reporter} acknowledged a stream that was sent to another cell")
    _require_on_route(origin, sender, _Cell.parse(header(StreamHeaderKey.FAILED_DESTINATION, reporter)))
