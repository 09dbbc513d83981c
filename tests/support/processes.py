"""Inspection of the processes that a test started."""

import psutil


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
