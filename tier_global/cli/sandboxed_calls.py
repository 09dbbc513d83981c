"""Sandboxed calls of the inner tier, for the process that reports to the hub.

A call reads what the network's server sends, so it must not have access to the node's key. A fork of the
reporter would have that key in its memory. Calls are therefore forked from a helper process, which starts
before the key is read and sleeps between them.
"""

import gc
import json
import multiprocessing
import os
import signal
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

from pydantic import TypeAdapter

from collegium.system.processes import die_with_parent
from collegium.system.sandbox import enter_sandbox
from contracts.api.status import NetworkStatus
from tier_global.errors import InnerJobTimeoutError
from tier_global.node.config import NodeConfig
from tier_global.node.factory import load_inner_backend
from tier_global.node.forked_call import call_in_fork, receive_result, send_result
from tier_global.node.inner import InnerBackend
from tier_global.supernode.message_sandbox import build_node_sandbox

_QUERY_TIMEOUT_S = 120.0
_P = ParamSpec("_P")
_T = TypeVar("_T")


def open_status_query(config: NodeConfig) -> AbstractContextManager[Callable[[], NetworkStatus]]:
    """Like `open_sandboxed`, for the question which of the network's sites are connected."""
    return open_sandboxed(
        config, lambda backend: backend.status(), TypeAdapter(NetworkStatus), _QUERY_TIMEOUT_S
    )


@contextmanager
def open_sandboxed(
    config: NodeConfig,
    function: Callable[Concatenate[InnerBackend, _P], _T],
    result_type: TypeAdapter[_T],
    timeout_s: float,
) -> Iterator[Callable[_P, _T]]:
    """Start a helper process, and yield a stand-in for a function of the inner tier and of JSON values.

    Enter the block before reading any key. The stand-in raises ``InnerJobError`` if a call fails. If the
    helper is dead or late, it raises ``SystemExit``: only a restarted process can fork one without the key.
    """
    (ours, theirs), reporter = socket.socketpair(), os.getpid()

    def serve() -> None:
        die_with_parent(reporter, signal.SIGKILL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        for line in theirs.makefile():
            send_result(theirs, partial(run, *json.loads(line)), result_type)

    def run(arguments: list[Any], options: dict[str, Any]) -> _T:
        bound = partial(function, load_inner_backend(config), *arguments, **options)
        return _call_in_sandbox(config, bound, result_type, timeout_s)

    def call(*arguments: _P.args, **options: _P.kwargs) -> _T:
        try:
            ours.sendall(json.dumps([arguments, options]).encode() + b"\n")
            return receive_result(ours, result_type, 2 * timeout_s)
        except (ConnectionError, InnerJobTimeoutError) as error:
            raise SystemExit("the process that calls the inner tier does not respond") from error

    helper = multiprocessing.get_context("fork").Process(target=serve)
    with theirs:
        helper.start()
    try:
        yield call
    finally:
        ours.close()
        helper.kill()
        helper.join()


def _call_in_sandbox(
    config: NodeConfig, call: Callable[[], _T], result_type: TypeAdapter[_T], timeout_s: float
) -> _T:
    if not gc.get_freeze_count():
        # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
        gc.freeze()
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:

        def enter() -> _T:
            os.environ["TMPDIR"] = tempfile.tempdir = scratch
            enter_sandbox(build_node_sandbox(config, Path(scratch)))
            return call()

        # No log file: this process is not sandboxed, so it must not write where sandboxed ones can plant
        # symlinks.
        return call_in_fork(enter, result_type, timeout_s, Path(os.devnull))
