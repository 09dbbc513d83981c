"""`POST /call`, the only route of FLock's model protocol.

The protocol has no authentication, so the base URL contains a secret. The server listens only on loopback.
"""

import base64
import socket
from hmac import compare_digest
from http import HTTPStatus
from typing import Annotated, Literal

import anyio
import uvicorn
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field, ValidationError

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import print_status
from collegium.common.system.files import try_lock, write_private
from collegium.common.web.tokens import generate_secret, hash_secret
from contracts.sanitize import describe_validation_error
from tier_local.common.errors import InnerRoundError, InvalidInputError, explain_os_error
from tier_local.extras.flock.parameters import compute_max_bytes
from tier_local.extras.flock.participant import Participant

MAX_AGGREGATED = 32
TOKEN_FILE = "call.token"
_BODY_TIMEOUT_S = 300
_ERRORS = {
    ExitCode.BAD_INPUT: (HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_input"),
    ExitCode.REFUSED: (HTTPStatus.FORBIDDEN, "policy_refused"),
    ExitCode.TIMED_OUT: (HTTPStatus.GATEWAY_TIMEOUT, "timed_out"),
    ExitCode.FAILED: (HTTPStatus.BAD_GATEWAY, "job_failed"),
}


class _Call(BaseModel):
    """A request. Other fields are ignored, as in the SDK."""

    method: Literal["train", "evaluate", "aggregate"]
    parameters: str | None = None
    parameters_list: Annotated[list[str | None], Field(max_length=MAX_AGGREGATED)] | None = None


def create_app(participant: Participant, secret: str) -> FastAPI:
    """Return the application, which serves `/SECRET/call` and runs one call at a time."""
    app, lock = FastAPI(openapi_url=None), anyio.Lock()
    max_bytes = MAX_AGGREGATED * compute_max_bytes(participant.manifest) * 4 // 3

    @app.post("/call")
    @app.post("/{token}/call")
    async def call(request: Request) -> JSONResponse:
        if not compare_digest(hash_secret(request.path_params.get("token", "")), hash_secret(secret)):
            detail = f"call /TOKEN/call, with the token from {TOKEN_FILE} in the server's folder"
            return _respond_with_error(HTTPStatus.FORBIDDEN, "not_allowed", detail)
        try:
            async with lock:
                body = await _read_body(request, max_bytes)
                return JSONResponse(
                    await anyio.to_thread.run_sync(_dispatch, participant, body, abandon_on_cancel=True)
                )
        except InnerRoundError as error:
            return _respond_with_error(*_ERRORS[error.exit_code], str(error))

    return app


def serve_calls(participant: Participant, port: int) -> None:
    """Serve the protocol on 127.0.0.1 until a signal arrives.

    Raises:
        InvalidInputError: Another process uses the port or the participant's folder, or the token is empty.
    """
    with (participant.folder / "lock").open("w") as lock:
        if not try_lock(lock):
            raise InvalidInputError(f"another process is using {participant.folder}")
        with explain_os_error(f"cannot listen on port {port}"):
            listener = socket.create_server(("127.0.0.1", port))
        if not (token_file := participant.folder / TOKEN_FILE).exists():
            write_private(token_file, generate_secret())
        if not (secret := token_file.read_text().strip()):
            raise InvalidInputError(f"{token_file} is empty: delete it to get a new token")
        print_status(f"serving POST http://127.0.0.1:{port}/TOKEN/call, with the token in {token_file}")
        # The access log would show the token.
        config = uvicorn.Config(
            create_app(participant, secret), access_log=False, timeout_graceful_shutdown=1
        )
        uvicorn.Server(config).run([listener])


async def _read_body(request: Request, max_bytes: int) -> bytearray:
    body = bytearray()
    with anyio.move_on_after(_BODY_TIMEOUT_S):
        async for chunk in request.stream():
            body += chunk
            if len(body) > max_bytes:
                raise InvalidInputError(f"a request for this task has at most {max_bytes} bytes")
        return body
    raise InvalidInputError(f"the request did not arrive within {_BODY_TIMEOUT_S} s")


def _dispatch(participant: Participant, body: bytearray) -> dict[str, object]:
    try:
        call = _Call.model_validate_json(body)
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error, "the request")) from None
    if call.method == "evaluate":
        return {"accuracy": participant.evaluate(_decode(call.parameters))}
    if call.method == "train":
        return {"parameters": base64.b64encode(participant.train(_decode(call.parameters))).decode()}
    entries = []
    for each in call.parameters_list or ():
        try:
            entries.append(_decode(each))
        except InvalidInputError:
            # It is then skipped and reported like any other invalid entry.
            entries.append(b"")
    mean, skipped = participant.aggregate(entries)
    return {"parameters": base64.b64encode(mean).decode(), **({"skipped": skipped} if skipped else {})}


def _decode(parameters: str | None) -> bytes:
    try:
        # Strict, or garbage would decode to nothing, which stands for the initial adapter.
        return base64.b64decode("".join((parameters or "").split()), validate=True)
    except ValueError:
        raise InvalidInputError("the parameters are not base64") from None


def _respond_with_error(status: HTTPStatus, code: str, detail: str) -> JSONResponse:
    return JSONResponse({"code": code, "detail": detail}, status)
