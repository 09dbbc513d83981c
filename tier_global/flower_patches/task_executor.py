"""Takes tasks from a Flower daemon's own API and does each in a fork of this process.

Flower takes a task back from whoever claims it and gives no sign of life within 30 seconds. A Python process
that starts on a busy machine needs longer, and would be started again and again. A fork has everything
imported: it begins within milliseconds, and no task is claimed before this process can work on it.

Only a fork reads what others sent, and before it does it gives up what its work does not need
(``collegium.system.sandbox``).
"""

import logging
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.process import BaseProcess

import httpx
from flwr.proto.runtime_pb2 import AcquireTaskRequest
from flwr.supercore.constant import TaskType
from flwr.supercore.heartbeat import HeartbeatSender, make_task_heartbeat_fn_http
from flwr.supercore.interceptors import (
    RuntimeTokenHttpInterceptor,
    RuntimeVersionHttpInterceptor,
    SuperExecAuthHttpInterceptor,
)
from flwr.supercore.retry import make_simple_http_retry_invoker
from flwr.supercore.runtime import RuntimeHttpClient

from collegium.http.proxies import build_no_proxy_env
from collegium.system.processes import die_with_parent
from collegium.system.sandbox import Sandbox, enter_sandbox

POLL_S = 0.2
"""How often the daemon is asked for tasks."""

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class FlowerApi:
    """A daemon's own API: where it is, what its certificate is signed by (None: no TLS), and the secret that
    whoever asks it for tasks must know.
    """

    address: str
    root_certificates: bytes | None
    secret: bytes

    def executor_client(self) -> RuntimeHttpClient:
        """The API as it hands out tasks. From here on this process and its forks ask no proxy for it."""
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
        """The API as it serves the task of ``token``, which it hears meanwhile that somebody works on."""
        with RuntimeHttpClient.from_server_address(
            self.address,
            insecure=self.root_certificates is None,
            root_certificates=self.root_certificates,
            interceptors=[
                RuntimeVersionHttpInterceptor(component_name=component),
                RuntimeTokenHttpInterceptor(token),
            ],
            retry_invoker=make_simple_http_retry_invoker(),
        ) as client:
            heartbeat = HeartbeatSender(make_task_heartbeat_fn_http(client))
            heartbeat.start()
            yield client
            heartbeat.stop()


@dataclass(frozen=True)
class TaskHandler:
    """What is done with tasks of some kinds, and what a process keeps of the machine that does one."""

    task_types: Collection[TaskType]
    run: Callable[[str], None]
    """Does the task of a token."""
    build_sandbox: Callable[[], Sandbox]
    """Asked for every task: what it names may have been replaced meanwhile."""


def run_tasks(
    api: RuntimeHttpClient, handler: TaskHandler, should_continue: Callable[[], bool] = lambda: True
) -> None:
    """Do tasks, each in a confined fork, while it ``should_continue``; returns when one was killed.

    What it had claimed may never be answered then: a SuperNode has to start afresh.
    """
    forks = multiprocessing.get_context("fork")
    running: list[BaseProcess] = []
    while should_continue():
        ended = [process for process in running if process.exitcode is not None]
        running = [process for process in running if process not in ended]
        for process in ended:
            if process.exitcode is not None and process.exitcode < 0:
                log.warning("a process was killed (%s) while it answered", signal.Signals(-process.exitcode))
                return
        token = _acquire_task(api, handler.task_types)
        if token is not None:
            running.append(forks.Process(target=_run_in_fork, args=(handler, os.getpid(), token)))
            running[-1].start()
        time.sleep(POLL_S)


def _run_in_fork(handler: TaskHandler, supervisor: int, token: str) -> None:
    """Do a task, in a process that ``supervisor`` has forked for it."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A fork has one thread, so that all of it is confined.
    enter_sandbox(handler.build_sandbox())
    die_with_parent(supervisor)
    handler.run(token)


def _acquire_task(api: RuntimeHttpClient, task_types: Collection[TaskType]) -> str | None:
    """The token of a task that waits; None where there is none, or no daemon yet."""
    try:
        response = api.AcquireTask(AcquireTaskRequest(supported_task_types=list(task_types)))
    except httpx.TransportError:
        return None
    except httpx.HTTPStatusError as error:
        log.warning("Flower's own API: %s", error)
        return None
    return response.token if response.HasField("task") and response.token else None
