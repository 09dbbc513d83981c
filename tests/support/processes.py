"""Starting and inspecting a test's processes."""

import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

import psutil

from collegium.common.system import forking, sandbox
from collegium.common.system.processes import ProcessTree


class ForkedKindTree(ProcessTree):
    """Starts a kind's process as a fork, in its usual sandbox.

    The product never does that, because a plugin could read the fork server's environment in its memory.
    """

    def start(
        self, command: Sequence[str], env: Mapping[str, str] | None = None, **popen: Any
    ) -> subprocess.Popen[bytes]:
        """Fork the command of `KindChannel`. Its connection becomes stdin: a fork inherits no other file."""
        parsed = sandbox.parse_command(command)
        assert parsed is not None
        profile, (python, _isolated_mode, _m, module, _connection, *folders) = parsed
        (popen["stdin"],) = popen.pop("pass_fds")
        forked = profile.command([python, "-P", "-m", module, "0", *folders])
        return forking.popen(forked, env=self.environment(env), **popen)


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return False


def read_command_line(process: psutil.Process) -> list[str]:
    """Return a process's arguments, or none if it has ended, is a zombie or belongs to another user."""
    try:
        return process.cmdline()
    except (psutil.NoSuchProcess, psutil.AccessDenied):
        return []
