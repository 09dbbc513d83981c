"""The HTTP client for webhooks, hardened against server-side request forgery.

The host name is resolved once, all of its addresses are checked, and the connection goes to a checked
address, which defeats DNS rebinding. The certificate is still verified against the name. Redirects and proxy
variables are ignored, and the response body is never read.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from collegium.common.http.ca_bundle import CaBundleError, load_ssl_context
from orchestrator.common.errors import WebhookDeliveryError, WebhookRefusedError
from orchestrator.webhooks.addresses import Address, is_public, resolve

if TYPE_CHECKING:
    import httpx

_MAX_URL_LENGTH = 2000
_PORTS = {"https": 443, "http": 80}

Resolve = Callable[[str, int], list[Address]]


class HttpReceivers:
    """Sends webhooks over HTTPS.

    Args:
        development: Also allow plain HTTP and loopback addresses.
        timeout_s: Total time for one delivery.
        resolve: DNS resolver.
    """

    def __init__(self, development: bool, timeout_s: float = 10.0, resolve: Resolve = resolve) -> None:
        self._development = development
        self._timeout_s = timeout_s
        self._resolve = resolve

    def check(self, url: str) -> None:
        """Raise `WebhookRefusedError` unless webhooks may be sent to this URL."""
        self._target(url)

    def post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        """Send a webhook as a POST request and return its HTTP status, even an error status.

        Args:
            url: The receiver's URL, which is checked again.
            body: The payload.
            headers: Request headers, including the signature.

        Raises:
            WebhookRefusedError: The URL is no longer allowed.
            WebhookDeliveryError: The receiver did not respond in time.
        """
        return asyncio.run(self._post(url, body, headers))

    async def _post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        import httpx

        try:
            # One total timeout, since a trickling receiver would never hit a read timeout.
            async with asyncio.timeout(self._timeout_s):
                parsed, address = await asyncio.to_thread(self._target, url)
                return await self._send(parsed, address, body, headers)
        except TimeoutError as error:
            raise WebhookDeliveryError(f"no response within {self._timeout_s:.0f} s") from error
        except (httpx.HTTPError, CaBundleError) as error:
            raise WebhookDeliveryError(f"{type(error).__name__}: {error}") from error

    async def _send(self, url: "httpx.URL", address: Address, body: bytes, headers: Mapping[str, str]) -> int:
        import httpx

        sent = {**headers, "Host": url.netloc.decode("ascii")}
        # Connect to the checked address, but use the host name for TLS.
        extensions = {"sni_hostname": url.raw_host.decode("ascii")}
        async with httpx.AsyncClient(
            verify=load_ssl_context(), trust_env=False, follow_redirects=False, timeout=self._timeout_s
        ) as client:
            request = client.build_request(
                "POST", url.copy_with(host=str(address)), content=body, headers=sent, extensions=extensions
            )
            response = await client.send(request, stream=True)
            await response.aclose()
            return response.status_code

    def _target(self, text: str) -> "tuple[httpx.URL, Address]":
        url = self._parsed(text)
        port = url.port or _PORTS[url.scheme]
        try:
            addresses = self._resolve(url.raw_host.decode("ascii"), port)
        except (OSError, UnicodeError) as error:
            raise WebhookRefusedError("the receiver's name does not resolve") from error
        if not addresses or not all(self._allows(address) for address in addresses):
            # A single private address disqualifies the host.
            raise WebhookRefusedError("the receiver is not at a public address")
        return url, addresses[0]

    def _parsed(self, text: str) -> "httpx.URL":
        import httpx

        schemes = ("https", "http") if self._development else ("https",)
        if len(text) > _MAX_URL_LENGTH or not text.isascii() or not text.isprintable() or " " in text:
            raise WebhookRefusedError(
                f"the address is not a URL of at most {_MAX_URL_LENGTH} ASCII characters"
            )
        try:
            url, strict = httpx.URL(text), urlsplit(text)
            default_port = _PORTS.get(url.scheme)
            host = url.raw_host.decode("ascii")
            differs = strict.hostname != host or (strict.port or default_port) != (url.port or default_port)
        except (httpx.InvalidURL, ValueError) as error:
            raise WebhookRefusedError("the address is not a URL") from error
        if url.scheme not in schemes:
            raise WebhookRefusedError(f"the address must begin with {' or '.join(schemes)}://")
        # Reject URLs that two parsers read differently, a common way to bypass such checks.
        if not host or differs or "\\" in text:
            raise WebhookRefusedError("the URL's host is missing or ambiguous")
        if url.userinfo or url.fragment:
            raise WebhookRefusedError("the address may have neither credentials nor a fragment")
        return url

    def _allows(self, address: Address) -> bool:
        return is_public(address) or (self._development and address.is_loopback)
