"""Per-peer limits on incoming messages, frames and handshakes.

Replaces: `ConnManager.process_frame`, `get_dict_payload`, `update_endpoint` and `close_connection`;
`Adapter.call`; `TxTask.remove_task`; `HistPool.record_value`; `CounterPool.increment`;
`socket_conn.MAX_FRAME_SIZE`.

Why: NVFlare buffers a streamed message's chunks until the last one arrives, sometimes forever, and gives the
message a thread meanwhile. A peer that starts messages and never finishes them could take all memory and
threads. Here each peer may have a few messages of limited size in flight, and the rest are refused. The
limits protect the server from sites and sites from the server.

Tests: `tests/unit/tier_local/nvflare/patches/test_inbound_limiter.py` and `test_payload_checks.py`.
"""

import contextlib
import threading
import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from nvflare.fuel.f3.cellnet.cell import CHANNELS_TO_EXCLUDE, Adapter
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey
from nvflare.fuel.f3.cellnet.fqcn import FQCN
from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.sfm.conn_manager import ConnManager
from nvflare.fuel.f3.sfm.constants import HandshakeKeys
from nvflare.fuel.f3.stats_pool import CounterPool, HistPool
from nvflare.fuel.f3.streaming.byte_receiver import RxTask
from nvflare.fuel.f3.streaming.byte_streamer import TxTask
from nvflare.fuel.f3.streaming.stream_const import StreamHeaderKey

from collegium.common.system.patching import patch
from tier_local.nvflare.patches.message_filter import MessageRefusedError, get_chunk_sender, is_from
from tier_local.nvflare.patches.message_rules import REPLY_CHANNEL, CellRole

MAX_MESSAGES = 16
"""Incomplete messages per peer. NVFlare has 128 threads in total; honest peers need two or three."""
MAX_MESSAGE_BYTES = 2 << 20
"""Size limit of a streamed message: twice the largest task spec.

Each adapter chunk is a separate message. Decoding a message can take 70 times its size.
"""
MAX_UNCHUNKED_BYTES = 256 << 10
"""Size limit of a message that is not streamed: a short command, or a site's part of a job."""
MAX_FRAME_BYTES = 4 << 20
"""Size limit of one frame, which is read into memory before it can be checked."""
MAX_FRAMES = 32
"""Frames per site that are queued for, or running on, NVFlare's 100 frame threads."""
FRAME_SLOT_TIMEOUT_SECONDS = 5.0
MAX_PENDING_REQUESTS = 16
"""Requests per sending process that are unread or whose reply is unacknowledged."""
PENDING_REQUEST_SECONDS = 90.0
"""After this time a request no longer counts as pending. NVFlare abandons a reply after 65 s."""
MAX_HANDSHAKE_BYTES = 4 << 10
"""Size limit of the handshake in which a connection names its cell, which precedes all filtering."""
MAX_NAME_CHARACTERS = 200
"""Maximum length of a cell name; a real one is a site name plus a job id."""

_Key = tuple[str, object]


class InboundLimiter:
    """Limit on the number and size of each peer's incomplete streamed messages. Thread-safe.

    Args:
        untrusted: The kinds of sender to which the limits apply.
    """

    def __init__(self, untrusted: Collection[CellRole]) -> None:
        self._untrusted = untrusted
        self._lock = threading.Lock()
        self._sizes_bytes: defaultdict[str, dict[_Key, int]] = defaultdict(dict)

    def admit(self, chunk: Message) -> None:
        """Check an incoming message or chunk against its sender's limits, before NVFlare buffers it.

        An accepted chunk is added to the sender's usage; call `settle` once NVFlare has processed it.
        Messages from trusted senders always pass.

        Raises:
            MessageRefusedError: The message is too large or a forbidden kind of stream, or its sender has too
                many in flight.
        """
        site = get_chunk_sender(chunk, self._untrusted)
        if site is None:
            if len(chunk.payload or b"") > MAX_UNCHUNKED_BYTES and is_from(chunk, self._untrusted):
                raise MessageRefusedError("the message is too large to be sent without streaming")
            return
        channel = chunk.get_header(StreamHeaderKey.CHANNEL)
        if channel != REPLY_CHANNEL and (
            # NVFlare would log an error for each, or hold a thread for the sender's retries.
            channel in CHANNELS_TO_EXCLUDE or chunk.get_header(StreamHeaderKey.RELIABLE)
        ):
            raise MessageRefusedError(f"{channel} does not accept this kind of stream")
        key = _stream_key(chunk)
        with self._lock:
            sizes_bytes = self._sizes_bytes[site]
            if key not in sizes_bytes and len(sizes_bytes) >= MAX_MESSAGES:
                for known in [known for known in sizes_bytes if not _is_in_flight(known)]:
                    del sizes_bytes[known]
                if len(sizes_bytes) >= MAX_MESSAGES:
                    raise MessageRefusedError(f"{site} already has {MAX_MESSAGES} incomplete messages")
            size_bytes = sizes_bytes.get(key, 0) + len(chunk.payload or b"")
            # NVFlare allocates the size that the first chunk announces.
            if max(size_bytes, chunk.get_header(StreamHeaderKey.SIZE) or 0) > MAX_MESSAGE_BYTES:
                raise MessageRefusedError(f"a message of {site} has more than {MAX_MESSAGE_BYTES} bytes")
            sizes_bytes[key] = size_bytes

    def settle(self, chunk: Message) -> None:
        """Release a streamed message from its sender's in-flight limit if it is complete or has failed.

        Call after NVFlare has processed a `chunk` of it that `admit` accepted. An incomplete message stays
        counted.
        """
        site = get_chunk_sender(chunk, self._untrusted)
        if site is None:
            return
        key = _stream_key(chunk)
        with self._lock:
            if _is_in_flight(key):
                self._sizes_bytes[site].setdefault(key, len(chunk.payload or b""))
            else:
                self._sizes_bytes[site].pop(key, None)


class PendingRequestLimiter:
    """Limit on each peer's requests that are unread or whose reply is unacknowledged. Thread-safe.

    NVFlare reads 64 messages at a time, queues the rest, and keeps each reply for a minute in case it must be
    resent. A peer that floods requests, or requests adapter chunks without acknowledging them, could
    otherwise fill this process's memory.

    Args:
        untrusted: The kinds of sender to which the limit applies.
    """

    def __init__(self, untrusted: Collection[CellRole]) -> None:
        self._untrusted = untrusted
        self._lock = threading.Lock()
        self._pending: defaultdict[str, list[tuple[str, float]]] = defaultdict(list)
        """Request ids and their expiry times, by sender. The id "" means that no reply is expected."""
        self._read, self._forget_stream = Adapter.call, TxTask.remove_task

    def admit(self, chunk: Message) -> None:
        """Count a streamed request against its sender's limit when its first chunk arrives.

        Later chunks, replies and messages from trusted senders are ignored.

        Raises:
            MessageRefusedError: The sender has too many pending requests.
        """
        is_reply = chunk.get_header(StreamHeaderKey.CHANNEL) == REPLY_CHANNEL
        # NVFlare starts a read every time chunk 0 arrives, even for a repeated one.
        if is_reply or chunk.get_header(StreamHeaderKey.SEQUENCE) != 0:
            return
        if get_chunk_sender(chunk, self._untrusted) is None:
            return
        sender, now_s = chunk.get_header(MessageHeaderKey.ORIGIN), time.monotonic()
        with self._lock:
            pending = self._pending[sender]
            pending[:] = [request_id for request_id in pending if request_id[1] > now_s]
            if len(pending) >= MAX_PENDING_REQUESTS:
                raise MessageRefusedError(f"{sender} has too many unread or unacknowledged requests")
            pending.append((_request_id(chunk.headers), now_s + PENDING_REQUEST_SECONDS))

    def read(self, adapter: Any, incoming: Any, *args: Any, **kwargs: Any) -> None:
        """Run NVFlare's handler for a streamed request; installed in place of `Adapter.call`.

        Afterwards, a request that expects no reply stops counting against its sender's limit.

        Args:
            adapter: NVFlare's `Adapter`.
            incoming: The future of the incoming stream.
            *args: Passed to the original method.
            **kwargs: Passed to the original method.
        """
        try:
            self._read(adapter, incoming, *args, **kwargs)
        finally:
            if not _request_id(incoming.headers):
                self._remove(incoming.headers.get(MessageHeaderKey.ORIGIN), "")

    def forget_stream(self, sent: Any) -> None:
        """Stop counting a peer's request as pending once the reply to it, `sent`, is delivered or abandoned.

        Installed in place of NVFlare's `TxTask.remove_task`, which it calls first.
        """
        self._forget_stream(sent)
        if request_id := _request_id(sent.headers or {}):
            self._remove(sent.target, request_id)

    def _remove(self, sender: str, request_id: str) -> None:
        with self._lock:
            pending = self._pending.get(sender, [])
            for known in pending:
                if known[0] == request_id:
                    pending.remove(known)
                    return


def _request_id(headers: Mapping[str, Any]) -> str:
    return str(headers.get(StreamHeaderKey.STREAM_REQ_ID) or "")


def _stream_key(chunk: Message) -> _Key:
    return chunk.get_header(MessageHeaderKey.ORIGIN), chunk.get_header(StreamHeaderKey.STREAM_ID)


def _is_in_flight(key: _Key) -> bool:
    """Return whether NVFlare is waiting for more chunks of this stream."""
    task = RxTask.rx_task_map.get(key)
    return task is not None and not task.completed and not task.failed


def process_frame_with_limit(manager: Any, connection: Any, frame: bytes) -> None:
    """Queue a received frame on NVFlare's thread pool, blocking while its site has `MAX_FRAMES` pending.

    Installed in place of `ConnManager.process_frame`, which queues without limit, so that the fastest sender
    delays everyone else. After `FRAME_SLOT_TIMEOUT_SECONDS` the frame is queued anyway. During shutdown it is
    dropped.

    Args:
        manager: NVFlare's `ConnManager`.
        connection: The connection whose reader thread is calling; it blocks while its site has no free slot.
        frame: The received frame.
    """
    if manager.stopped:
        return
    slots = _frame_slots(manager, connection)
    # Time out to avoid deadlock: a running frame may be waiting for a later one.
    has_slot = slots.acquire(timeout=FRAME_SLOT_TIMEOUT_SECONDS)

    def process() -> None:
        try:
            manager.process_frame_task(connection, frame)
        finally:
            if has_slot:
                slots.release()

    # The executor raises this during shutdown.
    with contextlib.suppress(RuntimeError):
        manager.frame_mgr_executor.submit(process)


def _frame_slots(manager: Any, connection: Any) -> threading.BoundedSemaphore:
    """Return the semaphore that a site's connections share. Each server process has its own."""
    known = connection.sfm_endpoint
    site = FQCN.split(known.endpoint.name)[0] if known else FQCN.ROOT_SERVER
    owner = vars(connection if site == FQCN.ROOT_SERVER else manager)
    slots: threading.BoundedSemaphore = owner.setdefault(
        f"frame slots of {site}", threading.BoundedSemaphore(MAX_FRAMES)
    )
    return slots


def disable_statistics() -> None:
    """Disable NVFlare's message statistics, which grow without limit under keys that peers choose."""
    patch(HistPool, "record_value", "3c196e6dae84").replace(lambda *_args, **_more: None)
    patch(CounterPool, "increment", "5fcc309da7a7").replace(lambda *_args, **_more: None)


_update_endpoint, _close_connection = ConnManager.update_endpoint, ConnManager.close_connection
_get_dict_payload = ConnManager.get_dict_payload


def restrict_handshakes() -> None:
    """Monkey-patch NVFlare's `ConnManager` to accept only one short handshake per connection.

    An oversized, nameless or repeated handshake then raises `CommError`. Only the peer's endpoint name is
    kept, and only until its last connection closes; NVFlare would keep all handshake data forever.
    """
    names = threading.RLock()

    def get_dict_payload(prefix: Any, frame: bytes) -> Any:
        if prefix.length > MAX_HANDSHAKE_BYTES:
            raise CommError(CommError.BAD_DATA, "the handshake is too large")
        return _get_dict_payload(prefix, frame)

    def update_endpoint(manager: Any, connection: Any, handshake: dict[str, Any]) -> None:
        name = handshake.get(HandshakeKeys.ENDPOINT_NAME)
        if not isinstance(name, str) or len(name) > MAX_NAME_CHARACTERS:
            raise CommError(CommError.BAD_DATA, "the handshake has no valid endpoint name")
        with names:
            if connection.sfm_endpoint is not None:
                raise CommError(CommError.BAD_DATA, "the connection repeated its handshake")
            _update_endpoint(manager, connection, {HandshakeKeys.ENDPOINT_NAME: name})

    def close_connection(manager: Any, connection: Any) -> None:
        with names:
            known = manager.sfm_conns.get(connection.name)
            _close_connection(manager, connection)
            endpoint = known and known.sfm_endpoint
            # Another connection may have taken the name since.
            if endpoint and not endpoint.connections and endpoint in manager.sfm_endpoints.values():
                del manager.sfm_endpoints[endpoint.endpoint.name]

    patch(ConnManager, "get_dict_payload", "76e5664815d8").replace(staticmethod(get_dict_payload))
    patch(ConnManager, "update_endpoint", "e7ef1f11f5f6").replace(update_endpoint)
    patch(ConnManager, "close_connection", "46e6d2573cd5").replace(close_connection)
