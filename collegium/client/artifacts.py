"""Resumable upload and download of artifacts."""

import hashlib
import os
from collections.abc import Callable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO

from tenacity import RetryCallState, Retrying, retry_if_exception_type

from collegium.client.session import MAX_ATTEMPTS, Session
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.files import wait_for_lock
from collegium.common.system.privileges import require_root_only
from collegium.common.system.retry import build_retrying
from contracts.digests import format_digest

RESUMABLE_FROM_BYTES = 8 << 20
"""Files of at least this size are uploaded with the resumable protocol."""
MAX_BYTES = 1 << 40
_DISCARD_PARTIAL_CODES = ("wrong_bytes", "artifact_too_large", "range_not_satisfiable")
"""Error codes after which a partial download is useless."""
_CHUNK_BYTES = 1 << 20
_STALE_UPLOAD_TIMEOUT_S = 30.0
_STALE_UPLOAD_POLL_S = 0.2
_BACKOFF_STEP_S = 1.0
"""The backoff grows by this much with each attempt that makes no progress."""


def upload(session: Session, digest: str, file: Path) -> None:
    """Upload a file to the hub, resuming after broken connections.

    Args:
        session: The connection to the hub.
        digest: The file's SHA-256 digest.
        file: The file to upload.

    Raises:
        HubError: The hub rejected the upload or stayed unreachable.
        OSError: The file cannot be read.
    """
    total_bytes = file.stat().st_size
    if total_bytes < RESUMABLE_FROM_BYTES:
        session.send("PUT", _path(digest), content=file.read_bytes(), max_attempts=MAX_ATTEMPTS)
        return
    offset_bytes = 0
    retrying = _retry_while_progressing(lambda: offset_bytes, start=-1)
    for attempt in retrying:
        offset_bytes = _offset(session, digest, total_bytes)
        if offset_bytes >= total_bytes:
            break
        headers = {
            "Content-Range": f"bytes {offset_bytes}-{total_bytes - 1}/{total_bytes}",
            "Content-Length": str(total_bytes - offset_bytes),
        }
        with attempt:
            session.send("PUT", _path(digest), content=_chunks(file, offset_bytes), headers=headers)


def download(session: Session, digest: str, file: Path, max_bytes: int = MAX_BYTES) -> None:
    """Download an artifact. ``file`` is created or replaced only once the data matches the digest.

    Data goes to a locked ``.part`` file next to it, from which an interrupted download resumes.

    Args:
        session: The connection to the hub.
        digest: The artifact's SHA-256 digest.
        file: The destination.
        max_bytes: The largest size to accept.

    Raises:
        HubError: The artifact is not available to this token, the hub is unreachable, or the data is too
            large or does not match the digest.
        UnsafePathError: This process is root, and another user can modify the ``.part`` file.
        OSError: The file cannot be written, or the ``.part`` file is a symlink.
    """
    part = file.with_name(f"{file.name}.part")
    # In a shared folder another user can plant a link or a file under this predictable name.
    with open(part, "a+b", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW, 0o666)) as written:
        require_root_only(part)
        # Another process may be downloading the same file, and may have renamed it while we waited for the
        # lock.
        wait_for_lock(written)
        if not _is_still_at(written, part):
            return download(session, digest, file, max_bytes)
        written.seek(0)
        sha256 = hashlib.file_digest(written, "sha256")
        was_begun = written.tell() > 0
        try:
            if format_digest(sha256.digest()) != digest or not was_begun:
                sha256 = _append_rest(session, digest, written, sha256, max_bytes)
            if format_digest(sha256.digest()) != digest:
                raise HubRejectedError(
                    f"the data from the hub does not match the digest {digest}", code="wrong_bytes"
                )
        except HubRejectedError as refusal:
            are_wrong = refusal.code in _DISCARD_PARTIAL_CODES
            if are_wrong or not written.tell():
                part.unlink()
            if not (are_wrong and was_begun):
                raise
        else:
            written.flush()
            os.replace(part, file)
            return None
    # The partial file may have belonged to another artifact, so start again from the beginning.
    return download(session, digest, file, max_bytes)


def download_export(session: Session, path: str, file: BinaryIO) -> None:
    """Stream an export that the hub generates on request, such as the audit log, into an open file.

    The download is neither retried nor resumed, and no digest is checked.

    Args:
        session: The connection to the hub.
        path: The API path.
        file: The open binary file to write to.

    Raises:
        HubError: The request failed, or the response exceeds ``MAX_BYTES``. The file may be incomplete.
    """
    with session.stream("GET", path, headers={}) as response:
        for chunk in response.iter_bytes():
            if response.num_bytes_downloaded > MAX_BYTES:
                raise HubRejectedError(f"the hub sent more than {MAX_BYTES} bytes", code="too_large")
            file.write(chunk)


def _is_still_at(opened: BinaryIO, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(opened.fileno()), path.stat())
    except FileNotFoundError:
        return False


def _append_rest(
    session: Session, digest: str, written: BinaryIO, sha256: "hashlib._Hash", max_bytes: int
) -> "hashlib._Hash":
    """Append the missing bytes to the partial file, and return the hash of the whole file."""
    for attempt in _retry_while_progressing(written.tell, start=written.tell()):
        headers = {"Range": f"bytes={written.tell()}-"} if written.tell() else {}
        with attempt, session.stream("GET", _path(digest), headers=headers) as response:
            if headers and response.status_code != HTTPStatus.PARTIAL_CONTENT:
                written.truncate(written.seek(0))
                sha256 = hashlib.sha256()
            for chunk in response.iter_bytes():
                if written.tell() + len(chunk) > max_bytes:
                    raise HubRejectedError(
                        f"{digest} has more than {max_bytes} bytes", code="artifact_too_large"
                    )
                written.write(chunk)
                sha256.update(chunk)
    return sha256


def _retry_while_progressing(position: Callable[[], int], start: int) -> Retrying:
    """Retry a transfer until ``MAX_ATTEMPTS`` attempts in a row have not advanced ``position``."""
    furthest, stalls = start, 0

    def count_stalls(_: RetryCallState) -> None:
        nonlocal furthest, stalls
        stalls = 0 if position() > furthest else stalls + 1
        furthest = max(furthest, position())

    return Retrying(
        retry=retry_if_exception_type(HubUnavailableError),
        after=count_stalls,
        wait=lambda _: stalls * _BACKOFF_STEP_S,
        stop=lambda _: stalls >= MAX_ATTEMPTS,
        reraise=True,
    )


def _offset(session: Session, digest: str, total_bytes: int) -> int:
    """Return how many bytes of an upload the hub has received."""
    headers = {"Content-Range": f"bytes */{total_bytes}"}
    # The hub may not have noticed yet that the previous connection is gone.
    retrying = build_retrying(
        lambda error: isinstance(error, HubRejectedError) and error.code == "upload_under_way",
        timeout_s=_STALE_UPLOAD_TIMEOUT_S,
        initial_s=_STALE_UPLOAD_POLL_S,
        max_s=_STALE_UPLOAD_POLL_S,
    )
    response = retrying(session.send, "PUT", _path(digest), headers=headers, max_attempts=MAX_ATTEMPTS)
    return int(response.headers["Upload-Offset"])


def _chunks(file: Path, start: int) -> Iterator[bytes]:
    with file.open("rb") as opened:
        opened.seek(start)
        while chunk := opened.read(_CHUNK_BYTES):
            yield chunk


def _path(digest: str) -> str:
    return f"/v1/artifacts/{digest}"
