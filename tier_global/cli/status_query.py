"""Sandboxed queries of a network's status, for the status reporter.

A query reads what the network's server sends, so it must not have access to the node's key. A fork of the
reporter would have that key in its memory. Queries are therefore forked from a helper process, which starts
before the key is read and sleeps between them.
"""

import gc
import multiprocessing
import os
import signal
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pydantic import TypeAdapter

from collegium.system.processes import die_with_parent
from collegium.system.sandbox import enter_sandbox
from contracts.api.status import NetworkStatus
from tier_global.errors import InnerJobTimeoutError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import load_inner_backend
from tier_global.node.forked_call import call_in_fork, receive_result, send_result
from tier_global.supernode.message_sandbox import build_node_sandbox

_QUERY_TIMEOUT_S = 120.0
_STATUS = TypeAdapter(NetworkStatus)


@contextmanager
def open_status_query(config: NodeConfig) -> Iterator[Callable[[], NetworkStatus]]:
    """Start a helper process, and yield a function that asks it which of the network's sites are connected.

    Enter the block before reading any key. The function raises ``InnerJobError`` if a query fails. If the
    helper is dead or late, it raises ``SystemExit``: only a restarted process can fork one without the key.
    """
    ours, theirs = socket.socketpair()
    helper = multiprocessing.get_context("fork").Process(target=_serve, args=(config, theirs, os.getpid()))
    with theirs:
        helper.start()

    def query() -> NetworkStatus:
        try:
            ours.sendall(b"?")
            return receive_result(ours, _STATUS, 2 * _QUERY_TIMEOUT_S)
        except (ConnectionError, InnerJobTimeoutError) as error:
            raise SystemExit("the process that queries the network's status does not respond") from error

    try:
        yield query
    finally:
        ours.close()
        helper.kill()
        helper.join()


def _serve(config: NodeConfig, connection: socket.socket, reporter: int) -> None:
    die_with_parent(reporter, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while connection.recv(1):
        send_result(connection, lambda: _query_in_sandbox(config), _STATUS)


def _query_in_sandbox(config: NodeConfig) -> NetworkStatus:
    backend = load_inner_backend(config)
    if not gc.get_freeze_count():
        # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
        gc.freeze()
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:

        def query() -> NetworkStatus:
            os.environ["TMPDIR"] = tempfile.tempdir = scratch
            enter_sandbox(build_node_sandbox(config, Path(scratch)))
            return backend.status()

        # No log file: this process is not sandboxed, so it must not write where sandboxed ones can plant
        # symlinks.
        return call_in_fork(query, _STATUS, _QUERY_TIMEOUT_S, Path(os.devnull))
