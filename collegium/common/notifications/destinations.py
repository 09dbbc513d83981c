"""Sending through Apprise. It is imported only when a destination is set, because it needs 45 MB."""

import logging
import re
import ssl
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any
from urllib.parse import unquote

from collegium.common.http.ca_bundle import CaBundleError, ca_bundle_path, create_ssl_context
from collegium.common.system.checks import Check, failed, ok
from collegium.common.system.redaction import REDACTED
from collegium.common.system.settings_file import InvalidSettingsError
from contracts.sanitize import sanitize_excerpt

_TIMEOUT_S = 30


class NotifyError(Exception):
    """A message could not be sent. The text holds no part of the destination's URL."""


class Destination:
    """One entry of the setting `notify`.

    Args:
        url: An Apprise URL, which usually holds a secret.
        position: Its position in the setting, from 1. Messages call it by that.

    Raises:
        InvalidSettingsError: Apprise cannot use the URL.
    """

    def __init__(self, url: str, position: int) -> None:
        from apprise import Apprise, AppriseAsset

        # Apprise's own log masks passwords, but not every token.
        library_log = logging.getLogger("apprise")
        library_log.propagate = False
        library_log.handlers[:] = library_log.handlers or [logging.NullHandler()]
        self.url, self.name = url, f"notify, entry {position} ({url.partition(':')[0]})"
        # Without these, some services would show a logo from the internet.
        asset = AppriseAsset(app_id="Collegium", app_desc="Collegium", image_url_mask="", image_url_logo="")
        service = Apprise.instantiate(url, asset=asset)
        if service is None:
            raise InvalidSettingsError(
                f"{self.name}: Apprise does not know this service, or the URL lacks a part that it needs"
            )
        self._service, self._apprise = service, Apprise(service, asset=asset)

    def send(self, title: str, body: str) -> None:
        """Send one message as plain text, or raise `NotifyError`."""
        try:
            _trust_machine_cas(self._service)
        except CaBundleError as error:
            raise NotifyError(f"{self.name}: {error}") from error
        result = self._apprise.notify(body, title, body_format="text", timeout=_TIMEOUT_S)
        reasons = [entry.message for entry in result.logs()]
        result.close()
        if not result:
            reason = self._redact(reasons[0] if reasons else result.status.name.lower())
            raise NotifyError(f"{self.name}: {sanitize_excerpt(reason)}")

    def _redact(self, text: str) -> str:
        """Remove every part of the URL but its scheme. Depending on the service, any can be the secret."""
        parts = re.split(r"[/:@?&=]", self.url.partition("://")[2])
        for part in sorted({*parts, *map(unquote, parts)}, key=len, reverse=True):
            if part:
                text = re.sub(rf"(?<!\w){re.escape(part)}(?!\w)", REDACTED, text, flags=re.IGNORECASE)
        return text


def _trust_machine_cas(service: Any) -> None:
    """Make a service trust the same CAs as this machine's other clients. Apprise has no option for that."""
    from apprise.plugins.email import smtp

    if service.verify_certificate:
        # HTTP services pass this to Requests, which would otherwise trust only its own bundle.
        service.verify_certificate = ca_bundle_path() or ssl.get_default_verify_paths().cafile or True
    # Not the cached context: for a URL with `verify=no`, Apprise turns its checks off.
    vars(smtp)["ssl"] = SimpleNamespace(**vars(ssl) | {"create_default_context": create_ssl_context})


def load_destinations(urls: Sequence[str]) -> list[Destination]:
    """Parse the setting `notify`, or raise `InvalidSettingsError`."""
    return [Destination(url, position) for position, url in enumerate(urls, start=1)]


def send_test(urls: Sequence[str], sender: str) -> Iterator[Check]:
    """Send a test message from `sender` to each destination, and yield the results."""
    if not urls:
        yield failed("notify", "the setting lists no destination")
    for position, url in enumerate(urls, start=1):
        try:
            destination = Destination(url, position)
            destination.send(f"Collegium, {sender}: a test", "Notifications reach this destination.")
            yield ok("notify", f"{destination.name} has accepted the message")
        except (InvalidSettingsError, NotifyError) as error:
            yield failed("notify", str(error))
