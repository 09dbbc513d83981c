"""Connections to a network's server: an optional proxy tunnel, mutual TLS, and a greeting.

The greeting is one line of JSON in each direction, before NVFlare's protocol starts. It tells a site why it
is refused, and the node which sites are connected. A client requests it through ALPN (RFC 7301). The server
also checks the membership of clients that do not, such as NVFlare's admin client.

A sandboxed site has no network. Its supervisor opens the connection or tunnel, and relays the TLS records.
"""

import os
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Literal, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

import collegium
from collegium.common.http.ca_bundle import describe_certificate_error, is_unknown_ca
from collegium.common.http.proxies import find_proxy
from collegium.common.http.tunnel import ProxyError, open_tunnel
from collegium.common.system.relay import connect_to_supervisor, serve_sandbox, splice
from contracts.versions import SITE_MESSAGES, Version, describe_mismatch
from tier_local.common.errors import InvalidInputError, ServerUnavailableError
from tier_local.common.network import SiteName
from tier_local.nvflare.provisioning.kit import Kit, KitRole

ALPN_PROTOCOL = "collegium"
CONNECTION_FILE = "connection.json"
"""File in a site's workspace that holds its `ConnectionState`."""
RELAY_VARIABLE = "COLLEGIUM_SERVER_RELAY"
"""Environment variable with the address of `relay_to_server`."""
_TIMEOUT_S = 15.0
_RELAY_TIMEOUT_S = 120.0
"""The supervisor may wait for DNS, and then for each of the server's addresses."""
_MAX_GREETING_BYTES = 1 << 16

Refusal = Literal["not_a_member", "key_replaced", "incompatible_version"]
FailureCode = Refusal | Literal["unknown_host", "unreachable", "proxy_failed", "untrusted_ca", "tls_failed"]


class ConnectionFailedError(ServerUnavailableError):
    """A connection to the network's server failed or was refused, for the reason that `code` identifies."""

    def __init__(self, code: FailureCode, message: str) -> None:
        super().__init__(message)
        self.code = code


class ConnectionState(BaseModel):
    """The state of a site's connection, and the reason if the last attempt failed."""

    is_connected: bool = False
    server_version: Version | None = None
    code: FailureCode | None = None
    detail: str | None = None


class InvitedRequest(BaseModel):
    """A hospital's certificate request, signed with the key of its invite (see `invites`)."""

    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")

    name: SiteName
    request: bytes = Field(max_length=1 << 14)
    signature: bytes = Field(max_length=256)


class _Greeting(BaseModel):
    # Unknown fields are ignored, so that any two versions can tell each other that they do not match.
    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")

    version: Version = Field(default_factory=lambda: SITE_MESSAGES.label(collegium.__version__))

    def send(self, connection: ssl.SSLSocket) -> None:
        connection.sendall(self.model_dump_json().encode() + b"\n")

    @classmethod
    def receive(cls, connection: ssl.SSLSocket) -> Self:
        # The buffer cannot swallow later bytes, because the peer waits for a reply.
        with connection.makefile("rb") as stream:
            try:
                return cls.model_validate_json(stream.readline(_MAX_GREETING_BYTES))
            except ValidationError:
                raise ConnectionError("no valid greeting arrived") from None


class ClientGreeting(_Greeting):
    """A client's first message. A site counts as connected while its `main` connection is open.

    With `offers`, the protocol of `offer_channel` follows instead of NVFlare's.
    """

    purpose: Literal["main", "job", "probe", "invite", "offers"]
    request: InvitedRequest | None = None
    """With the purpose `invite`, a hospital sends one, and the node collects one."""

    @property
    def is_compatible(self) -> bool:
        """Whether the client has the same message format as this process."""
        return SITE_MESSAGES.is_used_by(self.version)


class ServerGreeting(_Greeting):
    """The server's reply. Only the node receives `sites`: each member's version, or None if not connected."""

    refusal: Refusal | None = None
    request: InvitedRequest | None = None
    signed: bytes | None = None
    """The certificate for an invited hospital's request, once the node has signed it."""
    sites: dict[SiteName, Version | None] = {}


def connect_to_server(kit: Kit, greeting: ClientGreeting) -> tuple[ssl.SSLSocket, ServerGreeting]:
    """Connect to the network's server with mutual TLS, and exchange greetings.

    A site uses its supervisor's relay, or else the proxy that its environment names. A node reaches its own
    server directly.

    Raises:
        ConnectionFailedError: The server is unreachable or not authentic, or it refuses this client.
        InvalidInputError: The kit's files are unusable.
    """
    host, port = kit.server_address()
    relay = os.environ.get(RELAY_VARIABLE)
    with ExitStack() as on_failure:
        plain = on_failure.enter_context(_open_relayed_socket(relay) if relay else _open_socket(kit))
        try:
            connection = on_failure.enter_context(_load_context(kit).wrap_socket(plain, server_hostname=host))
            if connection.selected_alpn_protocol() != ALPN_PROTOCOL:
                raise ConnectionError("it is not a Collegium server")
            greeting.send(connection)
            reply = ServerGreeting.receive(connection)
        except OSError as error:
            raise _translate_tls_error(f"{host}:{port}", error) from error
        if reply.refusal is not None:
            raise ConnectionFailedError(reply.refusal, _describe_refusal(kit, greeting, reply))
        on_failure.pop_all()
    connection.settimeout(None)
    return connection, reply


@contextmanager
def relay_to_server(kit: Kit) -> Iterator[dict[str, str]]:
    """Connect a sandboxed site to its server on request, and yield the environment with which it can ask.

    A request names no address, so the site cannot choose whom DNS or the proxy are asked for. The reply is
    one line with a `ConnectionState`. Does nothing for a server's kit.
    """

    def relay(site: socket.socket) -> None:
        try:
            server = _open_socket(kit)
        except ConnectionFailedError as error:
            site.sendall(
                ConnectionState(code=error.code, detail=str(error)).model_dump_json().encode() + b"\n"
            )
            return
        with server:
            site.sendall(ConnectionState(is_connected=True).model_dump_json().encode() + b"\n")
            splice(site, server)

    if kit.role is not KitRole.SITE:
        yield {}
        return
    with serve_sandbox(relay) as address:
        yield {RELAY_VARIABLE: address}


def _open_relayed_socket(address: str) -> socket.socket:
    with ExitStack() as on_failure:
        try:
            plain = on_failure.enter_context(connect_to_supervisor(address))
            plain.settimeout(_RELAY_TIMEOUT_S)
            with plain.makefile("rb", buffering=0) as stream:
                state = ConnectionState.model_validate_json(stream.readline(_MAX_GREETING_BYTES))
        except (OSError, ValidationError) as error:
            message = "the site's supervisor does not relay the connection: restart the site"
            raise ConnectionFailedError("unreachable", message) from error
        if state.code is not None:
            raise ConnectionFailedError(state.code, str(state.detail))
        on_failure.pop_all()
    plain.settimeout(_TIMEOUT_S)
    return plain


def _open_socket(kit: Kit) -> socket.socket:
    host, port = kit.server_address()
    try:
        if kit.role is KitRole.SITE and (proxy := find_proxy("https", host, port)):
            return open_tunnel(proxy[1], host, port, _TIMEOUT_S)
        return socket.create_connection((host, port), _TIMEOUT_S)
    except ProxyError as error:
        raise ConnectionFailedError("proxy_failed", str(error)) from error
    except socket.gaierror as error:
        message = (
            f"the host name {host} cannot be resolved in DNS ({error.strerror}); no proxy is used for it"
        )
        raise ConnectionFailedError("unknown_host", message) from error
    except ConnectionRefusedError as error:
        message = f"{host}:{port} refuses the connection: the server is stopped, or a firewall rejects it"
        raise ConnectionFailedError("unreachable", message) from error
    except OSError as error:
        message = f"cannot connect to {host}:{port} ({error.strerror or error}); no proxy is used for it"
        raise ConnectionFailedError("unreachable", message) from error


def _load_context(kit: Kit) -> ssl.SSLContext:
    """Read the files for each connection, so that a renewed certificate needs no restart."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols([ALPN_PROTOCOL])
    try:
        context.load_verify_locations(kit.root_certificate_file)
        context.load_cert_chain(kit.certificate_file, kit.key_file)
    except OSError as error:
        raise InvalidInputError(f"the key or a certificate in {kit.folder} is unusable: {error}") from error
    return context


def _translate_tls_error(server: str, error: OSError) -> ConnectionFailedError:
    if not isinstance(error, ssl.SSLCertVerificationError):
        return ConnectionFailedError("tls_failed", f"the TLS handshake with {server} failed: {error}")
    if not is_unknown_ca(error):
        return ConnectionFailedError("tls_failed", describe_certificate_error(server, error))
    return ConnectionFailedError(
        "untrusted_ca",
        f"the certificate of {server} is not from the network's CA. If a proxy or firewall inspects TLS, "
        f"have its admin exempt {server}: mutual TLS cannot be inspected, even if you trust the proxy's CA",
    )


def _describe_refusal(kit: Kit, greeting: ClientGreeting, reply: ServerGreeting) -> str:
    if reply.refusal == "incompatible_version":
        party = "site" if kit.role is KitRole.SITE else "node"
        return describe_mismatch(**{"server": reply.version, party: greeting.version})
    if kit.role is not KitRole.SITE:
        return "the node's key is not in the server's member list: run `collegium node renew`"
    if reply.refusal == "key_replaced":
        return f"the network has certified a newer key for {kit.name}: renew the key with a new invite"
    return f"{kit.name} is not a member of the network: ask the network for an invite"
