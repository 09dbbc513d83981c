"""Sends the watcher's alerts to a webhook."""

import httpx

from collegium.common.http.client import open_client
from collegium.verify.command import time_limit
from collegium.verify.errors import InvalidInputError, VerificationTimeoutError
from collegium.verify.watch.status import Status

_TIMEOUT_S = 10.0


class Webhook:
    """A URL that receives alerts as JSON by POST. It may contain a secret, so no message shows it.

    Raises:
        InvalidInputError: It is not an http(s) URL.
    """

    def __init__(self, url: str) -> None:
        try:
            self._url = httpx.URL(url)
        except httpx.InvalidURL:
            self._url = httpx.URL()
        if self._url.scheme not in ("http", "https") or not self._url.raw_host:
            raise InvalidInputError("--webhook-url is not an http(s) URL")

    def send(self, status: Status) -> str | None:
        """POST each alert in ``status.unsent`` as JSON, in order, and remove it from the list once delivered.

        Returns:
            None if all were delivered. Otherwise the reason for the first failure; the rest stay queued.
        """
        subject = status.model_dump(include={"chain", "contract", "task", "validator"})
        while status.unsent:
            body = subject | status.unsent[0].model_dump()
            try:
                with (
                    time_limit(_TIMEOUT_S),
                    open_client(timeout_s=_TIMEOUT_S) as client,
                    client.stream("POST", self._url, json=body) as response,
                ):
                    if not response.is_success:
                        return f"status {response.status_code}"
            except httpx.TransportError as error:
                return str(error)
            except (
                httpx.HTTPError,
                httpx.InvalidURL,
                VerificationTimeoutError,
                OSError,
                ValueError,
            ) as error:
                return type(error).__name__
            del status.unsent[0]
        return None
