"""Builds the REST routes of a machine's operations.

The return type decides the response: `Deferred` is 202 with a job, `None` is 204, `ListPage` is paginated,
and `Path` or `bytes` is a download.
"""

import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from inspect import Parameter, Signature
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin

import anyio
import fastapi
from fastapi import APIRouter, Body, Query, Request, Response
from fastapi.responses import FileResponse
from pydantic import ConfigDict, Field, create_model

from collegium.common.machine.api.routing import create_router
from collegium.common.machine.api.store import ApiJob, ApiStore
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    InBody,
    InUrl,
    Operation,
    Upload,
    get_input,
)
from collegium.common.system.checks import MIN_FREE_BYTES
from collegium.common.system.settings_file import Machine
from collegium.common.web.audit_context import AuditContext
from collegium.common.web.body_limits import BODY_TIMEOUT_S
from collegium.common.web.errors import RequestTimeoutError, TooLargeError
from collegium.common.web.pagination import Paging, PagingDep
from collegium.common.web.preconditions import ExpectedVersions, entity_tag
from contracts.api.base import ListPage

_BINARY_TYPE = "application/octet-stream"
_BINARY = {_BINARY_TYPE: {"schema": {"type": "string", "format": "binary"}}}
_EMERGENCY_THREADS = anyio.CapacityLimiter(2)
"""Other requests may occupy all of the shared threads."""


def build_routers(
    role: Machine, operations: Iterable[Operation], load: Callable[[Path], object]
) -> list[APIRouter]:
    """Return a router for each operation that has a route. `load` reads the machine for each request."""
    return [_OperationRoute(role, each, load).build_router() for each in operations if each.route]


@dataclass
class _RestCaller(Caller):
    """A request. `uploads` deletes its files when the request ends, or the job that it has started."""

    request: Request
    operation: Operation
    requested_page: Paging | None
    if_match: frozenset[str] | None
    uploads: ExitStack = field(default_factory=ExitStack)

    @property
    def store(self) -> ApiStore:
        store: ApiStore = self.request.app.state.store
        return store

    @property
    def paging(self) -> Paging:
        assert self.requested_page is not None, "only an operation that returns a ListPage has pages"
        return self.requested_page

    @property
    def expected_etags(self) -> frozenset[str] | None:
        return self.if_match

    def build_audit_context(self, action: str) -> AuditContext:
        context: AuditContext = self.request.state.audit_context
        return replace(context, action=partial(replace, context.action(), operation=action))

    def finish(self, work: Deferred[Any], row: int | None) -> ApiJob:
        assert row is not None, "a job's ID is the number of its audit row"
        job, uploads = ApiJob(id=row, kind=self.operation.name), self.uploads.pop_all()
        try:
            self.request.app.state.jobs.start(
                job, work.run, uploads.close, self.operation.describe_job_result
            )
        except BaseException:
            uploads.close()
            raise
        return job


@dataclass(frozen=True)
class _RequestBody:
    """A request's body as an `IncomingFile`."""

    caller: _RestCaller

    def save(self, max_bytes: int = sys.maxsize) -> Path:
        file = Path(self.caller.uploads.enter_context(tempfile.TemporaryDirectory()), "upload")
        # Leave room for the converted records, and for the machine's own work.
        room_bytes = max(0, shutil.disk_usage(file.parent).free - MIN_FREE_BYTES) // 2
        anyio.from_thread.run(self._receive, file, min(max_bytes, room_bytes))
        return file

    async def _receive(self, path: Path, max_bytes: int) -> None:
        size_bytes = 0
        with path.open("wb") as file, anyio.move_on_after(BODY_TIMEOUT_S) as timeout:
            async for chunk in self.caller.request.stream():
                if (size_bytes := size_bytes + len(chunk)) > max_bytes:
                    raise TooLargeError(f"there is room for a file of only {max_bytes} bytes")
                await anyio.to_thread.run_sync(file.write, chunk)
                timeout.deadline = anyio.current_time() + BODY_TIMEOUT_S
        if timeout.cancelled_caught:
            raise RequestTimeoutError(f"no data arrived for {BODY_TIMEOUT_S:.0f} s")


class _OperationRoute:
    """Describes an operation to FastAPI, and responds to its requests."""

    def __init__(self, role: Machine, operation: Operation, load: Callable[[Path], object]) -> None:
        self._role, self._operation, self._load = role, operation, load
        self._method, self._path = str(operation.route).split()
        marks = [(each, get_input(each)) for each in operation.inputs.values()]
        self._in_url = [each for each, mark in marks if isinstance(mark, InUrl)]
        self._in_body = [each for each, mark in marks if isinstance(mark, InBody)]
        self._upload = next(
            (each for each, mark in marks if isinstance(mark, Upload) and not mark.is_local), None
        )

    def build_router(self) -> APIRouter:
        async def endpoint(**values: Any) -> Any:
            return await self._respond(**values)

        operation = self._operation
        endpoint.__name__, endpoint.__doc__ = operation.name, operation.function.__doc__
        endpoint.__signature__ = Signature(  # type: ignore[attr-defined]
            [each.replace(kind=Parameter.KEYWORD_ONLY) for each in self._declare_parameters()]
        )
        router = create_router(
            operation.scope,
            for_reviewers=operation.for_reviewers,
            is_rate_limited=not operation.is_emergency,
            takes_lists=any(
                isinstance(mark := get_input(each), InBody) and mark.is_personal for each in self._in_body
            ),
        )
        options = self._declare_response()
        if self._upload is not None:
            is_required = self._upload.default is Parameter.empty
            about = {"description": get_input(self._upload).help, "required": is_required}
            options["openapi_extra"] = {"requestBody": {**about, "content": _BINARY}}
        router.add_api_route(self._path, endpoint, methods=[self._method], **options)
        return router

    def _declare_parameters(self) -> Iterator[Parameter]:
        declare = partial(Parameter, kind=Parameter.KEYWORD_ONLY)
        yield declare("request", annotation=Request)
        yield declare("response", annotation=Response)
        for each in self._in_url:
            mark, place = get_input(each), fastapi.Path if f"{{{each.name}}}" in self._path else Query
            yield each.replace(
                annotation=Annotated[each.annotation, place(alias=mark.alias, description=mark.help)]
            )
        if self._in_body and get_origin(get_args((whole := self._in_body[0]).annotation)[0]) is dict:
            yield whole.replace(
                annotation=Annotated[whole.annotation, Body(description=get_input(whole).help)]
            )
        elif self._in_body:
            yield declare("body", annotation=self._build_body_model())
        if isinstance(result := self._operation.result_type, type) and issubclass(result, ListPage):
            yield declare("paging", annotation=PagingDep)
        if self._operation.etag and self._method != "GET":
            yield declare("if_match", annotation=ExpectedVersions, default=None)

    def _build_body_model(self) -> type:
        fields: dict[str, Any] = {
            each.name: (
                Annotated[each.annotation, Field(description=get_input(each).help)],
                ... if each.default is Parameter.empty else each.default,
            )
            for each in self._in_body
        }
        name = self._operation.name.title().replace("_", "") + "Request"
        return create_model(name, __config__=ConfigDict(extra="forbid"), **fields)  # type: ignore[no-any-return]

    def _declare_response(self) -> dict[str, Any]:
        if self._operation.is_deferred:
            return {"response_model": ApiJob, "status_code": HTTPStatus.ACCEPTED}
        if (result := self._operation.result_type) is None:
            return {"status_code": HTTPStatus.NO_CONTENT}
        if result in (Path, bytes):
            return {"response_class": Response, "responses": {200: {"content": _BINARY}}}
        return {"response_model": result, "status_code": self._operation.status}

    async def _respond(
        self,
        request: Request,
        response: Response,
        body: Iterable[tuple[str, object]] = (),
        paging: Paging | None = None,
        if_match: frozenset[str] | None = None,
        **arguments: object,
    ) -> Any:
        operation, file = self._operation, request.app.state.settings_file
        caller = _RestCaller(self._role, file, request.state.token, request, operation, paging, if_match)
        arguments |= dict(body)
        limiter = _EMERGENCY_THREADS if operation.is_emergency else None
        if self._upload and (self._upload.default is Parameter.empty or _has_body(request)):
            arguments[self._upload.name] = _RequestBody(caller)
            # Its thread waits for the client, so slow uploads could otherwise block refusals and revocations.
            limiter = anyio.CapacityLimiter(1)

        def perform() -> Any:
            machine = {self._role: self._load(file)} if operation.takes(self._role) else {}
            with caller.uploads:
                return operation.perform(caller, **arguments, **machine)

        result = await anyio.to_thread.run_sync(perform, limiter=limiter)
        if isinstance(result, ApiJob):
            response.headers["Location"] = f"/v1/jobs/{result.id}"
        elif isinstance(result, Path):
            return FileResponse(result, media_type=_BINARY_TYPE, filename=result.name)
        elif isinstance(result, bytes):
            return Response(result, media_type=_BINARY_TYPE)
        elif operation.etag:
            response.headers["ETag"] = entity_tag(operation.etag(result))
        return result


def _has_body(request: Request) -> bool:
    return request.headers.get("Content-Length", "0") != "0" or "Transfer-Encoding" in request.headers
