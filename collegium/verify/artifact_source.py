"""Sources of artifacts: a folder of files named by digest, or a hub's URL.

A source returns bytes without checking their digest; the callers do that. Large artifacts are memory-mapped,
so memory use does not grow with the number of adapters in a round.
"""

import mmap
import os
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Protocol

import httpx

from collegium.common.chain.address import EndpointUrl
from collegium.common.http.client import UNCOMPRESSED, open_client, uncompressed_chunks
from collegium.common.http.deadline import deadline
from collegium.common.system.privileges import UnsafePathError, require_root_only
from collegium.verify.errors import ArtifactSourceError, VerificationTimeoutError
from contracts.adapter.manifest import Buffer

MAPPED_FROM_BYTES = 1 << 20
_READ_TIMEOUT_S = 20.0


class ArtifactSource(Protocol):
    """Reads artifacts by digest."""

    def read(self, digest: str, *, max_bytes: int) -> Buffer | None:
        """Return the artifact stored under ``digest``, or None if there is none.

        At most ``max_bytes + 1`` bytes are returned, so the caller can detect an oversized artifact.

        Raises:
            ArtifactSourceError: The source cannot be read, or timed out.
        """


class FolderArtifactSource:
    """Reads artifacts from ``FOLDER/<first two hex digits>/<64 hex digits>``.

    Large files are memory-mapped and must not shrink meanwhile. An artifact store never modifies its files.
    """

    def __init__(self, folder: Path) -> None:
        if not folder.is_dir():
            raise ArtifactSourceError(f"{folder} is not a folder")
        self._folder = folder

    def read(self, digest: str, *, max_bytes: int) -> Buffer | None:
        """Return up to ``max_bytes + 1`` bytes of an artifact, or None if the folder lacks it.

        The digest is not checked. The extra byte lets the caller detect an oversized artifact.

        Raises:
            ArtifactSourceError: The artifact is not a regular file, or cannot be read.
        """
        name = digest.removeprefix("0x")
        what = f"artifact {digest} from the store in {self._folder}"
        try:
            with (
                _naming_timeout(what),
                open(self._folder / name[:2] / name, "rb", opener=_open_nonblocking) as file,
            ):
                if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                    raise ArtifactSourceError(f"artifact {digest} is not a file in {self._folder}")
                return read_or_map(file, max_bytes)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            raise ArtifactSourceError(f"{what} cannot be read: {error}") from error


class HttpSource:
    """Reads artifacts from a hub's ``GET /v1/artifacts/{digest}``.

    Args:
        base_url: The hub's base URL.
        token: An API token, if the hub requires one.
        timeout_s: The deadline for downloading one whole artifact.
    """

    def __init__(self, base_url: str, *, token: str | None = None, timeout_s: float = 600.0) -> None:
        headers = UNCOMPRESSED | ({"Authorization": f"Bearer {token}"} if token else {})
        self._timeout_s = timeout_s
        self._host = EndpointUrl(base_url).host
        try:
            self._client = open_client(base_url, headers=headers, timeout_s=min(timeout_s, _READ_TIMEOUT_S))
        except (httpx.InvalidURL, ValueError, OSError) as error:
            raise ArtifactSourceError(f"the artifact URL is unusable: {error}") from error

    def read(self, digest: str, *, max_bytes: int) -> Buffer | None:
        """Download up to ``max_bytes + 1`` bytes of an artifact; return None if the hub does not have it.

        The digest is not checked. The extra byte lets the caller detect an oversized artifact.

        Raises:
            ArtifactSourceError: The download failed or timed out, or the status is not 200, 404 or 410.
        """
        what = f"artifact {digest} from the store at {self._host}"
        give_up = time.monotonic() + self._timeout_s
        try:
            with (
                _naming_timeout(what),
                deadline(self._timeout_s),
                tempfile.TemporaryFile() as file,
                self._client.stream("GET", f"/v1/artifacts/{digest}") as response,
            ):
                if response.status_code in (httpx.codes.NOT_FOUND, httpx.codes.GONE):
                    return None
                if response.status_code != httpx.codes.OK:
                    raise ArtifactSourceError(f"{what} cannot be read: HTTP {response.status_code}")
                received_bytes = 0
                for chunk in uncompressed_chunks(response):
                    received_bytes += file.write(chunk)
                    if received_bytes > max_bytes:
                        break
                file.flush()
                return read_or_map(file, max_bytes)
        except (httpx.HTTPError, httpx.InvalidURL, httpx.StreamError, OSError, ValueError) as error:
            if time.monotonic() >= give_up:
                raise ArtifactSourceError(
                    f"{what} did not arrive within {self._timeout_s:g} s; use another store"
                ) from error
            raise ArtifactSourceError(f"{what} cannot be read: {error}") from error


@contextmanager
def _naming_timeout(what: str) -> Iterator[None]:
    """Add what was being read to the error, if the verification's time limit expires in this block."""
    try:
        yield
    except VerificationTimeoutError as error:
        raise VerificationTimeoutError(f"while reading {what}: {error}") from error


def open_source(location: str, *, token: str | None = None) -> ArtifactSource:
    """Open the artifact source at ``location``: an http(s) URL, which is sent ``token``, or a folder.

    Raises:
        ArtifactSourceError: It is neither, or this process is root and another user controls the folder.
    """
    if location.startswith(("http://", "https://")):
        return HttpSource(location, token=token)
    try:
        require_root_only(Path(location), recursive=True)
    except UnsafePathError as error:
        raise ArtifactSourceError(str(error)) from error
    return FolderArtifactSource(Path(location))


def _open_nonblocking(path: str, flags: int) -> int:
    """Open without blocking, so that a named pipe cannot hang the verifier."""
    return os.open(path, flags | os.O_NONBLOCK)


def read_or_map(file: IO[bytes], max_bytes: int) -> Buffer:
    """Read or memory-map at most ``max_bytes + 1`` bytes of a file. They stay valid after it is closed."""
    size_bytes = min(file.seek(0, os.SEEK_END), max_bytes + 1)
    if size_bytes >= MAPPED_FROM_BYTES:
        return memoryview(mmap.mmap(file.fileno(), size_bytes, access=mmap.ACCESS_READ))
    file.seek(0)
    return file.read(size_bytes)
