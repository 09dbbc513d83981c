"""How much a site may have on its way to the server at a time, and the server on its way to a site.

NVFlare keeps the pieces of a message until the last one is there, some of them for ever, and gives it one of
its threads meanwhile. Who begins messages and ends none would have the other's memory and all its threads.
Here it has a few messages, of a bounded size, and what is beyond is refused.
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

from tier_local.nvflare_patches.message_filter import MessageRefusedError, get_chunk_sender, is_from
from tier_local.nvflare_patches.message_rules import REPLY_CHANNEL, Party

MAX_MESSAGES = 16
"""Of a site, or of the server at one; NVFlare has 128 threads for all. Honest ones have two or three."""
MAX_MESSAGE_BYTES = 2 << 20
"""A task's spec has half of it; adapters come in pieces that are messages of their own. What is read of a
message can take seventy times as much."""
MAX_UNCHUNKED_BYTES = 256 << 10
"""Of a message that does not come in pieces: a few words, or a site's part of a job."""
MAX_FRAME_BYTES = 4 << 20
"""What may come at once on a connection; it is in memory before anybody can judge it."""
MAX_FRAMES = 32
"""Of a site, that wait for one of NVFlare's 100 threads or have one."""
FRAME_SLOT_TIMEOUT_SECONDS = 5.0
MAX_PENDING_REQUESTS = 16
"""Messages of one process that are not read, or whose answers it does not have; honest ones have a few."""
PENDING_REQUEST_SECONDS = 90.0
"""After which a message counts no more that got no answer; NVFlare gives up an answer after 65 seconds."""
MAX_HANDSHAKE_BYTES = 4 << 10
"""With which a connection says its name, before anybody judges what it says."""
MAX_NAME_CHARACTERS = 200
"""Of a cell; an honest one has a site's name and a job's number."""

_Key = tuple[str, object]


class InboundLimiter:
    """The messages of others that have not come whole to this process."""

    def __init__(self, untrusted: Collection[Party]) -> None:
        self._untrusted = untrusted
        self._lock = threading.Lock()
        self._sizes_bytes: defaultdict[str, dict[_Key, int]] = defaultdict(dict)

    def admit(self, chunk: Message) -> None:
        """Look at a piece of a message before NVFlare keeps it.

        Raises:
            Refused: it is of too large a message, or of one too many.
        """
        site = get_chunk_sender(chunk, self._untrusted)
        if site is None:
            if len(chunk.payload or b"") > MAX_UNCHUNKED_BYTES and is_from(chunk, self._untrusted):
                raise MessageRefusedError("it is too large to come at once")
            return
        channel = chunk.get_header(StreamHeaderKey.CHANNEL)
        if channel != REPLY_CHANNEL and (
            # NVFlare would say of each that nobody listens, or keep a thread for its sender's second tries.
            channel in CHANNELS_TO_EXCLUDE or chunk.get_header(StreamHeaderKey.RELIABLE)
        ):
            raise MessageRefusedError(f"{channel} does not come in such pieces")
        key = _stream_key(chunk)
        with self._lock:
            sizes_bytes = self._sizes_bytes[site]
            if key not in sizes_bytes and len(sizes_bytes) >= MAX_MESSAGES:
                for known in [known for known in sizes_bytes if not _is_in_flight(known)]:
                    del sizes_bytes[known]
                if len(sizes_bytes) >= MAX_MESSAGES:
                    raise MessageRefusedError(f"{site} has begun {MAX_MESSAGES} messages and ended none")
            size_bytes = sizes_bytes.get(key, 0) + len(chunk.payload or b"")
            # NVFlare takes as much memory as the first piece says that the message will have.
            if max(size_bytes, chunk.get_header(StreamHeaderKey.SIZE) or 0) > MAX_MESSAGE_BYTES:
                raise MessageRefusedError(f"a message of {site} has more than {MAX_MESSAGE_BYTES} bytes")
            sizes_bytes[key] = size_bytes

    def settle(self, chunk: Message) -> None:
        """Note what NVFlare made of a piece that was admitted."""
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
    """What others have sent this process, until it is read, and they say that they have the answer.

    NVFlare reads 64 messages at a time, has the rest wait, and keeps each answer for a minute, in case that
    it has to be sent again. Who sends on, or asks for pieces of an adapter and never says that one came,
    would have all of that in this process's memory.
    """

    def __init__(self, untrusted: Collection[Party]) -> None:
        self._untrusted = untrusted
        self._lock = threading.Lock()
        self._pending: defaultdict[str, list[tuple[str, float]]] = defaultdict(list)
        """By their sender: what they wait for, and until when; "" waits for no answer."""
        self._read, self._forget_stream = Adapter.call, TxTask.remove_task

    def admit(self, chunk: Message) -> None:
        """Look at a piece of a message to this process.

        Raises:
            Refused: it is of one too many.
        """
        is_reply = chunk.get_header(StreamHeaderKey.CHANNEL) == REPLY_CHANNEL
        # With this piece NVFlare begins to read, each time that it comes.
        if is_reply or chunk.get_header(StreamHeaderKey.SEQUENCE) != 0:
            return
        if get_chunk_sender(chunk, self._untrusted) is None:
            return
        sender, now_s = chunk.get_header(MessageHeaderKey.ORIGIN), time.monotonic()
        with self._lock:
            pending = self._pending[sender]
            pending[:] = [request_id for request_id in pending if request_id[1] > now_s]
            if len(pending) >= MAX_PENDING_REQUESTS:
                raise MessageRefusedError(f"{sender} sends on, and does not say that answers came")
            pending.append((_request_id(chunk.headers), now_s + PENDING_REQUEST_SECONDS))

    def read(self, adapter: Any, incoming: Any, *args: Any, **kwargs: Any) -> None:
        """NVFlare's ``Adapter.call``, which waits for the rest of a message, reads it and has it answered."""
        try:
            self._read(adapter, incoming, *args, **kwargs)
        finally:
            if not _request_id(incoming.headers):
                self._remove(incoming.headers.get(MessageHeaderKey.ORIGIN), "")

    def forget_stream(self, sent: Any) -> None:
        """NVFlare's ``TxTask.remove_task``: what was sent has come, or is given up."""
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
    """Whether NVFlare waits for more of a message."""
    task = RxTask.rx_task_map.get(key)
    return task is not None and not task.completed and not task.failed


def process_frame_with_limit(manager: Any, connection: Any, frame: bytes) -> None:
    """NVFlare's ``ConnManager.process_frame``, for which a connection waits.

    NVFlare reads on without end, and whoever sends fastest has all others wait behind what lies there.
    """
    if manager.stopped:
        return
    slots = _frame_slots(manager, connection)
    # Not for ever: what a frame's work waits for may come behind it.
    has_slot = slots.acquire(timeout=FRAME_SLOT_TIMEOUT_SECONDS)

    def process() -> None:
        try:
            manager.process_frame_task(connection, frame)
        finally:
            if has_slot:
                slots.release()

    # It is raised when the process is about to end.
    with contextlib.suppress(RuntimeError):
        manager.frame_mgr_executor.submit(process)


def _frame_slots(manager: Any, connection: Any) -> threading.BoundedSemaphore:
    """Those of a site's connections together; each of the server's own processes has its own."""
    known = connection.sfm_endpoint
    site = FQCN.split(known.endpoint.name)[0] if known else FQCN.ROOT_SERVER
    owner = vars(connection if site == FQCN.ROOT_SERVER else manager)
    slots: threading.BoundedSemaphore = owner.setdefault(
        f"places of {site}", threading.BoundedSemaphore(MAX_FRAMES)
    )
    return slots


def disable_statistics() -> None:
    """Have NVFlare count nothing: it counts by words of each message, without end, and nobody may ask."""
    HistPool.record_value = CounterPool.increment = lambda *_args, **_more: None


_update_endpoint, _close_connection = ConnManager.update_endpoint, ConnManager.close_connection
_get_dict_payload = ConnManager.get_dict_payload


def restrict_handshakes() -> None:
    """Let a connection say once, and shortly, who it is, and forget that when it ends.

    NVFlare keeps each name for ever, and whatever else was said with it.
    """
    names = threading.RLock()

    def get_dict_payload(prefix: Any, frame: bytes) -> Any:
        if prefix.length > MAX_HANDSHAKE_BYTES:
            raise CommError(CommError.BAD_DATA, "a connection says more than its name")
        return _get_dict_payload(prefix, frame)

    def update_endpoint(manager: Any, connection: Any, handshake: dict[str, Any]) -> None:
        name = handshake.get(HandshakeKeys.ENDPOINT_NAME)
        if not isinstance(name, str) or len(name) > MAX_NAME_CHARACTERS:
            raise CommError(CommError.BAD_DATA, "a connection says no name")
        with names:
            if connection.sfm_endpoint is not None:
                raise CommError(CommError.BAD_DATA, "a connection says its name again")
            _update_endpoint(manager, connection, {HandshakeKeys.ENDPOINT_NAME: name})

    def close_connection(manager: Any, connection: Any) -> None:
        with names:
            known = manager.sfm_conns.get(connection.name)
            _close_connection(manager, connection)
            endpoint = known and known.sfm_endpoint
            # Another connection may have taken the name since.
            if endpoint and not endpoint.connections and endpoint in manager.sfm_endpoints.values():
                del manager.sfm_endpoints[endpoint.endpoint.name]

    ConnManager.get_dict_payload = staticmethod(get_dict_payload)
    ConnManager.update_endpoint, ConnManager.close_connection = update_endpoint, close_connection
