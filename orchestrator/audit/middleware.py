"""Middleware that sets up each request's audit context and records refused requests.

Changes are recorded in their own transaction (see `audit.service`). A refusal is any 403 or 429, a rejected
credential, or a 4xx response to a sign-in or to a request that could change something.
"""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from eth_utils.address import is_address, to_checksum_address
from pydantic_core import from_json
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from collegium.common.access.refusals import RefusalLog
from collegium.common.web.addresses import normalize_address
from collegium.common.web.audit_context import AuditAction, AuditContext, audit_as
from collegium.common.web.body_limits import BODY_LIMIT_BYTES, LARGE_BODY_LIMIT_BYTES
from collegium.common.web.correlation import correlation_id
from contracts.audit.hash_chain import MAX_SAFE_INTEGER
from contracts.digests import is_digest, sha256_digest
from orchestrator.audit.service import mask_digest
from orchestrator.web.authorization import get_client_address, get_operation_id
from orchestrator.web.queueing import disconnected_while_queued

_READING = ("GET", "HEAD", "OPTIONS")
_SIGN_IN_PREFIX = "/login"
_LIMITS = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
_API_PREFIX = "/v1/"
_PATH_DIGEST = "digest"
_MAX_DIGITS = len(str(MAX_SAFE_INTEGER))


class AuditMiddleware:
    """Audits refusals. It needs the correlation id, and must wrap authentication.

    Args:
        app: The wrapped application.
        refusals: Writes the refusals.
        streamed_prefixes: Path prefixes of uploads, whose bodies are not buffered.
    """

    def __init__(self, app: ASGIApp, refusals: RefusalLog, streamed_prefixes: tuple[str, ...]) -> None:
        self._app = app
        self._refusals = refusals
        self._streamed_prefixes = streamed_prefixes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request = _Request(scope, receive, keeps_body=not scope["path"].startswith(self._streamed_prefixes))

        async def send_and_record(message: Message) -> None:
            if message["type"] == "http.response.start":
                await self._record(request, message["status"])
            await send(message)

        with audit_as(request.context):
            await self._app(scope, request.receive, send_and_record)

    async def _record(self, request: "_Request", status: int) -> None:
        if not request.is_refused(status):
            return
        context = request.context
        if context.reason is None:
            context.reason = HTTPStatus(status).phrase.lower().replace(" ", "_")
        await run_in_threadpool(self._refusals.record, context)


class _Request:
    """Collects a request's details for the audit log. The router completes its scope later."""

    def __init__(self, scope: Scope, receive: Receive, keeps_body: bool) -> None:
        self.context = AuditContext(
            self.action, account=normalize_address(get_client_address(Request(scope)))
        )
        self._scope = scope
        self._receive = receive
        self._may_change = scope["method"] not in _READING
        self._keeps_body = keeps_body and self._may_change
        self._body = b""

    async def receive(self) -> Message:
        """Receive the next ASGI message, and keep a copy of a small body."""
        message = await self._receive()
        if self._keeps_body and message["type"] == "http.request":
            self._body += message.get("body", b"")
            # An oversized body is refused anyway, and needs no digest.
            self._keeps_body = len(self._body) <= LARGE_BODY_LIMIT_BYTES
        return message

    def is_refused(self, status: int) -> bool:
        """Return whether this status is a client error (4xx) that the audit log must record."""
        if not HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR:
            return False
        if disconnected_while_queued(self._scope):
            return False
        if status == HTTPStatus.METHOD_NOT_ALLOWED:
            return False  # not one of our operations, though the router names one
        if status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.FORBIDDEN):
            return True
        if self._scope["path"].startswith(_SIGN_IN_PREFIX):
            return True
        if status == HTTPStatus.UNAUTHORIZED and "authorization" in Headers(scope=self._scope):
            return True
        return self._may_change and ("route" in self._scope or status in _LIMITS)

    def action(self) -> AuditAction:
        """Return the requested operation and its task, round and node."""
        path: Mapping[str, Any] = self._scope.get("path_params", {})
        # Do not parse an unauthenticated client's body.
        fields = {} if self.context.is_anonymous else self._parse_subject()
        return AuditAction(
            get_operation_id(self._scope),
            correlation_id() or "none",
            body_digest=self._body_digest(),
            task=_number(path.get("task", fields.get("task"))),
            round=_number(path.get("round_number", fields.get("round"))),
            node=_address(path.get("node", fields.get("node"))),
        )

    def _parse_subject(self) -> Mapping[str, Any]:
        """Return the fields of the body or its signed message. Dashboard pages set them in the state."""
        if not self._scope["path"].startswith(_API_PREFIX):
            about: Mapping[str, Any] = self._scope.get("state", {}).get("about", {})
            return about
        try:
            body = from_json(self._body) if 0 < len(self._body) <= BODY_LIMIT_BYTES else {}
        except ValueError:
            return {}
        if not isinstance(body, dict):
            return {}
        message = body.get("message")
        return message if isinstance(message, dict) else body

    def _body_digest(self) -> str | None:
        if not self._keeps_body:
            digest = self._scope.get("path_params", {}).get(_PATH_DIGEST)
            is_upload = self._may_change and isinstance(digest, str) and is_digest(digest)
            return mask_digest(digest) if is_upload else None
        # Bodies of forms may hold a secret that is short enough to be guessed from its digest.
        if not self._scope["path"].startswith(_API_PREFIX):
            return None
        return sha256_digest(self._body) if self._body else None


def _number(value: object) -> int | None:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= _MAX_DIGITS:
        value = int(value)
    return value if type(value) is int and 0 <= value <= MAX_SAFE_INTEGER else None


def _address(value: object) -> str | None:
    return to_checksum_address(value) if isinstance(value, str) and is_address(value) else None
