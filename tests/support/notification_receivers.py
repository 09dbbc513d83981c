"""A real HTTP server and a real SMTP server that collect notifications."""

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from aiosmtpd.controller import Controller

from deploy.consortium.deployed.ports import reserve_port

SECRET = "s3cr3t-t0ken"


@dataclass
class Receivers:
    """The Apprise URLs of both servers, the lines of each webhook, and each e-mail."""

    webhook_url: str = ""
    mail_url: str = ""
    status: int = 200
    """The HTTP server's response."""
    requests: int = 0
    webhooks: list[list[str]] = field(default_factory=list)
    mails: list[EmailMessage] = field(default_factory=list)

    @property
    def lines(self) -> list[str]:
        """The lines of all accepted webhooks."""
        return [line for each in self.webhooks for line in each]

    async def handle_DATA(self, _server: object, _session: object, envelope: Any) -> str:  # noqa: N802
        """Accept an e-mail; aiosmtpd calls this."""
        self.mails.append(message_from_bytes(envelope.content, policy=policy.default))
        return "250 OK"


@contextmanager
def receive_notifications(tls: ssl.SSLContext | None = None) -> Iterator[Receivers]:
    """Run both servers on the loopback interface; with `tls`, over HTTPS and STARTTLS."""
    receivers = Receivers()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body, status = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), receivers.status
            receivers.requests += 1
            if status == 200:
                receivers.webhooks.append(body["message"].splitlines())
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    smtp = Controller(receivers, hostname="127.0.0.1", port=reserve_port(), ready_timeout=60, tls_context=tls)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        if tls:
            http.socket = tls.wrap_socket(http.socket, server_side=True)
        web, mail = ("jsons", "mailtos") if tls else ("json", "mailto")
        threading.Thread(target=http.serve_forever, args=(0.01,), daemon=True).start()
        smtp.start()
        receivers.webhook_url = f"{web}://127.0.0.1:{http.server_port}/{SECRET}"
        receivers.mail_url = f"{mail}://127.0.0.1:{smtp.port}?from=collegium@example.org&to=it@example.org"
        try:
            yield receivers
        finally:
            smtp.stop()
            http.shutdown()
