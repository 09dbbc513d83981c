"""Detection of connections that have gone silent.

Replaces: `HeartbeatMonitor._check_heartbeat`.

Why: NVFlare pings an idle peer but ignores a missing reply, so a connection that a NAT has dropped stays
open until the kernel gives up, after about 16 minutes.

Tests: `tests/integration/tier_local/nvflare/runners/test_connections.py`.
"""

import logging
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary

from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.sfm.constants import Types
from nvflare.fuel.f3.sfm.heartbeat_monitor import HEARTBEAT_TICK, HeartbeatMonitor

from collegium.common.system.patching import patch

_PING_AFTER_S = 15
_CLOSE_AFTER_S = 35

_log = logging.getLogger(__name__)


@dataclass
class _Silence:
    last_frame_unix_s: float = 0.0
    seconds: int = 0


_monitored: WeakKeyDictionary[socket.socket, _Silence] = WeakKeyDictionary()


def close_when_silent(connection: socket.socket) -> None:
    """Ping the peer of an NVFlare connection while it is idle, and close it if nothing arrives for 35 s.

    Installs the patch of `HeartbeatMonitor`. Other connections are only pinged, at NVFlare's own interval.
    """
    patch(HeartbeatMonitor, "_check_heartbeat", "78e6cba5b55f").replace(_check_heartbeats)
    _monitored[connection] = _Silence()


def shut_down(connection: socket.socket) -> None:
    """Interrupt all reads and writes on a socket, leaving it to its users to close it.

    Closing it here would free the descriptor for the next connection, which would get their pending writes.
    """
    with suppress(OSError):
        # Not SSLSocket.shutdown, which discards the TLS state that other threads are using.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


def _check_heartbeats(monitor: Any) -> None:
    for peer in list(monitor.conns.values()):
        if (silence := _monitored.get(peer.conn.sock)) is None:
            if monitor.curr_time - peer.last_activity > monitor.interval:
                _ping(peer)
            continue
        # Count ticks instead of reading a clock, so that a suspended process does not blame its peer.
        is_silent = peer.last_activity == silence.last_frame_unix_s
        silence.seconds = silence.seconds + HEARTBEAT_TICK if is_silent else 0
        silence.last_frame_unix_s = peer.last_activity
        if silence.seconds >= _CLOSE_AFTER_S:
            _log.warning("closing the connection %s: nothing arrived for %d s", peer.conn, silence.seconds)
            shut_down(peer.conn.sock)
        elif silence.seconds >= _PING_AFTER_S:
            _ping(peer)


def _ping(peer: Any) -> None:
    # A send on a dead connection holds the lock, and would block the monitor too.
    if not peer.lock.locked():
        with suppress(CommError):
            peer.send_heartbeat(Types.PING)
