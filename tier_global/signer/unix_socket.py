"""Server and client for a signer behind a Unix socket, so that only the server holds the key.

Each connection carries one JSON request, ended by a half-close, and one JSON response. Both sides reject a
peer that runs as another user. Requests contain typed messages, never raw digests, so the signer always knows
what it signs.
"""

import logging
import os
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from collegium.common.system.retry import call_with_retry
from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.messages import Address, RoundNumber, TaskNumber
from tier_global.errors import ChainUnavailableError, NodeRefusalError, SetupError
from tier_global.signer.signing import SignedRoundMessage, Signer

_MAX_BYTES = 1 << 14
_REQUEST_TIMEOUT_S = 5.0
"""Timeout for receiving a request."""
_RESPONSE_TIMEOUT_S = 60.0
"""Timeout for receiving a response; the signer makes several RPC calls first."""

log = logging.getLogger("collegium.signer")


class _Wire(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class AddressRequest(_Wire):
    """Request for the signer's address."""

    kind: Literal["address"] = "address"


class SignIdentityRequest(_Wire):
    """Request to sign an identity challenge."""

    kind: Literal["identify"] = "identify"
    task: TaskNumber
    round: RoundNumber
    challenge: Digest


class SignMessageRequest(_Wire):
    """Request to sign a proposal, commitment or attestation. Their fields tell them apart."""

    kind: Literal["sign"] = "sign"
    message: SignedRoundMessage


SignerRequest = Annotated[
    AddressRequest | SignIdentityRequest | SignMessageRequest, Field(discriminator="kind")
]
_REQUEST_ADAPTER: TypeAdapter[SignerRequest] = TypeAdapter(SignerRequest)


class SignerResponse(_Wire):
    """An address, a signature, or a refusal code with its reason."""

    address: Address | None = None
    signature: str | None = None
    refusal: str | None = None
    reason: str = ""


@contextmanager
def listen(path: Path) -> Iterator[socket.socket]:
    """Yield a listening Unix socket at ``path`` that only this user can access, and delete it afterwards.

    Creates the folder if necessary, and replaces a stale socket file.

    Raises:
        SetupError: Another signer is listening, other users can access the folder, or the socket cannot be
            created.
    """
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _require_own_folder(path.parent)
        _remove_stale_socket(path)
        server = socket.socket(socket.AF_UNIX)
        with _address(path) as address:
            server.bind(address)
        path.chmod(0o600)
        server.listen()
    except OSError as error:
        raise SetupError(f"cannot create the signer's socket {path}: {error}") from error
    with server:
        try:
            yield server
        finally:
            path.unlink(missing_ok=True)


def serve(server: socket.socket, signer: Signer) -> None:
    """Serve signing requests on the Unix socket, one at a time, forever.

    Connections from other system users are rejected. Socket errors are logged and do not end the loop.
    """
    while True:
        connection, _ = server.accept()
        with connection:
            connection.settimeout(_REQUEST_TIMEOUT_S)
            try:
                if _peer_uid(connection) != os.geteuid():
                    log.warning("rejected a connection from another user")
                    continue
                reply = handle_request(_read(connection), signer)
                # `is_listening` does not wait for one.
                with suppress(BrokenPipeError):
                    connection.sendall(reply.model_dump_json().encode())
            except OSError as error:
                log.warning("cannot serve a request: %s", error)


def handle_request(request: bytes, signer: Signer) -> SignerResponse:
    """Execute one untrusted JSON request for the signer's address or a signature, and return the response.

    Malformed input, a refused message and an unreachable chain are returned as refusals, not raised.
    """
    try:
        parsed = _REQUEST_ADAPTER.validate_json(request)
    except ValidationError as error:
        return SignerResponse(
            refusal="malformed", reason=str(error.errors(include_input=False)[0]["msg"])[:300]
        )
    try:
        match parsed:
            case AddressRequest():
                return SignerResponse(address=signer.address())
            case SignIdentityRequest():
                return SignerResponse(signature=signer.identify(parsed.task, parsed.round, parsed.challenge))
            case SignMessageRequest(message=message):
                signature, kind = signer.sign(message), type(message).__name__.lower()
                log.info("%s signed, round %d of task %d", kind, message.round, message.task)
                return SignerResponse(signature=signature)
    except NodeRefusalError as refusal:
        log.warning("%s refused (%s): %s", parsed.kind, refusal.code, refusal)
        return SignerResponse(refusal=refusal.code, reason=str(refusal))
    except ChainUnavailableError as error:
        log.warning("cannot read the chain: %s", error)
        return SignerResponse(
            refusal="chain_unavailable", reason="the signer's RPC endpoint returned no usable response"
        )
    except ProtocolError as error:
        return SignerResponse(refusal=error.code, reason=str(error))


class SocketSigner:
    """``Signer`` that forwards to the signer process.

    Args:
        node: The node's address.
        path: The signer's socket.
        retry_timeout_s: How long to retry while the signer is unreachable.
    """

    def __init__(self, node: str, path: Path, retry_timeout_s: float = 0.0) -> None:
        self.node = node
        self._path = path
        self._retry_timeout_s = retry_timeout_s

    def address(self) -> str:
        """Fetch the address of the signing key, or of its contract wallet, from the signer process."""
        return _require(self._call(AddressRequest()).address)

    def sign(self, message: SignedRoundMessage) -> str:
        """Have the signer process validate and sign a message; raise NodeRefusalError if it does not."""
        return _require(self._call(SignMessageRequest(message=message)).signature)

    def identify(self, task: int, round_number: int, challenge: str) -> str:
        """Have the signer process sign the coordinator's challenge to prove the node's identity.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            challenge: The coordinator's 32 random bytes, as 0x-prefixed hex.

        Raises:
            NodeRefusalError: The round is not open, or the signer is unreachable.
        """
        request = SignIdentityRequest(task=task, round=round_number, challenge=challenge)
        return _require(self._call(request).signature)

    def _call(self, request: _Wire) -> SignerResponse:
        return call_with_retry(
            lambda: self._call_once(request), _SignerUnavailableError, self._retry_timeout_s
        )

    def _call_once(self, request: _Wire) -> SignerResponse:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(_RESPONSE_TIMEOUT_S)
                with _address(self._path) as address:
                    connection.connect(address)
                if _peer_uid(connection) != os.geteuid():
                    raise NodeRefusalError("signer_unavailable", "the node's signer runs as another user")
                connection.sendall(request.model_dump_json().encode())
                connection.shutdown(socket.SHUT_WR)
                reply = SignerResponse.model_validate_json(_read(connection))
        except (OSError, ValidationError) as error:
            log.warning("cannot reach the signer at %s: %s", self._path, error)
            raise _unusable() from error
        if reply.refusal is not None:
            raise NodeRefusalError(reply.refusal, f"the node's signer refused: {reply.reason}")
        return reply


class _SignerUnavailableError(NodeRefusalError):
    """No signer is listening, or it closed the connection before responding."""


def is_listening(path: Path) -> bool:
    """Return whether a signer listens at ``path``, without waiting for a busy one."""
    try:
        with socket.socket(socket.AF_UNIX) as probe, _address(path) as address:
            probe.settimeout(_REQUEST_TIMEOUT_S)
            probe.connect(address)
    except (FileNotFoundError, ConnectionRefusedError):
        return False
    except BlockingIOError:
        # Its queue is full.
        pass
    return True


def _require(value: str | None) -> str:
    if value is None:
        raise _unusable()
    return value


def _unusable() -> NodeRefusalError:
    return _SignerUnavailableError("signer_unavailable", "the node's signer returned no usable response")


def _read(connection: socket.socket) -> bytes:
    received = bytearray()
    while part := connection.recv(_MAX_BYTES):
        received += part
        if len(received) > _MAX_BYTES:
            raise OSError(f"received more than {_MAX_BYTES} bytes")
    return bytes(received)


def _peer_uid(connection: socket.socket) -> int:
    """Return the user ID of the peer process, as reported by the kernel."""
    _, uid, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(uid)


@contextmanager
def _address(path: Path) -> Iterator[str]:
    """Yield a short alias of the socket's path, because socket addresses are limited to 107 bytes."""
    folder = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{folder}/{path.name}"
    finally:
        os.close(folder)


def _require_own_folder(folder: Path) -> None:
    status = folder.stat()
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise SetupError(f"other users can access {folder}; run chmod 700 on it")


def _remove_stale_socket(path: Path) -> None:
    if is_listening(path):
        raise SetupError(f"another signer is already listening on {path}")
    path.unlink(missing_ok=True)
