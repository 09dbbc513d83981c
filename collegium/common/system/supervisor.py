"""The process supervisor of the hub, the node and the demo.

``supervise`` keeps programs running and restarts them according to a ``RestartPolicy``. A caller with its own
main loop uses ``Child`` and ``stop_children`` directly.

A supervisor that is killed cannot stop its children. To leave no orphans, each child must either call
``processes.die_with_parent``, belong to a ``processes.ProcessTree``, or run with ``Isolation.WATCHED_GROUP``.
"""

import logging
import os
import signal
import subprocess
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from queue import Empty, SimpleQueue

from collegium.common.system import forking

_POLL_S = 0.2
_MAX_WAIT_S = 5.0
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_GROUP_WATCHDOG = f"""
exec 3<&0
{{ read -r _ <&3; trap '' TERM; kill -TERM 0; n=0
  while [ $n -lt "$0" ] && kill -0 $$ 2>/dev/null; do sleep {_POLL_S}; n=$((n + 1)); done
  kill -KILL 0; }} >/dev/null 2>&1 &
exec "$@" 3<&- </dev/null
"""
"""Shell script that execs ``$@`` and leaves a subshell that kills the process group when stdin closes.

Stdin is a pipe from the supervisor, so it closes however the supervisor dies. ``$0`` is the grace period, in
polls.
"""

logger = logging.getLogger(__name__)


class Isolation(Enum):
    """How a child is separated from its supervisor. Ctrl-C does not reach a separate process group."""

    NONE = auto()
    """The child shares the supervisor's process group; only the child itself is signalled."""
    GROUP = auto()
    """The child leads a process group, which is signalled as a whole."""
    WATCHED_GROUP = auto()
    """The child leads a session, whose process group is killed when the child or the supervisor exits.

    For programs such as nginx, which change their user (this cancels ``die_with_parent``) and overwrite their
    environment (this hides them from a ``ProcessTree``).
    """


@dataclass(frozen=True)
class Program:
    """A command to supervise."""

    name: str
    """Unique name, used in log messages."""
    command: Sequence[str]
    environment: Mapping[str, str] | None = None
    """The complete environment; None inherits the supervisor's."""
    log_file: Path | None = None
    """File to which stdout and stderr are appended; None inherits the supervisor's."""
    isolation: Isolation = Isolation.NONE
    stop_grace_s: float = 10.0
    """Time between SIGTERM and SIGKILL."""
    also_restart: Collection[str] = ()
    """Names of programs that are stopped when this one exits, and restarted with it."""


@dataclass(frozen=True)
class RestartPolicy:
    """Exponential backoff between restarts: the delay doubles after each exit."""

    initial_delay_s: float = 5.0
    max_delay_s: float = 60.0
    reset_after_s: float = 600.0
    """Uptime after which the delay returns to ``initial_delay_s``."""
    fatal_exit_codes: Collection[int] = ()
    """Exit codes that a restart cannot fix; they stop all programs."""

    def next_delay_s(self, last_delay_s: float | None, uptime_s: float) -> float:
        """Return the delay before the next restart.

        Args:
            last_delay_s: The previous delay; None after the first exit.
            uptime_s: How long the program ran.
        """
        if last_delay_s is None or uptime_s > self.reset_after_s:
            return self.initial_delay_s
        return min(2 * last_delay_s, self.max_delay_s)


class Child:
    """A running instance of a program. Creating it starts the process.

    Args:
        program: What to start.
    """

    def __init__(self, program: Program) -> None:
        self.program = program
        self.started_s = time.monotonic()
        is_watched = program.isolation is Isolation.WATCHED_GROUP
        watchdog = ["/bin/sh", "-c", _GROUP_WATCHDOG, str(round(program.stop_grace_s / _POLL_S))]
        with nullcontext() if program.log_file is None else program.log_file.open("ab") as log:
            self.process = forking.popen(
                [*(watchdog if is_watched else ()), *program.command],
                stdin=subprocess.PIPE if is_watched else subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=program.environment,
                start_new_session=is_watched,
                process_group=0 if program.isolation is Isolation.GROUP else None,
            )

    def terminate(self) -> None:
        """Send SIGTERM without waiting."""
        # A watched group is not signalled as a whole: its watchdog must outlive the grace period.
        self._send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL to the process, or to its process group if it has its own, and wait for it to exit."""
        if self.program.isolation is Isolation.WATCHED_GROUP:
            # Even if the leader has exited: nginx's workers would keep the port.
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        else:
            self._send_signal(signal.SIGKILL)
        self.process.communicate()

    def _send_signal(self, number: int) -> None:
        if self.program.isolation is not Isolation.GROUP:
            self.process.send_signal(number)
        elif self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, number)


class SignalWaiter:
    """Lets a supervisor sleep until a child exits or a stop signal arrives.

    Installs signal handlers and does not restore them. Create and use it in the main thread.

    Args:
        stop_signals: The signals that set ``should_stop``.
    """

    def __init__(self, stop_signals: Iterable[int] = _STOP_SIGNALS) -> None:
        self.should_stop = False
        # Not an Event: the wait that a signal handler interrupts may hold the Event's lock.
        self._received: SimpleQueue[int] = SimpleQueue()
        for number in (*stop_signals, signal.SIGCHLD):
            signal.signal(number, self._handle)

    def wait(self, timeout_s: float = _MAX_WAIT_S) -> None:
        """Block until a child exits, a stop signal arrives, or the timeout. Earlier signals count too."""
        with suppress(Empty):
            self._received.get(timeout=timeout_s)

    def sleep(self, seconds: float) -> None:
        """Block for this long, unless a stop signal arrives."""
        end_s = time.monotonic() + seconds
        while not self.should_stop and (left_s := end_s - time.monotonic()) > 0:
            self.wait(left_s)

    def _handle(self, number: int, _frame: object) -> None:
        if number != signal.SIGCHLD:
            self.should_stop = True
        self._received.put(number)


def stop_children(children: Collection[Child]) -> None:
    """Send SIGTERM to the children in order, wait for their grace periods, and kill what is left."""
    for child in children:
        child.terminate()
    terminated_s = time.monotonic()
    for child in children:
        with suppress(subprocess.TimeoutExpired):
            child.process.wait(max(0.0, terminated_s + child.program.stop_grace_s - time.monotonic()))
    for child in children:
        child.kill()


def supervise(programs: Sequence[Program], policy: RestartPolicy) -> int:
    """Start programs and restart those that exit, until a stop signal or a fatal exit code stops them all.

    Installs handlers for SIGTERM, SIGINT, SIGHUP and SIGCHLD and does not restore them. Call it from the main
    thread.

    Args:
        programs: What to run, in start order.
        policy: When to restart a program that has exited.

    Returns:
        0 after a signal, or the fatal exit code of a program.
    """
    # Under nohup, SIGHUP stays ignored.
    signals = SignalWaiter(
        number
        for number in _STOP_SIGNALS
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN
    )
    running: dict[str, Child] = {}
    delays_s: dict[str, float] = {}
    restart_at_s: dict[str, float] = {}
    try:
        while not signals.should_stop:
            for name, child in list(running.items()):
                if name not in running or (exit_code := child.process.poll()) is None:
                    continue
                running.pop(name).kill()
                if exit_code in policy.fatal_exit_codes:
                    logger.error("%s cannot start (exit code %d, see above); shutting down", name, exit_code)
                    return exit_code
                delays_s[name] = policy.next_delay_s(delays_s.get(name), time.monotonic() - child.started_s)
                logger.warning(
                    "%s exited with code %d; restarting in %.0f s", name, exit_code, delays_s[name]
                )
                others = child.program.also_restart
                stop_children([running.pop(other) for other in others if other in running])
                restart_at_s |= dict.fromkeys((name, *others), time.monotonic() + delays_s[name])
            for program in programs:
                if program.name not in running and time.monotonic() >= restart_at_s.get(program.name, 0.0):
                    running[program.name] = Child(program)
            forking.stop_kept_fork_server()
            signals.wait(_MAX_WAIT_S if len(running) == len(programs) else _POLL_S)
        return 0
    finally:
        stop_children(running.values())
