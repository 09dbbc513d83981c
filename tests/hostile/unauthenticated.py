"""Attacker: a client that can reach the hub's ports but has no credentials."""

import secrets
import socket
from contextlib import ExitStack

from orchestrator.web.access import permissions
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import Target

NAME = "unauthenticated"
ADDRESS = "127.0.0.66"
JUNK = (
    b"GET / HTTP/1.1\r\nHost: hub\r\n" + b"X-Long: " + b"a" * 300_000 + b"\r\n\r\n",
    b"GET /" + b"a" * 300_000 + b" HTTP/1.1\r\nHost: hub\r\n\r\n",
    b"\x16\x03\x01" + b"\xff" * 500,
    b"POST /v1/enrolments HTTP/1.1\r\nHost: hub\r\nContent-Length: 99999999999999\r\n\r\n{",
)


def attack(target: Target, log: AttemptLog, times: int) -> None:
    """Call every operation with no token and with a random one, and send malformed requests."""
    for _ in range(times):
        for token in (None, secrets.token_urlsafe(32)):
            with target.client(token, ADDRESS) as client:
                for operation in target.operations():
                    with log.closed_connection_counts_as_refusal(NAME, operation.name):
                        response = client.request(operation.method, operation.path, json=operation.example)
                        allowed = operation.name in permissions.OPEN_OPERATIONS
                        log.record_response(NAME, operation.name, response, allowed=allowed)
        _send_junk(target, log)


def _send_junk(target: Target, log: AttemptLog) -> None:
    """Hold many malformed requests open, and check that a member is still served."""
    host, port = target.hub_url.removeprefix("http://").split(":")
    with ExitStack() as stack:
        for junk in JUNK * 50:
            connection = stack.enter_context(
                socket.create_connection((host, int(port)), 10, source_address=(ADDRESS, 0))
            )
            try:
                connection.sendall(junk)
            except OSError:
                log.record(NAME, "junk", refused=True, outcome="closed")
        with target.admin() as admin:
            response = admin.get("/v1/nodes")
            log.record(NAME, "keep a member out", refused=response.is_success, outcome=response.status_code)
