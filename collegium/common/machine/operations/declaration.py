'''The declaration of an operation, and the one wrapper through which its route and its command run it.

Example:
    @Operation(
        route="DELETE /v1/datasets/{name}",
        command="dataset --delete NAME",
        scope=Scope.OPERATE,
        audit="delete data set {name}",
        output="{name} is deleted.",
    )
    def delete_dataset(hospital: Hospital, name: Annotated[DatasetName, InUrl("The data set.")]) -> None:
        """Delete a data set's records."""
        hospital.delete_dataset(name)

An operation's functions get their arguments by name, like pytest's fixtures: its inputs, the `caller`, and
the loaded `hospital` or `node`. A dataclass whose fields are inputs can stand for several of them.
'''

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass, is_dataclass, replace
from functools import cached_property, partial
from inspect import Parameter, signature
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeVar, get_args, get_origin

from pydantic import TypeAdapter
from pydantic_core import to_jsonable_python

from collegium.common.cli.output import CommandResult, print_status
from collegium.common.machine.api.tokens import Scope, Token
from collegium.common.machine.errors import translate_errors
from collegium.common.system.settings_file import Machine
from contracts.audit.log import AuditOutcome
from contracts.sanitize import sanitize_line

if TYPE_CHECKING:
    # Every command imports the declarations, and `start` must not keep FastAPI or SQLAlchemy in memory.
    from collegium.common.machine.api.store import ApiStore
    from collegium.common.web.audit_context import AuditContext
    from collegium.common.web.pagination import Paging

_T = TypeVar("_T")
_EMERGENCY_AUDIT_WAIT_S = 1.0


@dataclass(frozen=True)
class Input:
    """Marks a parameter, in `Annotated`, as the caller's to give. The subclass says how a request gives it.

    Attributes:
        help: Its description, for both the API and the command.
        alias: Its name in requests and as an option, if not the parameter's.
        flag: Its option, if not its name.
        parse: Converts the option's text to the value.
        read: Makes the option name a file, and converts that to the value. It runs before root gives up its
            privileges, so the service's user need not have access.
        has_option: False if `Operation.ask` provides the value to the command.
    """

    help: str
    _: KW_ONLY
    alias: str | None = None
    flag: str | None = None
    parse: Callable[[str], object] | None = None
    read: Callable[[Path], object] | None = None
    has_option: bool = True


@dataclass(frozen=True)
class InUrl(Input):
    """A path parameter if the route names it, and otherwise a query parameter."""


@dataclass(frozen=True)
class InBody(Input):
    """A member of the JSON body, or the whole body if it is a `dict`.

    Attributes:
        is_personal: It lists records or patients, so the audit log gets only its length.
    """

    is_personal: bool = False


@dataclass(frozen=True)
class Upload(Input):
    """An `IncomingFile`: the request's body, or a file that the command names.

    Attributes:
        is_local: Only the command takes it, because the body is used for another.
    """

    is_local: bool = False


@dataclass(frozen=True)
class LocalOnly(Input):
    """An option that the route lacks. No request can name a path on the machine, or carry a key.

    Without `read`, a `Path` is opened by the service's user.

    Attributes:
        is_repeatable: The option can be repeated, and `read` applies to each file.
    """

    is_repeatable: bool = False


class IncomingFile(Protocol):
    """A caller's file. Nothing is stored until the audited operation, or a command's `ask`, saves it."""

    def save(self, max_bytes: int = ...) -> Path:
        """Return a private copy, which is deleted when the operation ends. `max_bytes` limits a request."""


@dataclass(frozen=True)
class Deferred(Generic[_T]):
    """The slow rest of an operation. A command runs it at once, and the API as a job.

    Attributes:
        run: A picklable function. It takes a function that reports progress.
    """

    run: Callable[[Callable[[str], None]], _T]


@dataclass
class AuditedChange:
    """A change whose start is in the audit log.

    Attributes:
        row: The number of that row. None in an emergency, which does not wait for it.
        result: What the log keeps of the result, as JSON.
        is_job: The change goes on as a job, which logs its own outcome.
    """

    row: int | None = None
    result: str | None = None
    is_job: bool = False


@dataclass
class Caller(ABC):
    """Whoever runs an operation: a request with a token, or a command, which has none and may do anything."""

    role: Machine
    settings_file: Path
    token: Token | None

    @property
    def is_local(self) -> bool:
        """Whether it is a command on the machine."""
        return self.token is None

    @property
    @abstractmethod
    def store(self) -> "ApiStore":
        """The machine's audit log and tokens."""

    @property
    @abstractmethod
    def paging(self) -> "Paging":
        """The wanted page of an operation that returns a `ListPage`. A command wants all items."""

    @property
    def expected_etags(self) -> frozenset[str] | None:
        """The values of `Operation.etag` that a change may replace; None for any."""
        return None

    def has_scope(self, scope: Scope) -> bool:
        """Return whether it may do what needs this scope."""
        return self.token is None or self.token.scope.includes(scope)

    def audit(self, action: str, outcome: AuditOutcome, reason: str | None, detail: str | None) -> int:
        """Append a row about this caller's action to the audit log, and return its number."""
        return self.store.audit(replace(self.build_audit_context(action), reason=reason), outcome, detail)

    def audit_or_warn(
        self, action: str, outcome: AuditOutcome, reason: str | None = None, detail: str | None = None
    ) -> None:
        """Like `audit`, but only warn if the log is locked or broken."""
        try:
            self.audit(action, outcome, reason, detail)
        except Exception as error:  # Whatever is wrong with the log, the caller must go on.
            print_status(f"warning: the audit log lacks that `{action}` was {outcome}: {error}")

    @contextmanager
    def audited(
        self, action: str, inputs: str | None = None, *, is_emergency: bool = False
    ) -> Iterator[AuditedChange]:
        """Log a change as `started` before the block, and as `done` or `refused` after it.

        Args:
            action: The audit log's text.
            inputs: What the log keeps of the inputs, as JSON.
            is_emergency: Wait at most a second for each row. Otherwise the block runs only after the first.
        """
        change, writer, write = AuditedChange(), ThreadPoolExecutor(1), partial(self.audit_or_warn, action)

        def write_in_time(outcome: AuditOutcome, reason: str | None, detail: str | None) -> None:
            wait([writer.submit(write, outcome, reason, detail)], _EMERGENCY_AUDIT_WAIT_S)

        if is_emergency:
            write_in_time("started", None, inputs)
        else:
            change.row = self.audit(action, "started", None, inputs)
        finish = write_in_time if is_emergency else write
        try:
            yield change
        except BaseException as error:
            finish("refused", str(getattr(error, "code", "failed")), None)
            raise
        if not change.is_job:
            finish("done", None, change.result)

    @abstractmethod
    def build_audit_context(self, action: str) -> "AuditContext":
        """Return who does this action, for the audit log."""

    @abstractmethod
    def finish(self, work: Deferred[Any], row: int | None) -> Any:
        """Run the slow rest of the operation that has this audit row, or start it and return its job."""


@dataclass(frozen=True, kw_only=True)
class Operation:
    """Declares the decorated function as an operation. Its docstring describes both route and command.

    Attributes:
        route: The method and the path. None if the operation needs a key or a path from its caller.
        command: The usage line. Words in capitals are inputs, and brackets make one optional. Operations
            that share a command differ in the rest of that line, as `git tag` and `git tag --delete NAME` do.
            All other inputs become options. None for a view that only programs need. With neither route
            nor command, the machine's own code performs the operation, as a `LocalCaller`.
        scope: What a token needs.
        for_reviewers: The scope `review` is enough too.
        audit: The audit log's text, with inputs in braces. None if the operation changes nothing.
        audit_result: Selects what the log keeps of the result.
        is_emergency: It runs even if the audit log is locked or broken. It has no rate limit, and waits for
            no other request.
        status: The HTTP status of success, if the return type does not imply it.
        etag: Derives the response's `ETag` from the result.
        ask: The command's dialogue before the operation. It changes nothing, and returns the arguments that a
            request has to bring, such as the digest of what was shown. Its own inputs become options too.
        output: What the command prints: a text with the `result` and other arguments in braces, or a
            function of those.
        save: Instead of `output`: writes the `result` to the caller's files, with the caller's privileges.
        function: The decorated function.
    """

    route: str | None
    command: str | None
    scope: Scope = Scope.POLICY
    for_reviewers: bool = False
    audit: str | None = None
    audit_result: Callable[[Any], object] | None = None
    is_emergency: bool = False
    status: int | None = None
    etag: Callable[[Any], str] | None = None
    ask: Callable[..., Mapping[str, object]] | None = None
    output: str | Callable[..., str] = ""
    save: Callable[..., CommandResult] | None = None
    function: Callable[..., Any] = NotImplemented

    def __call__(self, function: Callable[..., Any]) -> Self:
        """Return the operation. It replaces the function, so that nobody can call that without `perform`."""
        return replace(self, function=function)

    @property
    def name(self) -> str:
        """The function's name, which is the OpenAPI operation ID and the kind of its job."""
        return self.function.__name__

    @cached_property
    def inputs(self) -> dict[str, Parameter]:
        """The function's parameters that are marked as an `Input`."""
        return find_inputs(self.function)

    @property
    def is_deferred(self) -> bool:
        """Whether the function returns a `Deferred`."""
        return get_origin(signature(self.function).return_annotation) is Deferred

    @property
    def result_type(self) -> Any:
        """The type of the result, once any `Deferred` has run."""
        returned = signature(self.function).return_annotation
        return get_args(returned)[0] if self.is_deferred else returned

    def takes(self, name: str) -> bool:
        """Return whether the function has this parameter."""
        return name in signature(self.function).parameters

    def perform(self, caller: Caller, **arguments: Any) -> Any:
        """Run the operation for a caller who may do so. If it cannot be audited first, it does not run."""
        arguments = {name: each.default for name, each in self.inputs.items()} | arguments
        # A job's ID is the number of its audit row, so it has one even if it changes nothing.
        is_job = self.is_deferred and not caller.is_local
        if self.audit is None and not is_job:
            return self._run(caller, arguments, None)
        action = sanitize_line((self.audit or self.name).format(**arguments))
        with caller.audited(action, self._describe(arguments), is_emergency=self.is_emergency) as change:
            with translate_errors():
                result = self._run(caller, arguments, change.row)
            change.is_job = is_job
            if self.audit_result and not is_job:
                change.result = _to_json(self.audit_result(result))
        return result

    def describe_job_result(self, data: object) -> str | None:
        """Return what the audit log keeps of a job's result, which arrives as JSON data."""
        if self.audit_result is None:
            return None
        return _to_json(self.audit_result(TypeAdapter(self.result_type).validate_json(json.dumps(data))))

    def _run(self, caller: Caller, arguments: Mapping[str, object], row: int | None) -> Any:
        result = call_by_name(self.function, {**arguments, "caller": caller})
        return caller.finish(result, row) if self.is_deferred else result

    def _describe(self, arguments: Mapping[str, Any]) -> str | None:
        """Return the given inputs as JSON, without keys, records and the contents of files."""
        logged = {}
        for name, parameter in self.inputs.items():
            if (value := arguments[name]) == parameter.default:
                continue
            mark = get_input(parameter)
            if isinstance(mark, InBody) and mark.is_personal:
                value = len(value)
            elif isinstance(mark, Upload) or (isinstance(mark, LocalOnly) and mark.read):
                value = "a file"
            logged[name] = value
        return _to_json(logged) if logged else None


def collect_operations(*modules: ModuleType) -> tuple[Operation, ...]:
    """Return the operations that these modules declare, in order."""
    return tuple(each for module in modules for each in vars(module).values() if isinstance(each, Operation))


def find_inputs(function: Callable[..., object]) -> dict[str, Parameter]:
    """Return a function's parameters that are marked as an `Input`, also those within a dataclass."""
    found: dict[str, Parameter] = {}
    for name, parameter in signature(function).parameters.items():
        if _is_bundle(parameter):
            found |= find_inputs(parameter.annotation)
        elif any(isinstance(each, Input) for each in get_args(parameter.annotation)):
            found[name] = parameter
    return found


def get_input(parameter: Parameter) -> Input:
    """Return the mark of a parameter from `find_inputs`."""
    return next(each for each in get_args(parameter.annotation) if isinstance(each, Input))


def call_by_name(function: Callable[..., _T], values: Mapping[str, object]) -> _T:
    """Call a function with those of the values that it has parameters for."""
    arguments = {}
    for name, parameter in signature(function).parameters.items():
        if name in values:
            arguments[name] = values[name]
        elif _is_bundle(parameter):
            arguments[name] = call_by_name(parameter.annotation, values)
    return function(**arguments)


def _is_bundle(parameter: Parameter) -> bool:
    return isinstance(parameter.annotation, type) and is_dataclass(parameter.annotation)


def _to_json(value: object) -> str:
    return json.dumps(to_jsonable_python(value))
