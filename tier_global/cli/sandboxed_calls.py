"""Sandboxed calls of the inner tier, for the process that reports to the hub.

A call reads what the network's server sends, so it must not have access to the node's key. A fork of the
reporter would have that key in its memory. Calls are therefore forked from a helper process, which starts
before the key is read. Each has a connection of its own, so none waits for another.
"""

import base64
import gc
import json
import multiprocessing
import os
import signal
import socket
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

from pydantic import TypeAdapter

from collegium.system.processes import die_with_parent
from collegium.system.sandbox import enter_sandbox
from contracts.api.lifecycle import NetworkReports, Offer, Offers
from contracts.api.status import NetworkStatus
from tier_global.errors import InnerJobError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import load_inner_backend
from tier_global.node.forked_call import call_in_fork, receive_result, send_result
from tier_global.node.inner import InnerBackend
from tier_global.supernode.message_sandbox import build_node_sandbox

_QUERY_TIMEOUT_S = 120.0
_OFFERS: TypeAdapter[tuple[Offer, ...]] = TypeAdapter(Offers)
_P = ParamSpec("_P")
_T = TypeVar("_T")
_helper_sockets: set[socket.socket] = set()
"""This process's connections to its helpers. No sandboxed process may inherit one."""


@contextmanager
def open_network_query(config: NodeConfig) -> Iterator["NetworkQuery"]:
    """Like `open_sandboxed`, for the short calls that need no job at the hospitals."""

    def query(backend: InnerBackend, offers: str | None, file: str) -> NetworkStatus | NetworkReports:
        if offers is None:
            return backend.status()
        return backend.offer(_OFFERS.validate_json(offers), base64.b64decode(file))

    with open_sandboxed(config, query, TypeAdapter(NetworkStatus | NetworkReports), _QUERY_TIMEOUT_S) as call:
        yield NetworkQuery(call)


@dataclass(frozen=True)
class NetworkQuery:
    """Sandboxed stand-ins for two methods of `InnerBackend`."""

    _call: Callable[[str | None, str], NetworkStatus | NetworkReports]

    def status(self) -> NetworkStatus:
        """Call `InnerBackend.status`."""
        return require_type(self._call(None, ""), NetworkStatus)

    def offer(self, offers: Sequence[Offer], file: bytes) -> NetworkReports:
        """Call `InnerBackend.offer`."""
        encoded = _OFFERS.dump_json(tuple(offers)).decode(), base64.b64encode(file).decode()
        return require_type(self._call(*encoded), NetworkReports)


def require_type(result: object, kind: type[_T]) -> _T:
    """Return the result of a helper that serves several calls. Raises `InnerJobError` if it is another's."""
    if not isinstance(result, kind):
        raise InnerJobError("the inner job's result is invalid")
    return result


@contextmanager
def open_sandboxed(
    config: NodeConfig,
    function: Callable[Concatenate[InnerBackend, _P], _T],
    result_type: TypeAdapter[_T],
    timeout_s: float,
) -> Iterator[Callable[_P, _T]]:
    """Start a helper process, and yield a stand-in for a function of the inner tier and of JSON values.

    Enter the block before reading any key. The stand-in is thread-safe, and raises ``InnerJobError`` if a
    call fails. If the helper is dead or late, it raises ``SystemExit``: only a restarted process can fork one
    without the key.
    """
    (ours, theirs), reporter = socket.socketpair(), os.getpid()
    fork = multiprocessing.get_context("fork")
    _helper_sockets.add(ours)

    def serve() -> None:
        die_with_parent(reporter, signal.SIGKILL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        for each in _helper_sockets:
            each.close()
        # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
        gc.freeze()
        while descriptors := socket.recv_fds(theirs, 1, 1)[1]:
            # If the fork fails, so does only this call.
            with socket.socket(fileno=descriptors[0]) as connection, suppress(OSError):
                # This also reaps the processes of earlier calls.
                fork.Process(target=serve_call, args=(connection, os.getpid())).start()

    def serve_call(connection: socket.socket, parent: int) -> None:
        die_with_parent(parent, signal.SIGKILL)
        # A sandboxed process must not be able to accept another call.
        theirs.close()
        send_result(connection, partial(run, *json.loads(connection.makefile().readline())), result_type)

    def run(arguments: list[Any], options: dict[str, Any]) -> _T:
        bound = partial(function, load_inner_backend(config), *arguments, **options)
        return _call_in_sandbox(config, bound, result_type, timeout_s)

    def call(*arguments: _P.args, **options: _P.kwargs) -> _T:
        connection, remote = socket.socketpair()
        with connection:
            try:
                with remote:
                    socket.send_fds(ours, [b"c"], [remote.fileno()])
                connection.settimeout(2 * timeout_s)
                try:
                    connection.sendall(json.dumps([arguments, options]).encode() + b"\n")
                    # Tell a silent helper from one that reports a late job.
                    connection.recv(1, socket.MSG_PEEK)
                except ConnectionError as error:
                    raise InnerJobError("the inner job's process did not start") from error
            except (ConnectionError, TimeoutError) as error:
                raise SystemExit("the process that calls the inner tier does not respond") from error
            return receive_result(connection, result_type, timeout_s)

    helper = fork.Process(target=serve)
    with theirs:
        helper.start()
    try:
        yield call
    finally:
        _helper_sockets.remove(ours)
        ours.close()
        helper.kill()
        helper.join()


def _call_in_sandbox(
    config: NodeConfig, call: Callable[[], _T], result_type: TypeAdapter[_T], timeout_s: float
) -> _T:
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:

        def enter() -> _T:
            os.environ["TMPDIR"] = tempfile.tempdir = scratch
            enter_sandbox(build_node_sandbox(config, Path(scratch)))
            return call()

        # No log file: this process is not sandboxed, so it must not write where sandboxed ones can plant
        # symlinks.
        return call_in_fork(enter, result_type, timeout_s, Path(os.devnull))
