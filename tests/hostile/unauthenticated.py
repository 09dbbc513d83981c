"""A stranger: reaches the hub's ports and has no credential at all."""

import secrets
import socket
from contextlib import ExitStack

from orchestrator.web.access import permissions
from tests.hostile.attempts import Tally
from tests.hostile.target import RunningCopy

NAME = "stranger"
ADDRESS = "127.0.0.66"
JUNK = (
    b"GET / HTTP/1.1\r\nHost: hub\r\n" + b"X-Long: " + b"a" * 300_000 + b"\r\n\r\n",
    b"GET /" + b"a" * 300_000 + b" HTTP/1.1\r\nHost: hub\r\n\r\n",
    b"\x16\x03\x01" + b"\xff" * 500,
    b"POST /v1/enrolments HTTP/1.1\r\nHost: hub\r\nContent-Length: 99999999999999\r\n\r\n{",
)


def attack(copy: RunningCopy, tally: Tally, times: int) -> None:
    """Every operation without a token and with a made-up one, and what is no request at all."""
    for _ in range(times):
        for token in (None, secrets.token_urlsafe(32)):
            with copy.client(token, ADDRESS) as client:
                for operation in copy.operations():
                    with tally.no_answer_is_fine(NAME, operation.name):
                        answer = client.request(operation.method, operation.path, json=operation.example)
                        may = operation.name in permissions.OPEN_OPERATIONS
                        tally.judge(NAME, operation.name, answer, may=may)
        _send_junk(copy, tally)


def _send_junk(copy: RunningCopy, tally: Tally) -> None:
    """Half-sent requests, all open at once; meanwhile a member is answered."""
    host, port = copy.hub_url.removeprefix("http://").split(":")
    with ExitStack() as stack:
        for junk in JUNK * 50:
            connection = stack.enter_context(
                socket.create_connection((host, int(port)), 10, source_address=(ADDRESS, 0))
            )
            try:
                connection.sendall(junk)
            except OSError:
                tally.note(NAME, "junk", refused=True, answer="closed")
        with copy.admin() as admin:
            answer = admin.get("/v1/nodes")
            tally.note(NAME, "keep a member out", refused=answer.is_success, answer=answer.status_code)
