"""Sandboxed calls of the inner tier, for the reporter and the doctor, which hold the node's key.

A call reads what the network's server sends, and logs in with the admin kit, which a compromised message
handler can change. A fork would have the key in its memory. So calls run in a new program, which has never
read the key and enters the message handler's sandbox.
"""

import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import TypeVar

from collegium.common.system.checks import Check
from collegium.common.system.isolation import Spawn
from collegium.common.system.sandbox import SandboxError, enter_sandbox
from contracts.api.lifecycle import NetworkReports, Offer
from contracts.api.status import NetworkStatus
from contracts.task import TaskSpec
from tier_global.errors import InnerJobError, SetupError
from tier_global.flower.supernode.message_sandbox import build_node_sandbox
from tier_global.node.config import NodeConfig
from tier_global.node.factory import load_inner_backend
from tier_global.node.inner import InnerBackend
from tier_global.node.worker import InnerWorker

_QUERY_TIMEOUT_S = 120.0
JOB_TIMEOUT_S = 4000.0
"""For a call that may run a job at the hospitals."""
_T = TypeVar("_T")


def call_in_sandbox(
    config: NodeConfig, function: Callable[[InnerBackend], _T], result_type: type[_T], timeout_s: float
) -> _T:
    """Like `InnerWorker.call`, in a sandboxed process that serves only this call."""
    with closing(_build_worker(config)) as worker:
        return worker.call(function, result_type, timeout_s)


def run_inner_checks(
    config: NodeConfig, spec: TaskSpec | None, *, must_run: bool, rounds: int
) -> list[Check]:
    """Call `InnerBackend.checks` in a sandbox. Raises `InnerJobError` if that fails."""
    return call_in_sandbox(config, partial(_check, spec, must_run, rounds), list[Check], JOB_TIMEOUT_S)


def _check(spec: TaskSpec | None, must_run: bool, rounds: int, backend: InnerBackend) -> list[Check]:
    with tempfile.TemporaryDirectory() as folder:
        return backend.checks(spec, Path(folder), must_run=must_run, rounds=rounds)


class NetworkQuery:
    """Client for `InnerBackend.status` and `offer`, which share one sandboxed worker. Not thread-safe."""

    def __init__(self, config: NodeConfig) -> None:
        self._config, self._worker = config, _build_worker(config)
        self._fingerprint: object = None

    def status(self) -> NetworkStatus:
        """Call `InnerBackend.status`."""
        return self._call(methodcaller("status"), NetworkStatus)

    def offer(self, offers: Sequence[Offer], file: bytes, chain_unix_s: float) -> NetworkReports:
        """Call `InnerBackend.offer`."""
        return self._call(methodcaller("offer", offers, file, chain_unix_s), NetworkReports)

    def close(self) -> None:
        """Kill the process."""
        self._worker.close()

    def _call(self, function: Callable[[InnerBackend], _T], result_type: type[_T]) -> _T:
        sandbox = build_node_sandbox(self._config, Path(tempfile.gettempdir()))
        if (fingerprint := sandbox.fingerprint()) != self._fingerprint:
            self._fingerprint = fingerprint
            self.close()
        return self._worker.call(function, result_type, _QUERY_TIMEOUT_S)


def _build_worker(config: NodeConfig) -> InnerWorker[InnerBackend]:
    # OpenBLAS would start threads when NumPy is imported, before there is a sandbox.
    process = Spawn(str(config.file), os.environ | {"OPENBLAS_NUM_THREADS": "1"})
    return InnerWorker(partial(_load_in_sandbox, config.file), config.state_folder, process)


def _load_in_sandbox(settings_file: Path) -> InnerBackend:
    try:
        config = NodeConfig.load(settings_file)
        backend = load_inner_backend(config)
        if len(os.listdir("/proc/self/task")) > 1:
            raise SandboxError("loading inner_backend has started a thread, which no sandbox would restrict")
        enter_sandbox(build_node_sandbox(config, Path(tempfile.gettempdir())))
    except (SetupError, SandboxError) as error:
        raise InnerJobError(str(error)) from error
    return backend
