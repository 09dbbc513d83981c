"""Output and error handling shared by all `collegium` commands.

Results go to stdout; errors, prompts and progress go to stderr. With `--json`, stdout holds exactly one JSON
envelope: `{"ok": true, "data": ...}` or `{"ok": false, "error": {"code": ..., "message": ...}}`.
"""

import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from html import escape
from inspect import Parameter, Signature, signature
from typing import TYPE_CHECKING, Annotated, Any, NoReturn, TypeVar, get_args

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.hub_errors import HubError, HubRejectedError
from contracts.errors import ProtocolError

if TYPE_CHECKING:
    from pydantic import BaseModel
    from rich.progress import TaskID

    from collegium.common.system.checks import Check

_REFUSAL_STATUSES = (401, 403, 409, 412)
_NOTEBOOK_REFRESH_S, _LOG_INTERVAL_S = 0.1, 60

Item = TypeVar("Item", bound="BaseModel")
ErrorTranslator = Callable[[], AbstractContextManager[None]]
"""Returns a context manager that re-raises expected errors as `CommandError`."""

JsonOption = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
NOTIFY_HELP = "Also send a test message to each destination in the setting `notify`."
NotifyOption = Annotated[bool, typer.Option("--notify", help=NOTIFY_HELP)]


class CommandError(Exception):
    """A command failed for a reason that the user can act on.

    Args:
        message: The cause and the remedy.
        code: Stable error code for the JSON envelope. Default: the exit code's name.
        exit_code: The process exit code.
        details: More fields for the envelope's `error` object.
    """

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        exit_code: ExitCode = ExitCode.FAILED,
        details: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code or exit_code.name.lower()
        self.exit_code = exit_code
        self.details = details or {}


def bad_input(message: str, code: str = "bad_input") -> CommandError:
    """Return a `CommandError` for invalid usage or input (exit code 2)."""
    return CommandError(message, code=code, exit_code=ExitCode.BAD_INPUT)


@dataclass(frozen=True)
class CommandResult:
    """The result of a command: `data` is printed with `--json`, `text` without it."""

    data: Mapping[str, Any]
    text: str


_Command = TypeVar("_Command", bound=Callable[..., CommandResult])


def print_json(envelope: Mapping[str, object]) -> None:
    """Print a command's `--json` output on stdout, as one line."""
    typer.echo(json.dumps(envelope))


def print_status(message: str) -> None:
    """Print a progress or diagnostic message on stderr."""
    typer.echo(message, err=True)


def fail(
    exit_code: ExitCode, message: str, as_json: bool, details: Mapping[str, object] | None = None
) -> NoReturn:
    """Print an error on stderr and exit.

    Args:
        exit_code: The process exit code. Its name in lower case is the default error code.
        message: The cause and the remedy.
        as_json: Whether to also print an error envelope on stdout.
        details: More fields for the envelope's `error` object; may override `code`.
    """
    print_status(f"error: {message}")
    if as_json:
        error = {"code": exit_code.name.lower(), "message": message, **(details or {})}
        print_json({"ok": False, "error": error})
    raise typer.Exit(exit_code)


def exit_with_checks(checks: "Iterable[Check]", as_json: bool) -> NoReturn:
    """Print a `doctor` command's checks as they arrive, and exit with code 1 if any failed."""
    from collegium.common.system.checks import all_pass, format_checks

    results = []
    for check in checks:
        results.append(check)
        if not as_json:
            typer.echo(format_checks([check]))
    if as_json:
        print_json({"ok": all_pass(results), "data": {"checks": [check.model_dump() for check in results]}})
    raise typer.Exit(ExitCode.OK if all_pass(results) else ExitCode.FAILED)


@contextmanager
def progress_bars() -> Iterator[Callable[[str, int, int], None]]:
    """Show progress bars in a notebook or on stderr. If that is no terminal, print one line a minute.

    Yields:
        A function `update(label, completed, total)`; in a terminal, each label gets its own bar.
    """
    from rich.console import Console
    from rich.progress import Progress

    console = Console(stderr=True)
    if console.is_jupyter:
        with _notebook_bar() as show:
            yield show
        return
    if not console.is_terminal:
        yield _build_progress_log()
        return
    with Progress(console=console, transient=True) as bars:
        task_ids: dict[str, TaskID] = {}

        def update(label: str, completed: int, total: int) -> None:
            if label not in task_ids:
                task_ids[label] = bars.add_task(label)
            bars.update(task_ids[label], completed=completed, total=total)

        yield update


def _build_progress_log() -> Callable[[str, int, int], None]:
    due_s = time.monotonic() + _LOG_INTERVAL_S

    def update(label: str, completed: int, total: int) -> None:
        nonlocal due_s
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + _LOG_INTERVAL_S
            print_status(f"{label}: {completed:,} of {total:,}")

    return update


@contextmanager
def _notebook_bar() -> Iterator[Callable[[str, int, int], None]]:
    """Show the current stage as an HTML bar. Rich's own would need ipywidgets and its browser extension."""
    from IPython.display import display

    handle, due_s = display({"text/plain": ""}, raw=True, display_id=True), 0.0

    def update(label: str, completed: int, total: int) -> None:
        nonlocal due_s
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + _NOTEBOOK_REFRESH_S
            bar = f'<progress value="{completed}" max="{total}"></progress> {escape(label)}'
            handle.update({"text/html": bar}, raw=True)

    try:
        yield update
    finally:
        handle.update({"text/plain": ""}, raw=True)


def join_results(results: Sequence[CommandResult]) -> CommandResult:
    """Return the only result of a command that takes several subjects, or else all of them as `items`."""
    if len(results) == 1:
        return results[0]
    return CommandResult({"items": [each.data for each in results]}, "\n".join(each.text for each in results))


def list_result(items: Iterable[Item], format_item: Callable[[Item], str], if_empty: str) -> CommandResult:
    """Build the result of a `list` command: one line per item. Prints `if_empty` on stderr if there are none.

    Args:
        items: API response models. In JSON, amounts stay decimal strings, as in the API.
        format_item: Formats one item as a line.
        if_empty: Printed on stderr if there are no items, so that stdout stays empty.
    """
    models = list(items)
    if not models:
        print_status(if_empty)
    data = {"items": [model.model_dump(mode="json") for model in models]}
    return CommandResult(data, "\n".join(map(format_item, models)))


def result_command(
    command: Callable[..., CommandResult], translate_errors: ErrorTranslator = nullcontext
) -> Callable[..., None]:
    """Wrap a function that returns a `CommandResult` as a Typer command.

    The wrapper adds `--json`, prints the result, and turns expected errors into exit codes. It also injects
    dependencies, like FastAPI's `Depends`: a parameter `Annotated[T, factory]` receives the return value of
    `factory`, whose own parameters become options of the command.
    """
    factories: dict[str, Callable[..., object]] = {}
    options: dict[str, Parameter] = {}
    for name, parameter in signature(command).parameters.items():
        match get_args(parameter.annotation):
            case (_, factory) if callable(factory):
                factories[name] = factory
                options |= signature(factory).parameters
            case _:
                options[name] = parameter
    options["as_json"] = Parameter("as_json", Parameter.KEYWORD_ONLY, default=False, annotation=JsonOption)

    def run(**values: object) -> None:
        as_json = bool(values["as_json"])
        with exit_on_error(translate_errors, as_json):
            dependencies = {name: _call(factory, values) for name, factory in factories.items()}
            result = _call(command, values | dependencies)
        if as_json:
            print_json({"ok": True, "data": result.data})
        elif result.text:
            typer.echo(result.text)

    keywords = [option.replace(kind=Parameter.KEYWORD_ONLY) for option in options.values()]
    run.__signature__ = Signature(keywords)  # type: ignore[attr-defined]
    run.__doc__ = command.__doc__
    return run


class CommandGroup(typer.Typer):
    """A Typer app whose commands can return a `CommandResult`. Those run inside `translate_errors`."""

    def __init__(self, translate_errors: ErrorTranslator = nullcontext, **options: Any) -> None:
        super().__init__(no_args_is_help=True, add_completion=False, **options)
        self._translate_errors = translate_errors

    def add_group(self, name: str, description: str) -> "CommandGroup":
        """Add a subgroup that translates the same errors, and return it."""
        group = CommandGroup(self._translate_errors, name=name, help=description)
        self.add_typer(group)
        return group

    def result_command(self, name: str) -> Callable[[_Command], _Command]:
        """Return a decorator that registers a function as `name`, wrapped with `result_command`.

        The function itself is returned unchanged, so that another command can call it.
        """

        def register(command: _Command) -> _Command:
            self.command(name)(result_command(command, self._translate_errors))
            return command

        return register


@contextmanager
def exit_on_error(translate_errors: ErrorTranslator = nullcontext, as_json: bool = False) -> Iterator[None]:
    """Print a command, hub or protocol error of the block or decorated command, and exit with its code."""
    try:
        with translate_errors():
            yield
    except CommandError as error:
        fail(error.exit_code, str(error), as_json, {"code": error.code, **error.details})
    except ProtocolError as error:
        fail(ExitCode.BAD_INPUT, str(error), as_json, {"code": error.code})
    except HubError as error:
        exit_code = ExitCode.FAILED
        if isinstance(error, HubRejectedError) and 400 <= error.status < 500:
            exit_code = ExitCode.REFUSED if error.status in _REFUSAL_STATUSES else ExitCode.BAD_INPUT
        fail(exit_code, str(error), as_json, {"code": error.code})


def _call(function: Callable[..., Any], values: Mapping[str, object]) -> Any:
    return function(**{name: values[name] for name in signature(function).parameters})
