"""The interface for sending webhooks."""

from collections.abc import Mapping
from typing import Protocol


class WebhookDeliveryError(Exception):
    """The receiver did not respond."""


class WebhookReceivers(Protocol):
    """Validates webhook URLs and sends requests to them."""

    def check(self, url: str) -> None:
        """Raise `WebhookRefusedError` unless webhooks may be sent to this URL."""

    def post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        """Send a POST request and return its HTTP status, even an error status.

        Args:
            url: The receiver's URL, which is checked again.
            body: The payload.
            headers: Request headers, including the signature.

        Raises:
            WebhookRefusedError: The URL is no longer allowed.
            WebhookDeliveryError: The receiver did not respond in time.
        """
