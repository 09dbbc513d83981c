"""Claims tasks from a SuperLink or SuperNode and runs each in a sandboxed fork.

Replaces: the ``flower-superexec`` command, using ``RuntimeHttpClient``, its interceptors and
``HeartbeatSender``.

Why: Flower revokes a claimed task that sends no heartbeat within 30 seconds. On a busy machine a new Python
process needs longer than that to start, and would be restarted forever. A fork has everything imported and
starts within milliseconds, and no task is claimed before this process is ready. In addition, only the fork
reads untrusted data, and it enters a sandbox first (``collegium.system.sandbox``). A fork that dies is
reported after the current poll; Flower would wait a minute for its heartbeat.

Tests: ``tests/integration/tier_global/test_flower.py``, ``tests/faults/test_busy_machine.py``.
"""

import gc
import logging
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.process import BaseProcess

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

from collegium.http.proxies import build_no_proxy_env
from collegium.system.patching import stands_in_for
from collegium.system.processes import die_with_parent
from collegium.system.sandbox import Sandbox, enter_sandbox
from tier_global.flower_patches.long_polling import MAX_WAIT_S, set_wait

_MIN_POLL_INTERVAL_S = 0.2
"""Limits the request rate while Flower's daemon is down."""
_BUSY_WAIT_S = 10
"""Timeout of a long poll while a task runs. A killed task is noticed only between polls."""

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


@stands_in_for("flwr.supercore.superexec.run_superexec", "6b4855d76940")
def run_tasks(
    api: FlowerApi, handler: TaskHandler, should_continue: Callable[[], bool] = lambda: True
) -> None:
    """Wait for Flower's tasks (runs or messages to process), and execute each in a sandboxed child process.

    A child that is killed or fails ends only its own task.

    Args:
        api: The daemon's runtime API.
        handler: What to claim and how to run it.
        should_continue: Checked before every long poll. If False, this returns without waiting for children.
    """
    # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
    gc.freeze()
    forks = multiprocessing.get_context("fork")
    running: dict[BaseProcess, str] = {}
    with api.executor_client() as client:
        while should_continue():
            for ended in [process for process in running if process.exitcode is not None]:
                ended_token = running.pop(ended)
                if ended.exitcode != 0:
                    log.warning("a task's process ended with code %s", ended.exitcode)
                    api.fail_task(ended_token)
            set_wait(client, _BUSY_WAIT_S if running else MAX_WAIT_S)
            next_poll_s = time.monotonic() + _MIN_POLL_INTERVAL_S
            if (token := _acquire_task(client, handler.task_types)) is not None:
                process = forks.Process(target=_run_in_fork, args=(handler, os.getpid(), token))
                process.start()
                running[process] = token
            else:
                time.sleep(max(0.0, next_poll_s - time.monotonic()))


def _run_in_fork(handler: TaskHandler, supervisor: int, token: str) -> None:
    """Run one task in a child of the process with PID ``supervisor``."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A fresh fork has a single thread, so the sandbox covers the whole process.
    enter_sandbox(handler.build_sandbox())
    die_with_parent(supervisor)
    handler.run(token)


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
