"""A site's connections to its server, through proxies and NAT.

Replaces: `TcpDriver.connect` at a site, and `HeartbeatMonitor._check_heartbeat`.

Why: NVFlare connects without a proxy or a timeout. It pings an idle peer but ignores a missing reply,
so a connection that a NAT has dropped stays open until the kernel gives up, after about 16 minutes.

Tests: `tests/integration/tier_local/runners/test_connections.py`.
"""

import logging
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal
from weakref import WeakKeyDictionary

from nvflare.fuel.f3.comm_error import CommError
from nvflare.fuel.f3.drivers.driver_params import DriverParams
from nvflare.fuel.f3.drivers.socket_conn import SocketConnection
from nvflare.fuel.f3.drivers.tcp_driver import TcpDriver
from nvflare.fuel.f3.sfm.constants import Types
from nvflare.fuel.f3.sfm.heartbeat_monitor import HEARTBEAT_TICK, HeartbeatMonitor

from tier_local.files import atomic_write_unsynced
from tier_local.nvflare.listener import shut_down
from tier_local.provisioning.connection import (
    CONNECTION_FILE,
    ClientGreeting,
    ConnectionFailedError,
    ConnectionState,
    connect_to_server,
)
from tier_local.provisioning.kit import Kit

_PING_AFTER_S = 15
_CLOSE_AFTER_S = 35

_log = logging.getLogger(__name__)


@dataclass
class _Silence:
    last_frame_unix_s: float = 0.0
    seconds: int = 0


_monitored: WeakKeyDictionary[socket.socket, _Silence] = WeakKeyDictionary()


def use_server_connection(kit: Kit, purpose: Literal["main", "job"]) -> None:
    """Make this process reach the server through `connect_to_server`, and reconnect if it goes silent.

    Args:
        kit: The site's workspace. The main process writes `CONNECTION_FILE` into it.
        purpose: Whether this is the site's main process or a job's.
    """
    original_connect = TcpDriver.connect

    def publish(state: ConnectionState) -> None:
        if purpose == "main":
            # A full disk must not close the connection.
            with suppress(OSError):
                atomic_write_unsynced(kit.folder / CONNECTION_FILE, state.model_dump_json().encode())

    def connect(driver: Any, connector: Any) -> None:
        host, port = (connector.params[name.value] for name in (DriverParams.HOST, DriverParams.PORT))
        server_host, server_port = kit.server_address()
        if (host.lower(), int(port)) != (server_host.lower(), server_port):
            original_connect(driver, connector)
            return
        driver.connector = connector
        try:
            tls, reply = connect_to_server(kit, ClientGreeting(purpose=purpose))
        except ConnectionFailedError as error:
            # NVFlare tries again when this returns.
            _log.warning("not connected (%s): %s", error.code, error)
            publish(ConnectionState(code=error.code, detail=str(error)))
            return
        close_when_silent(tls)
        publish(ConnectionState(is_connected=True, server_version=reply.version))
        connection = SocketConnection(tls, connector, secure=True)
        driver.add_connection(connection)
        connection.read_loop()
        driver.close_connection(connection)
        publish(ConnectionState())

    publish(ConnectionState())
    TcpDriver.connect = connect


def close_when_silent(connection: socket.socket) -> None:
    """Ping the peer of an NVFlare connection while it is idle, and close it if nothing arrives for 35 s.

    Installs the patch of `HeartbeatMonitor`. Other connections are only pinged, at NVFlare's own interval.
    """
    HeartbeatMonitor._check_heartbeat = _check_heartbeats
    _monitored[connection] = _Silence()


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
