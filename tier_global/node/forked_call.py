"""Calling the inner tier in a fork of this process, with a timeout.

A fork starts within milliseconds and has everything imported. Unlike a thread, it can be killed, and whatever
NVFlare leaves behind ends with it. The fork talks to the network's server, so its result is untrusted: it
comes back as JSON of limited size, never as a pickle.
"""

import os
import re
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn, TextIO, TypeVar

from pydantic import BaseModel, TypeAdapter, ValidationError

from collegium.system.processes import die_with_parent
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError

_MAX_REPLY_BYTES = 1 << 20
_RULE_NAME = re.compile(r"[a-z_]{1,40}")
_NICENESS_INCREMENT = 5
"""A job that computes for minutes must not starve Flower's heartbeats, which time out after 30 s."""
_FAILED = "the inner job failed"
_TOO_LATE = "the inner job did not finish before its deadline"

T = TypeVar("T")


class _Reply(BaseModel):
    """A call's result as JSON, or its error. Only ``code`` and ``rule`` may be sent to the hub."""

    result: str = ""
    code: str | None = None
    rule: str = ""
    detail: str = ""


def call_in_fork(call: Callable[[], T], result_type: TypeAdapter[T], timeout_s: float, log_file: Path) -> T:
    """Run ``call`` in a child process and return its result.

    The child's process group is killed before this returns. The child is also killed if this process dies. It
    gets a copy of this process's memory, including any key.

    Args:
        call: The function to run. It must not need a lock that another thread of this process may hold.
        result_type: Serializes and validates the result.
        timeout_s: When to kill the child.
        log_file: Receives the child's stdout and stderr.

    Raises:
        InnerJobError: See ``receive_result``.
    """
    ours, theirs = socket.socketpair()
    parent = os.getpid()
    with ours, theirs, log_file.open("a", buffering=1, errors="backslashreplace") as log:
        child = os.fork()
        if child == 0:
            _run_child(parent, log, lambda: send_result(theirs, call, result_type))
        try:
            theirs.close()
            return receive_result(ours, result_type, timeout_s)
        finally:
            # An unreaped process keeps its PID, so the signals cannot hit an unrelated process.
            os.kill(child, signal.SIGKILL)
            with suppress(ProcessLookupError):  # It had not created its group yet.
                os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)


def _run_child(parent: int, log: TextIO, work: Callable[[], Any]) -> NoReturn:
    try:
        die_with_parent(parent, signal.SIGKILL)
        os.setsid()
        os.nice(_NICENESS_INCREMENT)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        for descriptor in (1, 2):
            os.dup2(log.fileno(), descriptor)
        sys.stdout = sys.stderr = log
        work()
    except BaseException:
        traceback.print_exc()
    finally:
        # Never return into the caller's code, whose clean-up belongs to the parent.
        os._exit(0)


def send_result(connection: socket.socket, call: Callable[[], T], result_type: TypeAdapter[T]) -> None:
    """Run ``call``, and send its result or its exception as one line of JSON, for ``receive_result``."""
    try:
        reply = _Reply(result=result_type.dump_json(call(), by_alias=True).decode())
    except InnerJobRefusedError as error:
        reply = _Reply(code=error.code, rule=error.rule, detail=error.detail)
    except InnerJobError as error:
        reply = _Reply(code=error.code, detail=error.detail)
    except Exception as error:  # The receiver reports it.
        with suppress(OSError):  # The cause may be a full disk.
            traceback.print_exc()
        reply = _Reply(code=InnerJobError.code, detail=f"{type(error).__name__}: {error}")
    connection.sendall(reply.model_dump_json().encode() + b"\n")


def receive_result(connection: socket.socket, result_type: TypeAdapter[T], timeout_s: float) -> T:
    """Wait for the result that another process sends with ``send_result``, and validate it.

    An error's message is fixed text and at most the name of a rule. The sender's own words are in ``detail``.

    Raises:
        InnerJobRefusedError: A hospital's policy forbids the job.
        InnerJobTimeoutError: The job's deadline or ``timeout_s`` passed.
        InnerJobError: The call failed, its process died, or its result is invalid.
    """
    try:
        reply = _Reply.model_validate_json(_read_line(connection, time.monotonic() + timeout_s))
        if reply.code is None:
            return result_type.validate_json(reply.result)
    except TimeoutError:
        raise InnerJobTimeoutError(_TOO_LATE) from None
    except ValidationError:
        raise InnerJobError("the inner job's result is invalid") from None
    if reply.code == InnerJobRefusedError.code:
        raise InnerJobRefusedError(
            reply.rule if _RULE_NAME.fullmatch(reply.rule) else "unknown", reply.detail
        )
    if reply.code == InnerJobTimeoutError.code:
        raise InnerJobTimeoutError(_TOO_LATE, reply.detail)
    raise InnerJobError(_FAILED, reply.detail)


def _read_line(connection: socket.socket, deadline_s: float) -> bytes:
    line = b""
    while not line.endswith(b"\n") and len(line) < _MAX_REPLY_BYTES:
        if (left_s := deadline_s - time.monotonic()) <= 0:
            raise TimeoutError
        connection.settimeout(left_s)
        if not (chunk := connection.recv(_MAX_REPLY_BYTES - len(line))):
            raise InnerJobError(_FAILED, "the inner job's process died; it may have run out of memory")
        line += chunk
    return line
