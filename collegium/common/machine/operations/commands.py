"""Builds the commands of a machine's operations.

When root runs one, it first reads the caller's files, and then becomes the service's user for good. So root
never opens a path that this user controls, and this user needs no access to the caller's files.
"""

import json
import re
import shutil
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from enum import Enum
from functools import cached_property, partial
from inspect import Parameter, Signature, cleandoc
from pathlib import Path
from types import GenericAlias, NoneType
from typing import TYPE_CHECKING, Annotated, Any, Literal, get_args, get_origin

import click
import typer
from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import (
    NOTIFY_HELP,
    CommandError,
    CommandGroup,
    CommandResult,
    bad_input,
    exit_with_checks,
    print_status,
)
from collegium.common.machine.commands import ConfigOption, call_as_owner
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    LocalOnly,
    Operation,
    Upload,
    call_by_name,
    find_inputs,
    get_input,
)
from collegium.common.system.checks import DoctorReport
from collegium.common.system.files import locked_folder
from collegium.common.system.privileges import become_owner
from collegium.common.system.settings_file import Machine, find_settings
from contracts.audit.log import AuditOutcome
from contracts.sanitize import describe_validation_error

if TYPE_CHECKING:
    from collegium.common.machine.api.store import ApiStore
    from collegium.common.web.audit_context import AuditContext
    from collegium.common.web.pagination import Paging

Yes = Annotated[bool, LocalOnly("Do not ask for confirmation.")]
Notify = Annotated[bool, LocalOnly(NOTIFY_HELP)]
_STAGING_FOLDER = "staging"
_USAGE_WORD = re.compile(r"(--[a-z-]+)(?: ([A-Z_]+))?|(\[)?([A-Z_]+)")


def add_commands(
    app: CommandGroup,
    role: Machine,
    operations: Iterable[Operation],
    load: Callable[[Path], object],
    summaries: Mapping[str, str],
) -> None:
    """Add the commands of a machine's operations to its group.

    Args:
        app: The group.
        role: The kind of machine.
        operations: Its operations.
        load: Reads the machine, given its settings file.
        summaries: The first line of help of each command that several operations share.
    """
    forms = defaultdict(list)
    for operation in operations:
        if operation.command is not None:
            forms[operation.command.split()[0]].append(_CommandForm(role, operation, load))
    for name, shared in forms.items():
        app.result_command(name)(_build_command(shared, summaries[name] if len(shared) > 1 else None))


def confirm(action: str) -> None:
    """Ask at the terminal, and raise `CommandError` unless the operator types yes."""
    typer.echo(f"Type yes to {action}: ", nl=False, err=True)
    if sys.stdin.readline().strip().lower() != "yes":
        raise CommandError("nothing was changed; scripts can pass --yes", exit_code=ExitCode.REFUSED)


def delete_abandoned_files(settings_file: Path) -> None:
    """Delete the copies of callers' files that killed commands have left. They may hold records."""
    if (staging := settings_file.with_name(_STAGING_FOLDER)).exists():
        with locked_folder(staging):
            _delete_abandoned(staging)


def _delete_abandoned(staging: Path) -> None:
    for earlier in list(staging.iterdir()):
        if not earlier.is_dir():
            earlier.unlink(missing_ok=True)
        # A running command has locked its folder.
        with suppress(BlockingIOError, FileNotFoundError), locked_folder(earlier, blocking=False):
            shutil.rmtree(earlier)


class LocalCaller(Caller):
    """A command, or a service that acts by itself."""

    @cached_property
    def store(self) -> "ApiStore":
        """The machine's audit log and tokens."""
        from collegium.common.machine.api.store import ApiStore

        return ApiStore(self.settings_file.resolve(strict=True))

    @property
    def paging(self) -> "Paging":
        """All items."""
        from collegium.common.web.pagination import Paging

        return Paging("", sys.maxsize, None)

    def audit(self, action: str, outcome: AuditOutcome, reason: str | None, detail: str | None) -> int:
        """Append the row as the service's user, even if this process stays root."""
        return call_as_owner(self.settings_file, int, partial(super().audit, action, outcome, reason, detail))

    def build_audit_context(self, action: str) -> "AuditContext":
        """Name the current Unix user."""
        from collegium.common.web.audit_context import build_local_context

        return build_local_context(action)

    def finish(self, work: Deferred[Any], row: int | None) -> Any:
        """Run the work at once."""
        return work.run(print_status)


class _CallersFile:
    """An `IncomingFile` that is opened at once. A folder is not copied: the service's user must read it."""

    def __init__(self, path: Path, staging: Path) -> None:
        self._staging, self._name, self._context = staging, path.name, click.get_current_context()
        self._saved = path if path.is_dir() else None
        self._source = None if self._saved else self._context.with_resource(path.open("rb"))

    def save(self, max_bytes: int = sys.maxsize) -> Path:
        if self._saved is None:
            assert self._source is not None
            self._saved = self._create_folder(self._context.with_resource(ExitStack())) / self._name
            with self._saved.open("wb") as copy:
                shutil.copyfileobj(self._source, copy)
        return self._saved

    def _create_folder(self, stack: ExitStack) -> Path:
        self._staging.mkdir(mode=0o700, exist_ok=True)
        with locked_folder(self._staging):
            _delete_abandoned(self._staging)
            stack.enter_context(locked_folder(folder := Path(tempfile.mkdtemp(dir=self._staging))))
        stack.callback(shutil.rmtree, folder)
        return folder


@dataclass(frozen=True)
class _CommandWord:
    """An argument or option, and the input that it sets. A flag that only selects a form has none."""

    flag: str | None
    parameter: Parameter | None
    help: str
    selects: bool = False
    """Whether the usage line demands it."""

    @property
    def key(self) -> str:
        """Its name as a parameter of the Typer command."""
        name = self.flag or self.parameter.name  # type: ignore[union-attr]
        return name.partition("/")[0].removeprefix("--").replace("-", "_")

    @property
    def label(self) -> str:
        """Its name for the user."""
        return self.flag or self.key.upper()

    @property
    def is_required(self) -> bool:
        """Whether its form cannot run without it."""
        return self.selects or (self.parameter is not None and self.parameter.default is Parameter.empty)

    def declare(self, *, is_required: bool) -> Parameter:
        """Describe it to Typer. Unless it is given, its value is None, or False for a plain flag."""
        kind, default = self._find_kind(), self.parameter and self.parameter.default
        options: dict[str, Any] = {"help": self.help, "show_default": False}
        if kind is not bool and default not in (None, Parameter.empty, (), "") and not self._is_converted():
            options["show_default"] = str(default)
        if kind is Path and self.parameter and not self._is_converted():
            # Exempts it from the check that only root controls it.
            options |= {"readable": False, "resolve_path": True}
        info = typer.Option(self.flag, **options) if self.flag else typer.Argument(**options)
        unset = False if kind is bool and "/" not in self.label else None
        return Parameter(
            self.key,
            Parameter.KEYWORD_ONLY,
            annotation=Annotated[kind, info],
            default=Parameter.empty if is_required else unset,
        )

    def convert(self, value: Any, find_staging: Callable[[], Path]) -> object:
        """Return the input's value for what was typed. This reads the caller's files."""
        assert self.parameter is not None
        mark = get_input(self.parameter)
        if isinstance(mark, Upload):
            return _CallersFile(value, find_staging())
        if mark.read is not None:
            return list(map(mark.read, value)) if isinstance(value, list) else mark.read(value)
        if mark.parse is not None:
            value = mark.parse(value)
        elif self.parameter.name.endswith("digest") and re.fullmatch("(0x)?[0-9a-fA-F]{64}", value):
            # `sha256sum` prints one without the 0x.
            value = "0x" + value.lower().removeprefix("0x")
        try:
            return TypeAdapter(self.parameter.annotation).validate_python(None if value == "" else value)
        except ValidationError as error:
            raise bad_input(f"{self.label}: {describe_validation_error(error, 'its value')}") from None

    def _is_converted(self) -> bool:
        assert self.parameter is not None
        mark = get_input(self.parameter)
        return isinstance(mark, Upload) or bool(mark.read or mark.parse)

    def _find_kind(self) -> Any:
        if self.parameter is None:
            return bool
        if isinstance(mark := get_input(self.parameter), LocalOnly) and mark.is_repeatable:
            return list[Path]
        if self._is_converted():
            return str if mark.parse else Path
        return _simplify_type(self.parameter.annotation)


class _CommandForm:
    """One operation's use of a command."""

    def __init__(self, role: Machine, operation: Operation, load: Callable[[Path], object]) -> None:
        self._role, self._operation, self._load = role, operation, load
        self.usage, self.help = str(operation.command), cleandoc(operation.function.__doc__ or "")
        self.words = {word.key: word for word in self._list_words()}
        self.selectors = {key for key, word in self.words.items() if word.selects}

    def _list_words(self) -> Iterator[_CommandWord]:
        inputs = dict(self._operation.inputs)
        for hook in filter(None, (self._operation.ask, self._operation.save)):
            inputs |= find_inputs(hook)
        summary = self.help.partition("\n")[0].partition(". ")[0].rstrip(".") + "."
        for flag, value, bracket, argument in _USAGE_WORD.findall(self.usage):
            parameter = inputs.pop((value or argument).lower()) if value or argument else None
            about = summary if flag or parameter is None else get_input(parameter).help
            yield _CommandWord(flag or None, parameter, about, selects=not bracket)
        for name, parameter in inputs.items():
            if (mark := get_input(parameter)).has_option:
                flag = mark.flag or "--" + (mark.alias or name).replace("_", "-")
                if parameter.default is True:
                    flag += "/--no-" + flag.removeprefix("--")
                yield _CommandWord(flag, parameter, mark.help)

    def describe(self) -> str:
        """Return its paragraphs in the help of a shared command."""
        options = (each for each in self.words.values() if each.flag and not each.selects)
        words = [each.label if each.is_required else f"[{each.label}]" for each in options]
        return f"`{' '.join([self.usage, *words])}`: {self.help}"

    def run(self, given: Mapping[str, Any], config: Path | None, as_json: bool) -> CommandResult:
        """Run the operation with what was typed."""
        operation, find_file = self._operation, partial(find_settings, self._role, config)
        arguments = {name: each.default for name, each in operation.inputs.items()}
        for key, word in self.words.items():
            if word.parameter is None:
                continue
            if key in given:
                value = word.convert(given[key], lambda: find_file().with_name(_STAGING_FOLDER))
            elif word.is_required:
                raise bad_input(f"`{self.usage}` needs {word.label}", "bad_usage")
            else:
                value = word.parameter.default
            arguments[word.parameter.name] = value
        if not (operation.takes(self._role) or operation.takes("caller")):
            # It concerns only the caller's own files, so it needs no installation.
            arguments["result"] = call_by_name(operation.function, arguments)
        elif operation.save is not None:
            # Root stays root, to write the caller's files, so a child becomes the service's user.
            perform = partial(self._perform, file := find_file(), arguments)
            result = call_as_owner(file, operation.result_type, lambda: perform()["result"])
            return call_by_name(operation.save, arguments | {"result": result, "settings_file": file})
        else:
            become_owner(file := find_file())
            arguments = self._perform(file, arguments)
        if isinstance(result := arguments["result"], DoctorReport):
            exit_with_checks(result.checks, as_json)
        output = operation.output
        text = output.format(**arguments) if isinstance(output, str) else call_by_name(output, arguments)
        return CommandResult(_to_data(result), text)

    def _perform(self, file: Path, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the final arguments, with the `result`."""
        operation, caller = self._operation, LocalCaller(self._role, file, None)
        if operation.takes(self._role):
            arguments = arguments | {self._role: self._load(file)}
        if operation.ask is not None:
            arguments = {**arguments, **call_by_name(operation.ask, arguments)}
        return arguments | {"result": operation.perform(caller, **arguments)}


def _build_command(forms: Sequence[_CommandForm], summary: str | None) -> Callable[..., CommandResult]:
    def command(config: Path | None, as_json: bool, **values: Any) -> CommandResult:
        given = {
            key: value for key, value in values.items() if value is not declared[key].default and value != []
        }
        return _select_form(forms, given).run(given, config, as_json)

    declared: dict[str, Parameter] = {}
    for word in (word for form in forms for word in form.words.values()):
        is_required = all(word.key in each.words and each.words[word.key].is_required for each in forms)
        declared.setdefault(word.key, word.declare(is_required=is_required))
    declared["config"] = Parameter("config", Parameter.KEYWORD_ONLY, annotation=ConfigOption, default=None)
    declared["as_json"] = Parameter("as_json", Parameter.KEYWORD_ONLY)
    command.__signature__ = Signature(list(declared.values()))  # type: ignore[attr-defined]
    command.__doc__ = (
        "\n\n".join([summary, *(each.describe() for each in forms)]) if summary else forms[0].help
    )
    return command


def _select_form(forms: Sequence[_CommandForm], given: Mapping[str, object]) -> _CommandForm:
    """Return the only form that takes all that was given, and demands nothing else of its usage line."""
    fitting = [each for each in forms if each.selectors <= given.keys() <= each.words.keys()]
    if not fitting:
        usages = "".join(f"\n  {each.describe().partition(':')[0].strip('`')}" for each in forms)
        raise bad_input(f"these arguments do not go together; use one of:{usages}", "bad_usage")
    return max(fitting, key=lambda each: len(each.selectors))


def _simplify_type(annotation: Any) -> Any:
    """Return the type that Typer parses. Pydantic checks the rest, as it does for a request."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (list, Sequence):
        return GenericAlias(list, _simplify_type(arguments[0]))
    if origin not in (None, Literal):  # Annotated, or a union
        return _simplify_type(next(each for each in arguments if each is not NoneType))
    is_known = annotation in (bool, int, float, Path) or (origin is None and issubclass(annotation, Enum))
    return annotation if is_known else str


def _to_data(result: object) -> Mapping[str, Any]:
    """Return what the route would respond with."""
    if isinstance(result, BaseModel):
        return dict(json.loads(result.model_dump_json(by_alias=True)))
    return dict(to_jsonable_python(result or {}))
