"""Entry point of NVFlare's simulator, with sites forked from one process that has imported torch.

Replaces: the `subprocess` module inside NVFlare's `simulator_runner`.

Why: NVFlare starts a new interpreter per site. Each would spend six CPU seconds importing torch, transformers
and PEFT, which is a large part of a short round on one machine.

Tests: `tests/integration/tier_local/runners/test_simulator.py`.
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
    """A forked site process, with the part of the `subprocess.Popen` interface that NVFlare uses."""

    returncode = None
    """Always unknown, because this process is not the site's parent."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def poll(self) -> int | None:
        """Return None while the process runs, and 0 once it has exited."""
        return None if is_alive(self.pid) else 0

    def wait(self, timeout: float) -> None:
        """Wait for the process to exit, or raise `subprocess.TimeoutExpired`."""
        try:
            psutil.Process(self.pid).wait(timeout)
        except psutil.NoSuchProcess:
            return
        except psutil.TimeoutExpired as error:
            raise subprocess.TimeoutExpired(_SIMULATOR_PACKAGE, timeout) from error

    def terminate(self) -> None:
        """Send SIGTERM."""
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL."""
        self._send(signal.SIGKILL)

    def _send(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


def main() -> None:
    """Run NVFlare's simulator, patched to fork its sites from one process that has imported torch.

    Takes the simulator's own command line. Forking saves each site the seconds that the imports take.
    """
    ours, theirs = Pipe()
    # Fork before NVFlare starts any thread.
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
    """Fork a site for each command received, until the pipe is closed."""
    # Otherwise looking for a GPU initializes CUDA, which forked children then cannot use.
    os.environ["PYTORCH_NVML_BASED_CUDA_CHECK"] = "1"
    import_module(f"{_SIMULATOR_PACKAGE}.simulator_worker")
    import_module("tier_local.training.learner")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically
    with suppress(EOFError):
        while True:
            command, environment = requests.recv()
            pid = os.fork()
            if pid == 0:
                requests.close()
                _run_site(command, environment)
            requests.send(pid)


def _run_site(command: Sequence[str], environment: dict[str, str]) -> None:
    """Run NVFlare's `simulator_worker` in this process, without its sleep at exit."""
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
    except BaseException:  # print it as the interpreter would, then exit
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


if __name__ == "__main__":
    main()
