"""Installation of all patches in a server, site or job process, and the filtering cell.

A cell is NVFlare's messaging endpoint. `apply_patches` installs the patches of the other modules, and these:

* `CoreCell` becomes a subclass that checks each incoming message (`message_filter`, `inbound_limiter`),
  because NVFlare trusts every member of a federation.
* `Cell._register_request_cb` wraps the server's job callbacks with `job_requests`.
* `Auditor.add_event` and `add_job_event` shorten and escape their fields, which peers can choose.
* `ClientManager._set_client_props` ignores a site's claimed position in the site hierarchy, which could crash
  every job.
* `cell._is_server_job_cell` returns False, so that one malformed reply does not end the server's job process.

Tests: `tests/unit/tier_local/nvflare/patches/test_message_filter.py` and `test_payload_checks.py`.
"""

import contextlib
import functools
import logging
import os
import time
from collections.abc import Callable
from typing import Any

from nvflare.fuel.f3.cellnet import cell as cell_module
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.cellnet.core_cell import CoreCell
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey, MessageType, ReturnCode, ReturnReason
from nvflare.fuel.f3.cellnet.utils import make_reply
from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers import socket_conn
from nvflare.fuel.f3.drivers.driver_params import DriverParams
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.sfm.conn_manager import ConnManager, NullConnection
from nvflare.fuel.f3.streaming import stream_utils
from nvflare.fuel.f3.streaming.byte_streamer import TxTask
from nvflare.fuel.f3.streaming.stream_const import StreamHeaderKey
from nvflare.fuel.sec.audit import Auditor
from nvflare.fuel.utils.fobs import FOBSContextKey
from nvflare.private.admin_defs import Message as AdminMessage
from nvflare.private.admin_defs import MsgHeader, error_reply
from nvflare.private.admin_defs import ReturnCode as AdminReturnCode
from nvflare.private.defs import ERROR_MSG_PREFIX, CellChannel, new_cell_message

from collegium.common.system.patching import patch
from contracts.sanitize import sanitize_excerpt, sanitize_line, truncate_middle
from tier_local.nvflare.patches.admin_commands import check_admin_command
from tier_local.nvflare.patches.inbound_limiter import (
    MAX_FRAME_BYTES,
    InboundLimiter,
    PendingRequestLimiter,
    disable_statistics,
    process_frame_with_limit,
    restrict_handshakes,
)
from tier_local.nvflare.patches.log_escaping import escape_log_records
from tier_local.nvflare.patches.message_filter import (
    FederationNames,
    MessageRefusedError,
    check_message,
    get_job_site,
    is_admin_command_allowed,
)
from tier_local.nvflare.patches.message_rules import (
    ADMIN_CHANNEL,
    REPLY_CHANNEL,
    STREAM_DATA,
    STREAM_ERROR,
    CellRole,
    is_listed,
)
from tier_local.nvflare.patches.payload_checks import (
    disable_array_downloads,
    reject_file_references,
    resolve_datums_once,
    restrict_decodable_types,
)
from tier_local.nvflare.patches.private_keys import skip_own_key_validation
from tier_local.nvflare.patches.stream_overhead import reduce_stream_overhead
from tier_local.nvflare.provisioning.kit import Kit, KitRole

_MAX_KINDS_LOGGED = 1000
_MAX_REASON_CHARACTERS = 1000
"""Maximum length of a site's reason for failing an admin command."""
_UNTRUSTED_PARTIES = {
    KitRole.SERVER: (CellRole.SITE, CellRole.SITE_JOB),
    KitRole.SITE: (CellRole.SERVER, CellRole.SERVER_JOB),
}
"""By the role of this process, the senders to which inbound limits apply."""

_log = logging.getLogger(__name__)


def apply_patches(kit: Kit) -> None:
    """Monkey-patch NVFlare in this process, to protect a server or site from malicious peers.

    Afterwards, every incoming message is authenticated, checked against an allowlist and limited in size and
    number. Payloads cannot refer to files or unregistered types, and log records are escaped. Also sets
    `SSL_CERT_FILE` and `SSL_CERT_DIR`, so that the process trusts only the network's CA.

    Call once, before NVFlare creates a cell (its messaging endpoint).

    Args:
        kit: This process's startup kit, which gives its role, its name and the CA.
    """
    names = FederationNames(own=kit.name, server=kit.server_name)
    inbound, pending = (
        InboundLimiter(_UNTRUSTED_PARTIES[kit.role]),
        PendingRequestLimiter(_UNTRUSTED_PARTIES[kit.role]),
    )

    class FilteredCell(CoreCell):  # type: ignore[misc] # NVFlare ships no types
        """`CoreCell` that checks each incoming message before NVFlare processes it."""

        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            self.failed_site_cells: set[str] = set()
            """The cells of sites that reported that they cannot deploy or start a job."""
            self.add_incoming_reply_filter(ADMIN_CHANNEL, "*", self.sanitize_admin_reply)

        @patch(CoreCell, "process_message", "4b76ba9aed11").override
        def process_message(self, endpoint: Any, connection: Any, app_id: int, message: Message) -> None:
            """Pass a message to NVFlare only if it is authentic, permitted and within the limits.

            Otherwise drop it, log that, and send a refusal if the sender awaits a reply. Messages from within
            this process are not checked.
            """
            if connection is None or isinstance(connection, NullConnection):
                super().process_message(endpoint, connection, app_id, message)
                return
            peer_name = connection.get_conn_properties().get(DriverParams.PEER_CN.value)
            try:
                check_message(names, self.get_fqcn(), endpoint.name, peer_name, message)
                _check_reply_sender(self, message)
                if message.get_header(MessageHeaderKey.DESTINATION) == self.get_fqcn():
                    pending.admit(message)
                inbound.admit(message)
            # The built-in errors mean that a header has the wrong type.
            except (MessageRefusedError, AttributeError, TypeError, ValueError) as refusal:
                _log_once(peer_name, message, refusal)
                with contextlib.suppress(CommError):
                    _send_refusal(self, endpoint, message)
                return
            super().process_message(endpoint, connection, app_id, message)
            inbound.settle(message)

        @patch(CoreCell, "_try_find_ep", "650c4c99c2d8").override
        def _try_find_ep(self, target: str, message: Message) -> Any:
            """Find the next hop, but never route between a job and its own site indirectly.

            A starting job may connect to the server first. Its messages to its site would then pass through
            the server, which could read them, and be refused on arrival.
            """
            next_hop = super()._try_find_ep(target, message)
            is_to_parent = target == self.get_fqcn().rpartition(".")[0]
            return None if is_to_parent and next_hop is not None and next_hop.name != target else next_hop

        @patch(CoreCell, "register_request_cb", "f3df54202484").override
        def register_request_cb(
            self, channel: str, topic: str, cb: Callable[..., Any], *args: Any, **kwargs: Any
        ) -> None:
            """Register a request handler, wrapped in a check of each command if it is for admin commands.

            Logs a warning if the topic is not in the message allowlist, as its messages will be refused.
            """
            if not is_listed(channel, topic):
                _log.warning("unlisted message: NVFlare handles %s:%s, which will be refused", channel, topic)
            callback = _filter_admin_commands(cb) if channel == ADMIN_CHANNEL else cb
            super().register_request_cb(channel, topic, callback, *args, **kwargs)

        def sanitize_admin_reply(self, reply: Message) -> None:
            """Sanitize a site's reply to an admin command in place, so that it cannot abort the job.

            Drops a malformed payload and truncates a long error text. A site that reports an error is added
            to `failed_site_cells`, which the scheduler reads.
            """
            admin_reply, reply.payload = reply.payload, None
            # A crafted message can lack attributes that every real one has.
            if not isinstance(admin_reply, AdminMessage) or not isinstance(
                vars(admin_reply).get("headers"), dict
            ):
                return
            body = vars(admin_reply).get("body")
            if str(body).startswith(ERROR_MSG_PREFIX):
                # The site cannot start the job. Our scheduler decides whether the job can go on.
                self.failed_site_cells.add(reply.get_header(MessageHeaderKey.ORIGIN))
            if admin_reply.get_header(MsgHeader.RETURN_CODE, AdminReturnCode.OK) != AdminReturnCode.OK:
                # The reason is stored with the job, which NVFlare re-reads every second.
                body = str(body)[:_MAX_REASON_CHARACTERS]
            admin_reply.body, reply.payload = body, admin_reply

    escape_log_records()
    patch(cell_module, "CoreCell", "34009cbe4f6b").replace(FilteredCell)
    reject_file_references()
    restrict_decodable_types()
    resolve_datums_once()
    disable_statistics()
    reduce_stream_overhead()
    skip_own_key_validation()
    # NVFlare draws this on import. A restarted fork would repeat its IDs, and peers would drop its streams.
    patch(stream_utils, "sid_base", "30349c06a2f1").replace(time.time_ns() // 1000)
    restrict_handshakes()
    disable_array_downloads()
    patch(Auditor, "add_event", "42d5f08afd7d").replace(_sanitize_audit_fields(Auditor.add_event))
    patch(Auditor, "add_job_event", "c5f9a704aea1").replace(_sanitize_audit_fields(Auditor.add_job_event))
    patch(socket_conn, "MAX_FRAME_SIZE", "89462e0db7a8").replace(MAX_FRAME_BYTES)
    patch(ConnManager, "process_frame", "71690f1e5802").replace(process_frame_with_limit)
    patch(TxTask, "remove_task", "4bae71b15aac").replace(lambda sent: pending.forget_stream(sent))
    patch(cell_module.Adapter, "call", "d616d2fe4027").replace(
        lambda adapter, *args, **kwargs: pending.read(adapter, *args, **kwargs)
    )
    if kit.role is KitRole.SERVER:
        from nvflare.private.fed.server.client_manager import ClientManager

        patch(ClientManager, "_set_client_props", "67797a8e503b").replace(
            staticmethod(_set_minimal_client_props)
        )
        patch(Cell, "_register_request_cb", "5cc8ff0e153c").replace(_register_filtered_callback)
    # Trust only the network's own CA, not the system's CA bundle.
    os.environ["SSL_CERT_FILE"] = str(kit.root_certificate_file)
    os.environ["SSL_CERT_DIR"] = str(kit.root_certificate_file.parent)
    # Otherwise one malformed reply from a site would end the server's job process.
    patch(cell_module, "_is_server_job_cell", "0f19fc435a0e").replace(lambda _info: False)


def _set_minimal_client_props(client: Any, fqcn: str, _context: Any) -> None:
    """Store only a site's identity and connection time.

    NVFlare would also accept the site's claimed position in the site hierarchy and pass it to every job
    process. These exit if the position is malformed or belongs to another site.
    """
    client.set_fqcn(fqcn)
    client.last_connect_time = time.time()


def _check_reply_sender(cell: Any, message: Message) -> None:
    """Require that a streamed reply comes from the request's target; NVFlare only matches its id."""
    header = message.get_header
    requests = cell.fobs_ctx[FOBSContextKey.CELL].requests_dict
    request = requests.get(header(StreamHeaderKey.STREAM_REQ_ID))
    replier = header(MessageHeaderKey.ORIGIN)
    if header(MessageHeaderKey.TOPIC) == STREAM_ERROR:
        # A cell on the route reports a failed delivery. `check_message` has verified that it is on the route.
        replier = header(StreamHeaderKey.FAILED_DESTINATION, replier)
    if request is not None and request.target != replier:
        raise MessageRefusedError(f"the request was sent to {request.target}, not to this sender")
    is_reply = (header(MessageHeaderKey.TOPIC), header(StreamHeaderKey.CHANNEL)) == (
        STREAM_DATA,
        REPLY_CHANNEL,
    )
    if not is_reply or header(MessageHeaderKey.DESTINATION) != cell.get_fqcn():
        return
    # Accept one reply stream per request: a sender can make each hold a thread for an hour.
    stream = header(StreamHeaderKey.STREAM_ID)
    if request is None or vars(request).setdefault("stream", stream) != stream:
        raise MessageRefusedError("no request is waiting for this reply")


def _sanitize_audit_fields(add_event: Callable[..., str]) -> Callable[..., str]:
    """Wrap an `Auditor` method so that each field is short and cannot break the line."""

    @functools.wraps(add_event)
    def wrapper(auditor: Any, *args: Any, **kwargs: Any) -> str:
        short = {name: sanitize_excerpt(str(field or "")) for name, field in kwargs.items()}
        return add_event(auditor, *(sanitize_excerpt(str(field or "")) for field in args), **short)

    return wrapper


def _filter_admin_commands(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a site's admin callback so that it only receives permitted, valid commands."""

    @functools.wraps(callback)
    def filtered(request: Message, *args: Any, **kwargs: Any) -> Any:
        command = getattr(request.payload, "topic", None)
        if not is_admin_command_allowed(request.get_header(MessageHeaderKey.ORIGIN), str(command)):
            _log.warning("refused: the admin command %.80r", command)
            return make_reply(ReturnCode.UNAUTHENTICATED, error="this admin command is not permitted")
        try:
            check_admin_command(request.payload)
        except MessageRefusedError as refusal:
            _log.warning("refused: %s (admin command %.80r)", refusal, command)
            return new_cell_message({}, error_reply(str(refusal)))
        return _redact_admin_error(callback(request, *args, **kwargs))

    return filtered


def _redact_admin_error(reply: Any) -> Any:
    """Replace the error text of an admin reply, which may contain the hospital's paths."""
    admin_reply = getattr(reply, "payload", None)
    if isinstance(admin_reply, AdminMessage):
        mark = f"{ERROR_MSG_PREFIX}: " if str(admin_reply.body).startswith(ERROR_MSG_PREFIX) else ""
        if mark or admin_reply.get_header(MsgHeader.RETURN_CODE, AdminReturnCode.OK) != AdminReturnCode.OK:
            _log.warning("an admin command failed: %s", truncate_middle(sanitize_line(str(admin_reply.body))))
            admin_reply.body = f"{mark}see the site's local log for the cause"
    return reply


_original_register_request_cb = Cell._register_request_cb


def _register_filtered_callback(
    cell: Any, channel: str, topic: str, cb: Callable[..., Any], *args: Any, **kwargs: Any
) -> None:
    """Register a callback on the server, filtering it if sites' job processes can call it."""
    is_for_jobs = channel in (CellChannel.SERVER_COMMAND, CellChannel.AUX_COMMUNICATION)
    _original_register_request_cb(
        cell, channel, topic, _filter_job_requests(cb) if is_for_jobs else cb, *args, **kwargs
    )


def _filter_job_requests(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a server callback so that requests from sites' job processes are validated first."""
    from tier_local.nvflare.patches.job_requests import check_job_request

    @functools.wraps(callback)
    def filtered(request: Message, *args: Any, **kwargs: Any) -> Any:
        site = get_job_site(request.get_header(MessageHeaderKey.ORIGIN))
        try:
            if site is not None:
                check_job_request(site, request.get_header(MessageHeaderKey.CHANNEL), request.payload)
        except (MessageRefusedError, AttributeError, TypeError, ValueError) as refusal:
            _log_once(site, request, refusal)
            return make_reply(ReturnCode.UNAUTHENTICATED, error="refused")
        return callback(request, *args, **kwargs)

    return filtered


def _send_refusal(cell: Any, endpoint: Any, message: Message) -> None:
    """Return a refused request to a sender that is waiting, in NVFlare's form for undeliverable ones."""
    header = message.get_header
    if header(MessageHeaderKey.MSG_TYPE) != MessageType.REQ or not header(MessageHeaderKey.REPLY_EXPECTED):
        return
    reply = make_reply(ReturnCode.UNAUTHENTICATED, error="refused")
    reply.add_headers(
        {
            MessageHeaderKey.ORIGINAL_HEADERS: message.headers,
            MessageHeaderKey.FROM_CELL: cell.get_fqcn(),
            MessageHeaderKey.TO_CELL: endpoint.name,
            MessageHeaderKey.ORIGIN: cell.get_fqcn(),
            # Reply to the connection's owner, whatever origin the message claims.
            MessageHeaderKey.DESTINATION: endpoint.name,
            MessageHeaderKey.REQ_ID: [header(MessageHeaderKey.REQ_ID, "")],
            MessageHeaderKey.MSG_TYPE: MessageType.RETURN,
            MessageHeaderKey.ROUTE: [(cell.get_fqcn(), time.time())],
            MessageHeaderKey.RETURN_REASON: ReturnReason.INTERCEPT,
        }
    )
    cell.communicator.send(endpoint, CoreCell.APP_ID, reply)


_logged: set[tuple[str, ...]] = set()


def _log_once(peer_name: str | None, message: Message, refusal: Exception) -> None:
    """Log each kind of refusal once per peer, so that a peer cannot fill the disk."""
    header = message.get_header
    kind = tuple(
        str(value)[:80]
        for value in (
            peer_name,
            *map(header, (MessageHeaderKey.CHANNEL, MessageHeaderKey.TOPIC, MessageHeaderKey.MSG_TYPE)),
            *map(header, (StreamHeaderKey.CHANNEL, StreamHeaderKey.TOPIC, MessageHeaderKey.DESTINATION)),
        )
    )
    if kind not in _logged and len(_logged) < _MAX_KINDS_LOGGED:
        _logged.add(kind)
        _log.warning("refused from %s: %.200s", str(peer_name)[:80], refusal)
