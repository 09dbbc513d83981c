"""The protocol by which offers travel from a node to its hospitals, and their reports back.

It uses a connection of its own to the network's server, so an offer starts no NVFlare job and waits for
none. After the greeting, each request and response is a JSON message followed by a file, which may be empty.
Both are framed by a 4-byte big-endian length. A site keeps its connection, the node opens one per request.
"""

import logging
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn, TypeVar

from pydantic import FiniteFloat, ValidationError

from contracts.api.lifecycle import (
    Decision,
    HospitalReports,
    LifecycleModel,
    Offer,
    OfferList,
    Offers,
    Participations,
)
from contracts.digests import Digest
from contracts.task.plugin import MAX_PLUGIN_BYTES
from tier_local.nvflare.provisioning.connection import (
    ClientGreeting,
    ConnectionFailedError,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.server.offer_board import OfferBoard
from tier_local.site.offers import Inbox
from tier_local.site.settings import SiteFile

REPORT_INTERVAL_S = 2.0
_MIN_REPORT_INTERVAL_S = 0.2
_RECONNECT_INTERVAL_S = 5.0
_TIMEOUT_S = 30.0
_MAX_MESSAGE_BYTES = 2 << 20
_MAX_REPORT_BYTES = 16 << 10

_Message = TypeVar("_Message", bound=LifecycleModel)
_log = logging.getLogger(__name__)


class _SiteRequest(LifecycleModel):
    participations: Participations
    shares_status: bool | None = None
    file: Digest | None = None
    """A file that the response must carry."""


class _NodeRequest(LifecycleModel):
    offers: Offers | None = None
    """None leaves the offers as they are."""
    chain_unix_s: FiniteFloat | None = None
    confirm: Digest | None = None
    """A task for which the hospitals that are not ready must first confirm that."""


def serve_site(connection: ssl.SSLSocket, board: OfferBoard, site: str) -> None:
    """Respond to a site's reports until it disconnects, falls silent or sends something invalid."""
    connection.settimeout(_TIMEOUT_S)
    with board.connect(site), suppress(OSError):
        while True:
            request, _ = _receive(connection, _SiteRequest, _MAX_REPORT_BYTES, 0)
            offers = board.report(site, request.participations, request.shares_status)
            _send(connection, offers, board.read_file(request.file) if request.file else b"")
            time.sleep(_MIN_REPORT_INTERVAL_S)


def serve_node(connection: ssl.SSLSocket, board: OfferBoard) -> None:
    """Respond to one request of the node."""
    connection.settimeout(_TIMEOUT_S)
    try:
        request, file = _receive(connection, _NodeRequest)
        if request.offers is not None:
            board.post(request.offers, file, request.chain_unix_s)
        if request.confirm is not None:
            board.wait_for_unready(request.confirm, 3 * REPORT_INTERVAL_S)
        _send(connection, board.read_reports())
    except OSError as error:
        _log.warning("cannot take the node's offers: %s", error)


def post_offers(
    admin_kit: Kit, offers: tuple[Offer, ...], file: bytes, chain_unix_s: float
) -> HospitalReports:
    """Give the network's server the node's offers and one of their files, and return the hospitals' reports.

    Raises:
        ConnectionFailedError: The server cannot be reached, or does not respond properly.
        InvalidInputError: The kit's files are unusable.
    """
    return _ask_server(admin_kit, _NodeRequest(offers=offers, chain_unix_s=chain_unix_s), file)


def query_decisions(admin_kit: Kit, spec_digest: str) -> dict[str, Decision]:
    """Return what the hospitals report about a task, with any recent approval. Raises as `post_offers`."""
    reports = _ask_server(admin_kit, _NodeRequest(confirm=spec_digest), b"").sites
    return {site: tasks[spec_digest].decision for site, tasks in reports.items() if spec_digest in tasks}


def query_connected(admin_kit: Kit) -> set[str]:
    """Return the hospitals that are reporting now. Raises as `post_offers`."""
    return set(_ask_server(admin_kit, _NodeRequest(), b"").connected)


def follow_offers(kit: Kit, site: SiteFile) -> NoReturn:
    """Keep a site's inbox in step with its network, and report its part in each task."""
    last_error = ""
    while True:
        try:
            with _connect(kit) as connection:
                inbox = Inbox(site)
                while True:
                    _exchange(connection, inbox)
                    last_error = ""
        except ConnectionFailedError:
            pass  # The site's status already says why it cannot connect.
        except Exception as error:  # Nothing would restart this thread.
            if (text := f"cannot follow the offers: {error!r}") != last_error:
                with suppress(OSError):
                    site.log_locally(last_error := text)
        time.sleep(_RECONNECT_INTERVAL_S)


def _exchange(connection: ssl.SSLSocket, inbox: Inbox) -> None:
    report = inbox.release_report()
    request = _SiteRequest(
        participations=report, shares_status=inbox.shares_status, file=inbox.choose_missing_file()
    )
    with _translate_errors():
        _send(connection, request)
        response, file = _receive(connection, OfferList)
    if request.file and file:
        inbox.store_file(request.file, file)
    has_changed = inbox.update(response)
    time.sleep(_MIN_REPORT_INTERVAL_S if file or has_changed else REPORT_INTERVAL_S)


def _ask_server(admin_kit: Kit, request: _NodeRequest, file: bytes) -> HospitalReports:
    with _connect(admin_kit) as connection, _translate_errors():
        _send(connection, request, file)
        return _receive(connection, HospitalReports)[0]


def _connect(kit: Kit) -> ssl.SSLSocket:
    connection, _ = connect_to_server(kit, ClientGreeting(purpose="offers"))
    connection.settimeout(_TIMEOUT_S)
    return connection


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConnectionFailedError("unreachable", f"the server did not respond properly: {error}") from error


def _send(connection: ssl.SSLSocket, message: LifecycleModel, file: bytes = b"") -> None:
    parts = message.model_dump_json().encode(), file
    data = memoryview(b"".join(len(part).to_bytes(4) + part for part in parts))
    # Unlike `sendall`, this times out only without progress, so a large file survives a slow link.
    while data:
        data = data[connection.send(data[: 1 << 16]) :]


def _receive(
    connection: ssl.SSLSocket,
    kind: type[_Message],
    max_message_bytes: int = _MAX_MESSAGE_BYTES,
    max_file_bytes: int = MAX_PLUGIN_BYTES,
) -> tuple[_Message, bytes]:
    try:
        message = kind.model_validate_json(_read_frame(connection, max_message_bytes))
    except ValidationError:
        raise ConnectionError("a message is malformed, or from another version of Collegium") from None
    return message, _read_frame(connection, max_file_bytes)


def _read_frame(connection: ssl.SSLSocket, max_bytes: int) -> bytes:
    if (size_bytes := int.from_bytes(_read(connection, 4))) > max_bytes:
        raise ConnectionError(f"a message has more than {max_bytes} bytes")
    return _read(connection, size_bytes)


def _read(connection: ssl.SSLSocket, size_bytes: int) -> bytes:
    data = bytearray()
    while len(data) < size_bytes:
        if not (chunk := connection.recv(min(size_bytes - len(data), 1 << 16))):
            raise ConnectionError("the connection was closed")
        data += chunk
    return bytes(data)
