"""A signer behind a Unix socket: the process that serves it holds the key, whoever asks does not.

One question and one answer a connection, each a JSON object, the question ended by closing that direction.
Both ends refuse a peer of another user. Questions are typed messages, never digests.
"""

import logging
import os
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from collegium.system.retry import call_with_retry
from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.messages import Address, Attestation, Commit, Proposal, RoundNumber, TaskNumber
from tier_global.errors import ChainUnavailableError, NodeRefusalError, SetupError
from tier_global.signer.signing import RoundMessage, Signer

_MAX_BYTES = 1 << 14
_REQUEST_TIMEOUT_S = 5.0
"""How long a question may take to arrive."""
_RESPONSE_TIMEOUT_S = 60.0
"""How long an answer may take: the signer asks the chain several times."""

log = logging.getLogger("collegium.signer")


class _Wire(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class AddressRequest(_Wire):
    """Whom do you sign for?"""

    kind: Literal["address"] = "address"


class SignIdentityRequest(_Wire):
    """Say who the node is, in one round."""

    kind: Literal["identify"] = "identify"
    task: TaskNumber
    round: RoundNumber
    challenge: Digest


class SignProposalRequest(_Wire):
    """Sign a proposal."""

    kind: Literal["proposal"] = "proposal"
    message: Proposal


class SignCommitRequest(_Wire):
    """Sign a commitment."""

    kind: Literal["commit"] = "commit"
    message: Commit


class SignAttestationRequest(_Wire):
    """Sign an attestation."""

    kind: Literal["attestation"] = "attestation"
    message: Attestation


SignerRequest = Annotated[
    AddressRequest | SignIdentityRequest | SignProposalRequest | SignCommitRequest | SignAttestationRequest,
    Field(discriminator="kind"),
]
_REQUEST_ADAPTER: TypeAdapter[SignerRequest] = TypeAdapter(SignerRequest)


class SignerResponse(_Wire):
    """An account or a signature; or why there is none."""

    address: Address | None = None
    signature: str | None = None
    refusal: str | None = None
    reason: str = ""


@contextmanager
def listen(path: Path) -> Iterator[socket.socket]:
    """A socket at ``path``, in a folder that only its owner can enter; what a dead signer left is replaced.

    Raises:
        SetupError: another signer serves it, others can enter the folder, or it cannot be made.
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
        raise SetupError(f"the signer's socket {path}: {error}") from error
    with server:
        try:
            yield server
        finally:
            path.unlink(missing_ok=True)


def serve(server: socket.socket, signer: Signer) -> None:
    """Answer questions, one after the other, for ever."""
    while True:
        connection, _ = server.accept()
        with connection:
            connection.settimeout(_REQUEST_TIMEOUT_S)
            try:
                if _peer_uid(connection) != os.geteuid():
                    log.warning("a process of another user was turned away")
                    continue
                reply = handle_request(_read(connection), signer)
                connection.sendall(reply.model_dump_json().encode())
            except OSError as error:
                log.warning("a question was not answered: %s", error)


def handle_request(request: bytes, signer: Signer) -> SignerResponse:
    """The answer to one question, whatever its bytes are."""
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
            case _:
                reply = SignerResponse(signature=signer.sign(parsed.message))
                log.info(
                    "%s signed, round %d of task %d", parsed.kind, parsed.message.round, parsed.message.task
                )
                return reply
    except NodeRefusalError as refusal:
        log.warning("%s refused (%s): %s", parsed.kind, refusal.code, refusal)
        return SignerResponse(refusal=refusal.code, reason=str(refusal))
    except ChainUnavailableError as error:
        log.warning("the chain: %s", error)
        return SignerResponse(
            refusal="chain_unavailable", reason="the signer's chain endpoint gives no usable answer"
        )
    except ProtocolError as error:
        return SignerResponse(refusal=error.code, reason=str(error))


class SocketSigner:
    """The signer that a process serves at a socket; one that is away is waited for, for ``retry_timeout_s``."""

    def __init__(self, node: str, path: Path, retry_timeout_s: float = 0.0) -> None:
        self._node = node
        self._path = path
        self._retry_timeout_s = retry_timeout_s

    @property
    def node(self) -> str:
        return self._node

    def address(self) -> str:
        address = self._call(AddressRequest()).address
        if address is None:
            raise _unusable()
        return address

    def sign(self, message: RoundMessage) -> str:
        match message:
            case Proposal():
                return self._signature(SignProposalRequest(message=message))
            case Commit():
                return self._signature(SignCommitRequest(message=message))
            case Attestation():
                return self._signature(SignAttestationRequest(message=message))

    def identify(self, task: int, round_number: int, challenge: str) -> str:
        return self._signature(SignIdentityRequest(task=task, round=round_number, challenge=challenge))

    def _signature(self, request: _Wire) -> str:
        signature = self._call(request).signature
        if signature is None:
            raise _unusable()
        return signature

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
                    raise NodeRefusalError("signer_unavailable", "the node's signer is another user's")
                connection.sendall(request.model_dump_json().encode())
                connection.shutdown(socket.SHUT_WR)
                reply = SignerResponse.model_validate_json(_read(connection))
        except (OSError, ValidationError) as error:
            log.warning("the signer at %s: %s", self._path, error)
            raise _unusable() from error
        if reply.refusal is not None:
            raise NodeRefusalError(reply.refusal, f"the node's signer refuses: {reply.reason}")
        return reply


class _SignerUnavailableError(NodeRefusalError):
    """No signer serves the socket now, or it ended in the middle of an answer."""


def _unusable() -> NodeRefusalError:
    return _SignerUnavailableError("signer_unavailable", "the node's signer gives no usable answer")


def _read(connection: socket.socket) -> bytes:
    received = bytearray()
    while part := connection.recv(_MAX_BYTES):
        received += part
        if len(received) > _MAX_BYTES:
            raise OSError(f"more than {_MAX_BYTES} bytes came")
    return bytes(received)


def _peer_uid(connection: socket.socket) -> int:
    """The user of the process at the other end, as the kernel knows it."""
    _, uid, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(uid)


@contextmanager
def _address(path: Path) -> Iterator[str]:
    """The socket at ``path`` under a short name: the kernel takes 107 bytes, and a path may be longer."""
    folder = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{folder}/{path.name}"
    finally:
        os.close(folder)


def _require_own_folder(folder: Path) -> None:
    status = folder.stat()
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise SetupError(f"others than you can enter {folder}: run chmod 700 on it")


def _remove_stale_socket(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            with _address(path) as address:
                probe.connect(address)
        except FileNotFoundError:
            return
        except ConnectionRefusedError:
            path.unlink()
            return
    raise SetupError(f"another signer serves {path}")
