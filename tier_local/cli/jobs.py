"""Helpers for commands that run a job at the hospitals, and the NVFlare server's entry point."""

import os
import re
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated, ParamSpec

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import exit_on_error, fail, progress_bars
from collegium.common.machine.errors import translate_errors
from collegium.common.system.privileges import UnsafePathError, become_owner, require_root_only
from collegium.common.system.processes import die_with_parent
from tier_local.common.errors import InnerRoundError, InvalidInputError, as_invalid_input
from tier_local.common.files import read_spec

if TYPE_CHECKING:
    from contracts.validation.results import Validation

DEFAULT_JOB_SECONDS = 3600.0
"""Time limit of a job for which no deadline is given."""

_ADAPTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._\-]{0,63}")
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT)

Parameters = ParamSpec("Parameters")

ExitWithParentOption = Annotated[
    int | None, typer.Option(metavar="PID", hidden=True, help="Exit when this parent process exits.")
]


class _Stopped(SystemExit):
    """A stop signal arrived. A `SystemExit`, so that nothing mistakes it for a failed job or record."""

    def __init__(self, signal_number: int) -> None:
        super().__init__()
        self.signal_number = signal_number


def job_command(command: Callable[Parameters, None]) -> Callable[Parameters, None]:
    """Make a command clean up on stop signals, and report its errors in one line."""

    @wraps(command)
    def run(*arguments: Parameters.args, **options: Parameters.kwargs) -> None:
        try:
            with _clean_up_on_signals():
                command(*arguments, **options)
        except InnerRoundError as error:
            fail(error.exit_code, str(error), as_json=False)
        except OSError as error:
            fail(ExitCode.FAILED, f"this machine: {error}", as_json=False)

    return run


def validate_adapter(spec: Path, network: Path, adapter: Path, out: Path, timeout_s: float) -> "Validation":
    """Validate a model at the hospitals in a network file, and write `validation.json` to `out`."""
    from collegium.common.system.files import atomic_write
    from contracts.validation.results import VALIDATION_FILE, Validation
    from tier_local.common.network import Network
    from tier_local.runners import commands

    with as_invalid_input(UnsafePathError):
        require_root_only(adapter)
    hospitals, task = Network.read(network), read_spec(spec)
    with _clean_up_on_signals(), _show_progress(out):
        report = commands.validate_adapter(hospitals, task, adapter, out.resolve(), timeout_s)
    validation = Validation.combine({hospitals.name: report}, task)
    atomic_write(out / VALIDATION_FILE, validation.model_dump_json(indent=2).encode())
    return validation


@job_command
def serve(
    kit: Annotated[Path, typer.Option(readable=False, help="The server's NVFlare startup kit.")],
    exit_with_parent: ExitWithParentOption = None,
) -> None:
    """Run only the network's NVFlare server. `collegium node start` includes it."""
    from tier_local.nvflare.provisioning.kit import Kit
    from tier_local.nvflare.runners import participant

    with exit_on_error(translate_errors):
        become_owner(kit)
    if exit_with_parent is not None:  # Only now, because changing the user cancels it.
        die_with_parent(exit_with_parent, signal.SIGKILL)
    participant.serve(Kit.load(kit))


def parse_named_files(pairs: Sequence[str], option: str) -> dict[str, Path]:
    """Parse the `NAME=FILE` values of a repeatable option into a mapping.

    Args:
        pairs: The option's values.
        option: The option's name, for error messages.

    Raises:
        InvalidInputError: A value is malformed, a name is repeated, or this process is root and
            another user controls a file.
    """
    files: dict[str, Path] = {}
    for pair in pairs:
        name, separator, file = pair.partition("=")
        if not separator or not file or _ADAPTER_NAME.fullmatch(name) is None:
            raise InvalidInputError(
                f"{option} {pair!r}: expected NAME=FILE, with only letters, digits, '.', '_' and '-' in NAME"
            )
        if name in files:
            raise InvalidInputError(f"{option} {pair!r}: the name {name!r} is already in use")
        try:
            require_root_only(Path(file))
        except UnsafePathError as error:
            raise InvalidInputError(f"{option}: {error}") from error
        files[name] = Path(file)
    return files


@contextmanager
def _clean_up_on_signals() -> Iterator[None]:
    """Unwind the block on a stop signal, and then die from it, so that the exit status shows it."""
    for signal_number in _STOP_SIGNALS:
        signal.signal(signal_number, _stop)
    try:
        yield
    except _Stopped as stopped:
        signal.signal(stopped.signal_number, signal.SIG_DFL)
        os.kill(os.getpid(), stopped.signal_number)
        raise


def _stop(signal_number: int, _frame: FrameType | None) -> None:
    # A second signal must not interrupt the clean-up.
    for ignored in _STOP_SIGNALS:
        signal.signal(ignored, signal.SIG_IGN)
    raise _Stopped(signal_number)


@contextmanager
def _show_progress(out_folder: Path) -> Iterator[None]:
    """Poll the job's progress file and draw it as bars, if stderr is a terminal."""
    from tier_local.common.report import PROGRESS_FILE, Progress

    if not sys.stderr.isatty():
        yield
        return
    finished = threading.Event()

    def poll() -> None:
        with progress_bars() as update:
            while not finished.wait(0.5):
                with suppress(OSError):
                    progress = Progress.model_validate_json((out_folder / PROGRESS_FILE).read_bytes())
                    update(progress.stage, progress.done, progress.total)

    poller = threading.Thread(target=poll)
    poller.start()
    try:
        yield
    finally:
        finished.set()
        poller.join()


# For `python -m tier_local`. Plain tracebacks: they go to a log file, and Typer's would show local variables.
app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)
# Without a callback, Typer would not take the name of an only command.
app.callback()(lambda: None)
app.command()(serve)
