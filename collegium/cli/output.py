"""How commands answer: one JSON envelope on stdout with ``--json``, words for people on stderr, exit codes.

Exit codes: 0 done, 1 failed, 2 bad usage or input, 3 refused or not allowed, 4 timed out.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import wraps
from inspect import Parameter, Signature, isfunction, signature
from typing import TYPE_CHECKING, Annotated, Any, NoReturn, ParamSpec, TypeVar, get_args

import typer

from collegium.client.errors import HubError, HubRejectedError
from contracts.errors import ProtocolError

if TYPE_CHECKING:
    from contracts.api.base import ResponseModel as Answered

_REFUSED = (401, 403, 409, 412)


class ExitCode(IntEnum):
    """What a command's exit code says."""

    DONE = 0
    FAILED = 1
    BAD_INPUT = 2
    REFUSED = 3
    TIMED_OUT = 4


class CommandError(Exception):
    """A command cannot do its work; the message says what to do next."""

    def __init__(self, message: str, *, code: str = "failed", exit_code: ExitCode = ExitCode.FAILED) -> None:
        super().__init__(message)
        self.code = code
        self.exit_code = exit_code


def bad_input(message: str, code: str) -> CommandError:
    """What a command raises for wrong usage or input."""
    return CommandError(message, code=code, exit_code=ExitCode.BAD_INPUT)


JsonOption = Annotated[bool, typer.Option("--json", help="Answer with one JSON envelope on stdout.")]


@dataclass(frozen=True)
class CommandResult:
    """What a command has to say: facts for programs, one sentence for people."""

    data: Mapping[str, Any]
    text: str


Item = TypeVar("Item", bound="Answered")
Parameters = ParamSpec("Parameters")


def result_command(command: Callable[..., CommandResult]) -> Callable[..., None]:
    """Make a function that gives an ``CommandResult`` a command, which also takes ``--json``.

    A parameter ``Annotated[Thing, make]`` gets what the function ``make`` gives; in its place, the command
    line has the options of ``make``.
    """
    makers: dict[str, Callable[..., object]] = {}
    options: dict[str, Parameter] = {}
    for name, parameter in signature(command).parameters.items():
        match get_args(parameter.annotation):
            case (_, make) if isfunction(make):
                makers[name] = make
                options |= signature(make).parameters
            case _:
                options[name] = parameter
    options["as_json"] = Parameter("as_json", Parameter.KEYWORD_ONLY, default=False, annotation=JsonOption)

    def run(**given: object) -> None:
        as_json = bool(given["as_json"])
        try:
            made = {name: _call(make, given) for name, make in makers.items()}
            answer = _call(command, given | made)
        except (CommandError, HubError) as error:
            _fail(error, as_json)
        except ProtocolError as error:
            _fail(bad_input(str(error), error.code), as_json)
        print_status(answer.words)
        if as_json:
            typer.echo(json.dumps({"ok": True, "data": answer.data}))

    by_name = [option.replace(kind=Parameter.KEYWORD_ONLY) for option in options.values()]
    run.__signature__ = Signature(by_name)  # type: ignore[attr-defined]
    run.__doc__ = command.__doc__
    return run


def _call(function: Callable[..., Any], given: Mapping[str, object]) -> Any:
    return function(**{name: given[name] for name in signature(function).parameters})


class CommandGroup(typer.Typer):
    """A group of commands."""

    def result_command(self, name: str) -> Callable[[Callable[..., CommandResult]], object]:
        """A decorator that adds a command as ``result_command`` makes it."""
        return lambda command: self.command(name)(result_command(command))


def exit_on_error(command: Callable[Parameters, None]) -> Callable[Parameters, None]:
    """Make a function that runs until it is stopped a command."""

    @wraps(command)
    def run(*arguments: Parameters.args, **options: Parameters.kwargs) -> None:
        try:
            command(*arguments, **options)
        except CommandError as error:
            _fail(error, as_json=False)

    return run


def list_result(answers: Iterable[Item], line: Callable[[Item], str], if_none: str) -> CommandResult:
    """The hub's answers, a line each; in the envelope amounts are decimal strings, as in the API."""
    found = list(answers)
    items = [answer.model_dump(mode="json") for answer in found]
    return CommandResult({"items": items}, "\n".join(map(line, found)) or if_none)


def print_status(words: str) -> None:
    """Tell people something."""
    typer.echo(words, err=True)


def _fail(error: CommandError | HubError, as_json: bool) -> NoReturn:
    if isinstance(error, HubError):
        error = _of_hub(error)
    typer.echo(f"error: {error}", err=True)
    if as_json:
        typer.echo(json.dumps({"ok": False, "error": {"code": error.code, "message": str(error)}}))
    raise typer.Exit(error.exit_code)


def _of_hub(error: HubError) -> CommandError:
    """What the hub did not do, with the exit code that says why."""
    exit_code = ExitCode.FAILED
    if isinstance(error, HubRejectedError) and 400 <= error.status < 500:
        exit_code = ExitCode.REFUSED if error.status in _REFUSED else ExitCode.BAD_INPUT
    return CommandError(str(error), code=error.code, exit_code=exit_code)
