"""A message format that needs no pickle, for a site's workers and a plugin's kind; and the workers' TLS.

A value is a length-prefixed JSON header, followed by its items or by an array's bytes. It is encoded as a
stream, so sending an adapter does not copy it.
"""

import json
import os
import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol

import numpy as np
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from collegium.common.system.relay import tune_connection

_CHUNK_BYTES = 1 << 20
_LENGTH_BYTES = 4


class Stream(Protocol):
    """The methods of a connected socket that carry messages."""

    def sendall(self, data: bytes, /) -> None:
        """Send all the bytes."""

    def recv_into(self, buffer: memoryview, /) -> int:
        """Fill a part of the buffer, and return its size, which is 0 if the peer has closed."""


def create_credential() -> str:
    """Return a new self-signed certificate and its key, as PEM. A site shares it with one worker group."""
    key, now = Ed25519PrivateKey.generate(), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=Collegium workers")
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=365))
        .sign(key, None)
    )
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (certificate.public_bytes(Encoding.PEM) + private).decode()


def wrap_socket(plain: socket.socket, credential: str, *, server_side: bool) -> ssl.SSLSocket:
    """Start TLS on a connected socket. Both ends must hold the same result of `create_credential`.

    Raises:
        OSError: The handshake failed or timed out.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname, context.verify_mode = False, ssl.CERT_REQUIRED
    # `ssl` loads keys only from paths, and this one must not reach a disk.
    with os.fdopen(os.memfd_create("credential"), "wb", buffering=0) as file:
        file.write(credential.encode())
        context.load_cert_chain(path := f"/proc/self/fd/{file.fileno()}")
        context.load_verify_locations(path)
    tune_connection(plain)
    return context.wrap_socket(plain, server_side=server_side)


def encode(value: object) -> Iterator[bytes]:
    """Encode JSON values, numeric arrays and dataclasses, nested in any way, as chunks of about 1 MiB."""
    pending = bytearray()
    for part in _encode_parts(value):
        pending += part
        if len(pending) >= _CHUNK_BYTES:
            yield bytes(pending)
            pending.clear()
    yield bytes(pending)


def send(connection: Stream, value: object) -> None:
    """Send one value, which the peer reads with `receive`."""
    for chunk in encode(value):
        connection.sendall(chunk)


def receive(connection: Stream) -> Any:
    """Read one value. A dataclass arrives as a dict of its fields, and a tuple as a list.

    Raises:
        OSError: The connection closed or timed out.
        ValueError: The data is malformed.
    """
    match json.loads(_read(connection, int.from_bytes(_read(connection, _LENGTH_BYTES)))):
        case ["array", dtype, shape, size_bytes]:
            # Unlike `np.load`, this cannot create Python objects.
            return np.frombuffer(_read(connection, size_bytes), dtype).reshape(shape)
        case ["dict", names]:
            return {name: receive(connection) for name in names}
        case ["list", length]:
            return [receive(connection) for _ in range(length)]
        case ["scalar", value]:
            return value
    raise ValueError("the message has an unknown header")


def _encode_parts(value: object) -> Iterator[bytes]:
    if isinstance(value, np.ndarray):
        yield _header("array", value.dtype.str, value.shape, value.nbytes)
        data = value.ravel().view(np.uint8)
        for start in range(0, len(data), _CHUNK_BYTES):
            yield data[start : start + _CHUNK_BYTES].tobytes()
    elif isinstance(value, Mapping):
        yield _header("dict", list(value))
        for item in value.values():
            yield from _encode_parts(item)
    elif is_dataclass(value):
        yield from _encode_parts({each.name: getattr(value, each.name) for each in fields(value)})
    elif isinstance(value, Sequence) and not isinstance(value, str):
        yield _header("list", len(value))
        for item in value:
            yield from _encode_parts(item)
    else:
        yield _header("scalar", value.item() if isinstance(value, np.generic) else value)


def _header(*items: object) -> bytes:
    text = json.dumps(items).encode()
    return len(text).to_bytes(_LENGTH_BYTES) + text


def _read(connection: Stream, size_bytes: int) -> bytearray:
    data = bytearray(size_bytes)
    rest = memoryview(data)
    while rest:
        if not (received := connection.recv_into(rest[:_CHUNK_BYTES])):
            raise ConnectionError("the connection was closed")
        rest = rest[received:]
    return data
