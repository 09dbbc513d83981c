"""Encryption of backups in the age format (https://age-encryption.org/v1).

A backup is encrypted to public keys (*recipients*), so making one needs no secret. Restoring it needs one of
the private keys (*identities*).
"""

import io
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, BinaryIO

import pyrage
from pyrage.x25519 import Identity, Recipient

from collegium.common.cli.output import bad_input
from collegium.common.system.files import write_private

_CHUNK_BYTES = 1 << 16


def create_backup_key(file: Path) -> str:
    """Write a new private key to a new file, like `age-keygen`, and return its public key."""
    if file.exists():
        raise bad_input(f"{file} exists, and backups may depend on it: choose a new file", "bad_file")
    identity = Identity.generate()
    recipient = str(identity.to_public())
    write_private(file, f"# public key: {recipient}\n{identity}", overwrite=False)
    return recipient


def parse_recipients(keys: Sequence[str] | None) -> list[Recipient]:
    """Parse the values of `--recipient`. Raises `CommandError` if there is none, or one is invalid."""
    remedy = "give a public key (age1…) from `backup --new-key` or from age-keygen"
    if not keys:
        raise bad_input(f"backups are encrypted, so --recipient is required: {remedy}", "recipient_required")
    try:
        return [Recipient.from_str(key) for key in keys]
    except pyrage.RecipientError:
        # Not quoted, because it may be the private key.
        raise bad_input(f"--recipient is invalid: {remedy}", "invalid_recipient") from None


def read_identities(files: Sequence[Path]) -> list[Identity]:
    """Read the private keys in the files of `--identity`. Raises `CommandError` if one is not such a file."""
    identities = []
    for file in files:
        lines = map(str.strip, file.read_text(errors="replace").splitlines())
        try:
            identities += [Identity.from_str(line) for line in lines if line and not line.startswith("#")]
        except pyrage.IdentityError:
            message = f"{file} is not a private key (AGE-SECRET-KEY-1…) from `backup --new-key` or age-keygen"
            raise bad_input(message, "invalid_identity") from None
    return identities


@contextmanager
def open_encrypted(target: BinaryIO, recipients: Sequence[Recipient]) -> Iterator[BinaryIO]:
    """Yield a pipe whose content a thread encrypts into ``target``. Do not fork during the block."""

    def encrypt() -> None:
        with source, _connect(read_chunks(source), target.write) as stream:
            pyrage.encrypt_io(stream, stream, recipients)
        target.flush()

    reading, writing = os.pipe()
    with open(reading, "rb") as source, ThreadPoolExecutor(1) as threads:
        encryption = threads.submit(encrypt)
        try:
            with open(writing, "wb") as pipe:
                yield pipe
        finally:
            # If the thread has failed, the block has seen only a broken pipe.
            encryption.result()


def decrypt(file: Path, write: Callable[[bytes], object], identities: Sequence[Identity]) -> None:
    """Stream an encrypted file's content into `write`. It is complete only if this function returns.

    Raises:
        CommandError: No identity fits, or the file is damaged.
    """
    if not identities:
        raise bad_input("backups are encrypted: give the private key with --identity", "identity_required")
    with file.open("rb") as source, _connect(read_chunks(source), write) as stream:
        try:
            pyrage.decrypt_io(stream, stream, identities)
        except (pyrage.DecryptError, OSError) as error:
            if "No matching keys" in str(error):
                message = f"{file} was not encrypted to this key, or is damaged: give another --identity"
                raise bad_input(message, "wrong_identity") from None
            raise bad_input(f"{file} is damaged, or is not a backup", "damaged_backup") from None


def read_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the rest of an open file."""
    return iter(partial(file.read, _CHUNK_BYTES), b"")


class _Stream:
    """pyrage's input and output. Keeps their first error, which pyrage would replace or even ignore."""

    def __init__(self, chunks: Iterable[bytes], write: Callable[[bytes], object]) -> None:
        self._chunks, self._write, self._chunk = filter(None, chunks), write, io.BytesIO()
        self.error: BaseException | None = None

    def read(self, size: int) -> bytes:
        with self._keep_error():
            if data := self._chunk.read(size):
                return data
            self._chunk = io.BytesIO(next(self._chunks, b""))
            return self._chunk.read(size)

    def write(self, data: bytes) -> int:
        with self._keep_error():
            self._write(data)
        return len(data)

    def flush(self) -> None:
        pass

    @contextmanager
    def _keep_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.error = self.error or error
            raise


@contextmanager
def _connect(chunks: Iterable[bytes], write: Callable[[bytes], object]) -> Iterator[_Stream]:
    stream = _Stream(chunks, write)
    try:
        yield stream
    finally:
        if stream.error is not None:
            raise stream.error
