"""Keeps programs running in the foreground: one that dies is started again, and none outlives this one."""

import logging
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 1.0, 30.0
_HEALTHY_AFTER_S = 60.0
_STOP_GRACE_S = 20.0
_ENDS = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}
_KEEPER = """
exec 3<&0
{ read -r _ <&3; trap '' TERM; kill -TERM 0; n=0
  while [ $n -lt "$0" ] && kill -0 $$ 2>/dev/null; do sleep 0.2; n=$((n + 1)); done
  kill -KILL 0; } >/dev/null 2>&1 &
exec "$@" 3<&- </dev/null
"""
"""Becomes the program, and leaves a shell in its process group that ends the group when its input closes.

That is a pipe from the supervisor, which closes however the supervisor ends. The kernel's own signal at a
parent's death would not do: it is forgotten when a process changes its user.
"""

logger = logging.getLogger(__name__)


@dataclass
class _Program:
    name: str
    command: Sequence[str]
    process: subprocess.Popen[bytes] | None = None
    since_s: float = 0.0
    """When it was started; while it does not run, when it will be."""
    pause_s: float = _FIRST_PAUSE_S

    def keep_running(self) -> None:
        now_s = time.monotonic()
        if self.process is None and now_s >= self.since_s:
            self.since_s = now_s
            self.process = subprocess.Popen(
                ["/bin/sh", "-c", _KEEPER, str(round(5 * _STOP_GRACE_S)), *self.command],
                stdin=subprocess.PIPE,
                # Ctrl-C reaches the supervisor alone.
                start_new_session=True,
            )
        elif self.process is not None and (code := self.process.poll()) is not None:
            self.clear()
            if now_s - self.since_s > _HEALTHY_AFTER_S:
                self.pause_s = _FIRST_PAUSE_S
            logger.warning("%s ended with %d; it is started again in %.0f s", self.name, code, self.pause_s)
            self.since_s, self.pause_s = now_s + self.pause_s, min(2 * self.pause_s, _LONGEST_PAUSE_S)

    def clear(self) -> None:
        """End what is left of it: nginx's workers would keep the port."""
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()
            self.process = None


def supervise(commands: Mapping[str, Sequence[str]]) -> None:
    """Run the commands until SIGTERM, SIGINT or SIGHUP; then stop them. For the main thread."""
    programs = [_Program(name, command) for name, command in commands.items()]
    asked: list[int] = []
    for number in _ENDS:
        # Under nohup a hangup stays without effect.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, _frame: asked.append(number))
    try:
        while not asked:
            for program in programs:
                program.keep_running()
            time.sleep(0.2)
    finally:
        running = [program.process for program in programs if program.process is not None]
        for process in running:
            process.terminate()
        deadline_s = time.monotonic() + _STOP_GRACE_S
        for process in running:
            with suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline_s - time.monotonic()))
        for program in programs:
            program.clear()
