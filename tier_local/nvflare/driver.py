"""The transport drivers that a server's and a site's processes register with NVFlare.

NVFlare's own TCP driver connects without a proxy or a timeout, and listens as `listener` describes. These
keep its scheme `stcp`: NVFlare has a fixed list of the schemes that imply TLS, and a new one is not in it.

Tests: `tests/integration/tier_local/nvflare/runners/test_connections.py`.
"""

import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Literal

from nvflare.fuel.f3.communicator import driver_mgr
from nvflare.fuel.f3.drivers.driver_params import DriverParams
from nvflare.fuel.f3.drivers.socket_conn import SocketConnection
from nvflare.fuel.f3.drivers.tcp_driver import TcpDriver

from collegium.common.system.patching import patch
from tier_local.common.files import atomic_write_unsynced
from tier_local.nvflare.listener import ConcurrentHandshakeServer, QueuedConnection, serve_connection
from tier_local.nvflare.member_listener import MemberListener
from tier_local.nvflare.patches.drivers import skip_driver_search
from tier_local.nvflare.patches.heartbeats import close_when_silent
from tier_local.nvflare.patches.loopback import keep_to_loopback
from tier_local.nvflare.provisioning.connection import (
    CONNECTION_FILE,
    ClientGreeting,
    ConnectionFailedError,
    ConnectionState,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.nvflare.provisioning.members import MEMBERS_VARIABLE
from tier_local.server.offer_board import get_board

ProcessPurpose = Literal["main", "job"]

_log = logging.getLogger(__name__)


def register_driver(kit: Kit, purpose: ProcessPurpose) -> None:
    """Make the driver for the kit's role the only one in this process.

    Args:
        kit: The workspace. A site's main process writes `CONNECTION_FILE` into it.
        purpose: Whether this is the main process or a job's.

    Raises:
        RuntimeError: NVFlare has loaded a driver already, and would keep using that one.
    """
    if driver_mgr.drivers:
        raise RuntimeError("NVFlare has loaded its drivers already; register ours before the first cell")
    _Driver.kit, _Driver.purpose = kit, purpose
    if kit.role is KitRole.SERVER:
        driver_mgr.register(_ServerDriver)
    else:
        keep_to_loopback()
        driver_mgr.register(_SiteDriver)
        _SiteDriver.publish(ConnectionState())
    skip_driver_search()


class _Driver(TcpDriver):  # type: ignore[misc] # NVFlare ships no types
    # Class attributes, because NVFlare creates a driver without arguments.
    kit: ClassVar[Kit]
    purpose: ClassVar[ProcessPurpose]

    @patch(TcpDriver, "listen", "f5b0393d7a5c").override
    def listen(self, connector: Any) -> None:
        self.connector = connector
        self.server = self.open_listener(connector)
        self.server.serve_forever()

    def open_listener(self, connector: Any) -> ConcurrentHandshakeServer:
        return ConcurrentHandshakeServer(self, connector, SocketConnection)


class _ServerDriver(_Driver):
    """Never blocks on a site that does not read. The main process serves only the network's members."""

    def open_listener(self, connector: Any) -> ConcurrentHandshakeServer:
        wrap = partial(QueuedConnection, self.kit.server_name)
        if self.purpose == "job":
            return ConcurrentHandshakeServer(self, connector, wrap)
        members_folder, board = Path(os.environ[MEMBERS_VARIABLE]), get_board(self.kit.folder)
        return MemberListener(self.kit.name, members_folder, board, self, connector, wrap)


class _SiteDriver(_Driver):
    """Reaches the server through proxies, and reconnects if it goes silent."""

    @patch(TcpDriver, "connect", "31c4164cf6e3").override
    def connect(self, connector: Any) -> None:
        host, port = (connector.params[name.value] for name in (DriverParams.HOST, DriverParams.PORT))
        server_host, server_port = self.kit.server_address()
        if (host.lower(), int(port)) != (server_host.lower(), server_port):
            super().connect(connector)
            return
        self.connector = connector
        try:
            tls, reply = connect_to_server(self.kit, ClientGreeting(purpose=self.purpose))
        except ConnectionFailedError as error:
            # NVFlare tries again when this returns.
            _log.warning("not connected (%s): %s", error.code, error)
            self.publish(ConnectionState(code=error.code, detail=str(error)))
            return
        close_when_silent(tls)
        self.publish(ConnectionState(is_connected=True, server_version=reply.version))
        serve_connection(self, SocketConnection(tls, connector, secure=True))
        self.publish(ConnectionState())

    @classmethod
    def publish(cls, state: ConnectionState) -> None:
        if cls.purpose == "main":
            # A full disk must not close the connection.
            with suppress(OSError):
                atomic_write_unsynced(cls.kit.folder / CONNECTION_FILE, state.model_dump_json().encode())
