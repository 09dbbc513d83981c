"""What the hub asks of the receivers of webhooks."""

from collections.abc import Mapping
from typing import Protocol


class WebhookDeliveryError(Exception):
    """A receiver did not answer; the message says why."""


class WebhookReceivers(Protocol):
    """Whoever is told of what happens."""

    def check(self, url: str) -> None:
        """Whether a webhook may go there. Raises WebhookRefusedError."""

    def post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        """The status of the receiver's answer, whatever it is.

        Raises:
            WebhookRefused: it may not go there (any more).
            WebhookDeliveryError: there was no answer, or not in time.
        """
