"""Claims tasks from a SuperLink or SuperNode and runs them in sandboxed forks.

Replaces: the ``flower-superexec`` command, using ``RuntimeHttpClient``, its interceptors and
``HeartbeatSender``.

Why: Flower revokes a claimed task that sends no heartbeat within 30 seconds. On a busy machine a new Python
process needs longer than that to start, and would be restarted forever. A fork has everything imported and
starts within milliseconds, and no task is claimed before this process is ready. In addition, only the fork
reads untrusted data, and it enters a sandbox first (``collegium.common.system.sandbox``). A fork that dies is
reported after the current poll; Flower would wait a minute for its heartbeat.

Tests: ``tests/unit/tier_global/flower/patches/test_task_executor.py``,
``tests/integration/tier_global/test_flower.py``, ``tests/faults/test_busy_machine.py``.
"""

import gc
import logging
import multiprocessing
import os
import signal
import socket
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import wait

import httpx
from flwr.common.constant import SubStatus
from flwr.proto.runtime_pb2 import AcquireTaskRequest, PushTaskOutputRequest
from flwr.supercore.constant import TaskType
from flwr.supercore.heartbeat import HeartbeatSender, make_task_heartbeat_fn_http
from flwr.supercore.interceptors import (
    RuntimeTokenHttpInterceptor,
    RuntimeVersionHttpInterceptor,
    SuperExecAuthHttpInterceptor,
)
from flwr.supercore.retry import RetryInvoker, make_simple_http_retry_invoker
from flwr.supercore.runtime import RuntimeHttpClient

from collegium.common.http.proxies import build_no_proxy_env
from collegium.common.system.patching import stands_in_for
from collegium.common.system.processes import die_with_parent
from collegium.common.system.sandbox import Sandbox, enter_sandbox
from tier_global.errors import SetupError
from tier_global.flower.patches.long_polling import MAX_WAIT_S, set_wait

_MIN_POLL_INTERVAL_S = 0.2
"""Limits the request rate while Flower's daemon is down."""
_BUSY_WAIT_S = 10
"""Timeout of a long poll while a task runs. A killed task is noticed only between polls."""
_FINISH_WAIT_S = 1.0
"""Time to wait for a busy worker, because Flower can offer the next task just before the last one ends."""
_MAX_TOKEN_BYTES = 4096

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class FlowerApi:
    """Connection details of the runtime API of a SuperLink or SuperNode.

    Args:
        address: ``HOST:PORT`` of the API.
        root_certificates: CA certificates in PEM, or None for no TLS.
        secret: The shared secret required to claim tasks.
    """

    address: str
    root_certificates: bytes | None
    secret: bytes

    def executor_client(self) -> RuntimeHttpClient:
        """Return a client that acquires pending runs or messages from Flower, using ``self.secret``.

        Also sets the environment so that this process and its forks bypass HTTP proxies for the API.
        """
        os.environ.update(build_no_proxy_env(self.address.rpartition(":")[0].strip("[]")))
        auth = SuperExecAuthHttpInterceptor(
            master_secret=self.secret, protected_methods={"/flwr.proto.Runtime/AcquireTask"}
        )
        return RuntimeHttpClient.from_server_address(
            self.address,
            insecure=self.root_certificates is None,
            root_certificates=self.root_certificates,
            interceptors=[RuntimeVersionHttpInterceptor(component_name="SuperExec"), auth],
        )

    @contextmanager
    def task_client(self, token: str, component: str) -> Iterator[RuntimeHttpClient]:
        """Yield an API client for a Flower task (a run or message) that was assigned to this process.

        Sends heartbeats during the block, so that the assignment does not expire.

        Args:
            token: The token of the claimed task.
            component: The name of the Flower component that this process stands in for.
        """
        with self._connect(token, component, make_simple_http_retry_invoker()) as client:
            heartbeat = HeartbeatSender(make_task_heartbeat_fn_http(client))
            heartbeat.start()
            yield client
            heartbeat.stop()

    def fail_task(self, token: str) -> None:
        """Tell Flower that a task's process has died.

        Errors are ignored: then the task is over already, or Flower ends it when its heartbeats are missing.
        """
        with suppress(httpx.HTTPError), self._connect(token, "SuperExec", None) as client:
            client.PushTaskOutput(
                PushTaskOutputRequest(sub_status=SubStatus.FAILED, details="the task's process died")
            )

    def _connect(self, token: str, component: str, retry_invoker: RetryInvoker | None) -> RuntimeHttpClient:
        return RuntimeHttpClient.from_server_address(
            self.address,
            insecure=self.root_certificates is None,
            root_certificates=self.root_certificates,
            interceptors=[
                RuntimeVersionHttpInterceptor(component_name=component),
                RuntimeTokenHttpInterceptor(token),
            ],
            retry_invoker=retry_invoker,
        )


@dataclass(frozen=True)
class TaskHandler:
    """Which task types to claim, how to run a task, and in which sandbox."""

    task_types: Collection[TaskType]
    run: Callable[[str], None]
    """Runs the task with the given token."""
    build_sandbox: Callable[[], Sandbox]
    """Called for every task, because the files that it names may have been replaced."""
    idle_timeout_s: float = 0.0
    """Idle timeout of a worker. With 0, each task has a process of its own."""


@stands_in_for("flwr.supercore.superexec.run_superexec", "51cb82facb91")
def run_tasks(
    api: FlowerApi, handler: TaskHandler, should_continue: Callable[[], bool] = lambda: True
) -> None:
    """Wait for Flower's tasks (runs or messages to process), and execute them in sandboxed workers.

    A task goes to an idle worker whose sandbox is up to date, or else to a new one. A worker that is killed
    or fails ends only its own task.

    Args:
        api: The daemon's runtime API.
        handler: What to claim and how to run it.
        should_continue: Checked before every long poll. If False, this returns without waiting for workers.
    """
    # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
    gc.freeze()
    workers = WorkerPool(handler, api.fail_task)
    with api.executor_client() as client:
        while should_continue():
            workers.update()
            set_wait(client, _BUSY_WAIT_S if workers.is_busy else MAX_WAIT_S)
            next_poll_s = time.monotonic() + _MIN_POLL_INTERVAL_S
            if (token := _acquire_task(client, handler.task_types)) is not None:
                workers.submit(token)
            else:
                time.sleep(max(0.0, next_poll_s - time.monotonic()))


@dataclass(eq=False)
class _Worker:
    process: multiprocessing.process.BaseProcess
    connection: socket.socket
    """Carries tokens to the worker, and one byte back for each finished task."""
    fingerprint: object = None
    """Its sandbox's `Sandbox.fingerprint`."""
    token: str | None = None
    idle_since_s: float = 0.0


class WorkerPool:
    """The forks that run a handler's tasks. Use it in a process with a single thread.

    Args:
        handler: How to run a task.
        fail_task: Called with the token of a task that its worker has not finished.
    """

    def __init__(self, handler: TaskHandler, fail_task: Callable[[str], None]) -> None:
        self._handler, self._fail_task = handler, fail_task
        self._workers: list[_Worker] = []

    @property
    def is_busy(self) -> bool:
        """Whether a task was running at the last `update`."""
        return any(each.token is not None for each in self._workers)

    def submit(self, token: str) -> None:
        """Give a task to a worker, without waiting for its result."""
        try:
            sandbox = self._handler.build_sandbox()
        except (SetupError, OSError) as error:
            log.warning("cannot build a task's sandbox: %s", error)
            self._fail_task(token)
            return
        if self._handler.idle_timeout_s and self._workers and all(each.token for each in self._workers):
            wait([each.connection for each in self._workers], _FINISH_WAIT_S)
        self.update()
        fingerprint = sandbox.fingerprint()
        for stale in [each for each in self._workers if not each.token and each.fingerprint != fingerprint]:
            self._remove(stale)
        # The oldest, so that the others stay idle and end.
        worker = next((each for each in self._workers if not each.token), None) or self._fork(sandbox)
        worker.token, worker.fingerprint = token, fingerprint
        with suppress(ConnectionError):  # It has just died, which the next update finds.
            worker.connection.sendall(token.encode())

    def update(self) -> None:
        """Note which tasks are finished, and remove the workers that have ended or were idle for too long."""
        for worker in list(self._workers):
            has_ended = worker.process.exitcode is not None
            with suppress(BlockingIOError, ConnectionError):
                if worker.connection.recv(1, socket.MSG_DONTWAIT):
                    worker.token, worker.idle_since_s = None, time.monotonic()
            idle_s = time.monotonic() - worker.idle_since_s
            if has_ended or (worker.token is None and idle_s >= self._handler.idle_timeout_s):
                self._remove(worker)

    def _remove(self, worker: _Worker) -> None:
        self._workers.remove(worker)
        worker.process.kill()
        worker.process.join()
        worker.connection.close()
        if worker.token is not None:
            log.warning("a task's process ended with code %s", worker.process.exitcode)
            self._fail_task(worker.token)

    def _fork(self, sandbox: Sandbox) -> _Worker:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        process = multiprocessing.get_context("fork").Process(
            target=self._serve, args=(theirs, sandbox, os.getpid())
        )
        self._workers.append(worker := _Worker(process, ours))
        with theirs:
            process.start()
        return worker

    def _serve(self, connection: socket.socket, sandbox: Sandbox, supervisor: int) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # No worker may give tasks to another.
        for each in self._workers:
            each.connection.close()
        # A fresh fork has a single thread, so the sandbox covers the whole process.
        enter_sandbox(sandbox)
        die_with_parent(supervisor)
        while token := connection.recv(_MAX_TOKEN_BYTES):
            self._handler.run(token.decode())
            connection.sendall(b".")
            if not self._handler.idle_timeout_s:
                return


def _acquire_task(api: RuntimeHttpClient, task_types: Collection[TaskType]) -> str | None:
    """Claim a task and return its token; None if there is none or the daemon is not up yet."""
    try:
        response = api.AcquireTask(AcquireTaskRequest(supported_task_types=list(task_types)))
    except httpx.TransportError:
        return None
    except httpx.HTTPStatusError as error:
        log.warning("cannot claim a task from Flower's runtime API: %s", error)
        return None
    return response.token if response.HasField("task") and response.token else None
