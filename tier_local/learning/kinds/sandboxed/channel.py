"""The connection to a kind's sandboxed process. Everything that arrives on it is untrusted."""

import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import torch

from collegium.common.system.processes import ProcessTree, kill_group
from contracts.sanitize import sanitize_line, truncate_middle
from contracts.task.data import ModuleData
from tier_local.common import wire
from tier_local.common.errors import PluginError, explain_gpu_error
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.plugins.process import start_isolated
from tier_local.learning.plugins.store import Plugin

_TIMEOUT_S = 600
"""For one record or batch, or for loading the model."""
_MALFORMED = (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError)
_SEE_NO_RECORD = ("describe", "require_fits", "describe_model", "create_initial_adapter", "synthesize")
"""The methods that get neither a record nor trained weights."""
_READ_A_RECORD = ("prepare", "fill_target", "parse")
T = TypeVar("T")


class KindChannel:
    """Calls the methods of `server.KindServer`. Thread-safe.

    The process starts with the first call, and is killed when this object is released. No call relies on an
    earlier one. So if a record crashes the process, only that call fails, and the next starts a new process.

    Args:
        plugin: The task's plugin.
        data: The `data` section of the task spec.
        model_folder: The folder of the task's base model, if it has one.
        shows_messages: Pass the plugin's own messages on even after its process has got a record.
    """

    def __init__(
        self, plugin: Plugin, data: ModuleData, model_folder: Path | None, *, shows_messages: bool
    ) -> None:
        self._shows_messages, self._has_got_records = shows_messages, False
        self._plugin, self._data, self._model_folder = plugin, data, model_folder and model_folder.resolve()
        self._gpu_index: int | None = None
        self._running: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._lock, self._resources = threading.Lock(), ExitStack()
        weakref.finalize(self, self._resources.close)

    def allow_gpu(self, index: int) -> None:
        """Let further calls use a GPU. A sandbox cannot be widened, so this replaces the process."""
        with self._lock:
            if index != self._gpu_index:
                self._stop()
                self._gpu_index = index

    def call(self, method: str, validate: Callable[[Any], T], **arguments: object) -> T:
        """Run a method in the sandbox.

        Args:
            method: Its name.
            validate: Converts its result, and raises if that is malformed.
            **arguments: What `wire` can encode.

        Raises:
            InvalidRecordError: The kind rejects the record.
            PluginError: It failed, crashed or timed out, or its result is malformed.
            MemoryError: It ran out of memory. On a GPU, this is `torch.OutOfMemoryError`.
        """
        with self._lock:
            response = self._exchange(method, arguments)
            # Even the type or the line of an error is the plugin's text, and could be any earlier record.
            is_withheld = self._has_got_records and not self._shows_messages
        match response:
            case ["result", result]:
                try:
                    return validate(result)
                except _MALFORMED:
                    pass
            case ["rejected", str(message)] if method in _READ_A_RECORD:
                if is_withheld:
                    raise InvalidRecordError(
                        "the record", f"the kind {self._data.kind} rejects it; `collegium check` shows why"
                    )
                where, _, reason = _clean(message).partition(": ")
                raise InvalidRecordError(where, reason)
            case ["failure" | "rejected", str(message)]:
                if is_withheld:
                    raise PluginError(
                        f"the kind {self._data.kind} failed in `{method}`{explain_gpu_error(message)}; its "
                        "message could quote a record, so only `collegium check` and `collegium simulate` "
                        "show it"
                    )
                raise PluginError(_clean(message))
            case ["out_of_memory", "gpu" | "memory" as device]:
                raise torch.OutOfMemoryError if device == "gpu" else MemoryError
        raise PluginError(f"the kind {self._data.kind} gave a malformed result for `{method}`")

    def _exchange(self, method: str, arguments: object) -> Any:
        if self._running is None or self._running[0].poll() is not None:
            self._stop()
            self._running, self._has_got_records = self._start(), False
        process, connection = self._running
        self._has_got_records |= method not in _SEE_NO_RECORD
        with self._stopping_on_error(process, method):
            wire.send(connection, [method, arguments])
            return wire.receive(connection)

    @contextmanager
    def _stopping_on_error(self, process: "subprocess.Popen[bytes]", method: str) -> Iterator[None]:
        """Stop the process if an exchange is cut short, or the next call would get this one's response."""
        try:
            yield
        except BaseException as error:
            self._stop()
            if not isinstance(error, (OSError, *_MALFORMED)):
                raise
            is_late = isinstance(error, TimeoutError)
            cause = f"took over {_TIMEOUT_S} s" if is_late else f"ended with exit code {process.returncode}"
            raise PluginError(
                f"the process of the kind {self._data.kind} {cause} in `{method}`; its author can find the "
                "cause with `collegium.testing.check_kind(..., sandbox=False)`"
            ) from None

    def _start(self) -> "tuple[subprocess.Popen[bytes], socket.socket]":
        enter = self._resources.enter_context
        scratch = Path(enter(tempfile.TemporaryDirectory(prefix="kind-"))).resolve()
        tree = enter(ProcessTree(scratch_folder=scratch))
        (scratch / "data.json").write_text(self._data.model_dump_json(by_alias=True, exclude_unset=True))
        ours, theirs = socket.socketpair()
        enter(ours).settimeout(_TIMEOUT_S)
        with theirs:
            arguments = map(str, [theirs.fileno(), self._plugin.folder, self._model_folder or ""])
            process = start_isolated(
                tree,
                [sys.executable, "-I", "-m", f"{__package__}.server", *arguments],
                read=[self._plugin.folder],
                model_folder=self._model_folder,
                scratch_folder=scratch,
                gpu_index=self._gpu_index,
                threads=torch.get_num_threads(),
                # It may quote records.
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )
        self._resources.callback(kill_group, process)
        return process, ours

    def _stop(self) -> None:
        self._running = None
        self._resources.close()


def _clean(message: str) -> str:
    return sanitize_line(truncate_middle(message))
