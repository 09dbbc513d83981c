"""NVFlare's simulator, whose sites are forks of one process that has torch loaded.

NVFlare starts a program for each site. Each would load torch, transformers and PEFT, which takes six seconds
of a core: on one machine, a good part of a short round.
"""

import os
import runpy
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from types import SimpleNamespace
from typing import Any

import psutil
from nvflare.private.fed.app.simulator import simulator_runner

from collegium.system.processes import is_alive

_SIMULATOR_PACKAGE = "nvflare.private.fed.app.simulator"


class _ForkedSite:
    """A site's process, with what NVFlare wants of a ``subprocess.Popen``."""

    returncode = None
    """Nobody knows it: this process is not its parent."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def poll(self) -> int | None:
        """Whether it has ended."""
        return None if is_alive(self.pid) else 0

    def wait(self, timeout: float) -> None:
        """Wait until it has. Raises TimeoutExpired."""
        try:
            psutil.Process(self.pid).wait(timeout)
        except psutil.NoSuchProcess:
            return
        except psutil.TimeoutExpired as error:
            raise subprocess.TimeoutExpired(_SIMULATOR_PACKAGE, timeout) from error

    def terminate(self) -> None:
        """Tell it to end."""
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        """End it."""
        self._send(signal.SIGKILL)

    def _send(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


def main() -> None:
    """Run the simulator with the arguments of NVFlare's own program."""
    ours, theirs = Pipe()
    # Before NVFlare has any thread.
    if os.fork() == 0:
        ours.close()
        _run_fork_server(theirs)
        os._exit(0)
    theirs.close()
    lock = threading.Lock()

    def start(command: Sequence[str], env: dict[str, str], **_: Any) -> _ForkedSite:
        with lock:
            ours.send((command, env))
            return _ForkedSite(ours.recv())

    simulator_runner.subprocess = SimpleNamespace(Popen=start, TimeoutExpired=subprocess.TimeoutExpired)
    runpy.run_module(f"{_SIMULATOR_PACKAGE}.simulator", run_name="__main__")


def _run_fork_server(requests: Connection) -> None:
    """A fork for each command that is asked for, until nobody is there to ask."""
    # Else torch would begin to use a GPU when it looks for one, and forks could not.
    os.environ["PYTORCH_NVML_BASED_CUDA_CHECK"] = "1"
    import_module(f"{_SIMULATOR_PACKAGE}.simulator_worker")
    import_module("tier_local.training.learner")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the system need not keep their exit codes
    with suppress(EOFError):
        while True:
            command, environment = requests.recv()
            pid = os.fork()
            if pid == 0:
                requests.close()
                _run_site(command, environment)
            requests.send(pid)


def _run_site(command: Sequence[str], environment: dict[str, str]) -> None:
    """What ``python -m …simulator_worker ARGUMENTS`` does, but for its sleep at the end."""
    from nvflare.private.fed.app.simulator import simulator_worker

    code = 1
    try:
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.environ.update(environment)
        sys.argv = [*command[2:]]
        arguments = simulator_worker.parse_arguments()
        simulator_worker.mpm.run(main_func=simulator_worker.main, run_dir=arguments.workspace, args=arguments)
        code = 0
    except BaseException:  # what else Python would write, and then end
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    main()
