"""Artifact store in an S3 bucket, for hubs that run on several machines.

Keys in the bucket:

    stored/DIGEST                      a verified artifact, written in a single request
    wanted/DIGEST                      empty marker; its timestamp is that of the last upload
    incoming/UPLOADER/DIGEST/OFFSET    a chunk of an unfinished upload, which any process can resume
    removed/DIGEST                     an artifact that `remove_if_unused` is deleting

Uploads are staged in an unnamed temporary file until verified, so a killed process leaves nothing behind. The
server must have read-after-write consistency, as Amazon S3, MinIO and Ceph do.
"""

import hashlib
import os
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from io import FileIO
from itertools import chain
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any
from urllib.parse import urlsplit

import botocore.session
from botocore.config import Config
from botocore.credentials import SharedCredentialProvider
from botocore.exceptions import BotoCoreError, ClientError

from collegium.common.http.ca_bundle import CaBundleError, ca_bundle_path
from collegium.common.http.proxies import build_no_proxy_env
from collegium.common.web.errors import NotFoundError, UnavailableError
from contracts.buffers import map_file
from orchestrator.artifacts import receiving
from orchestrator.artifacts.ports import ArtifactStore, StoreUsage, UploadProgress, UploadRange
from orchestrator.artifacts.receiving import Space
from orchestrator.common.errors import ChunkLengthError, DigestMismatchError, StorageFullError

MAX_BYTES = 5 << 30
"""S3's limit for a single PUT request."""
_CONFIG = Config(
    connect_timeout=5,
    read_timeout=30,
    retries={"mode": "standard", "total_max_attempts": 3},
    max_pool_connections=64,
    s3={"addressing_style": "path"},
    # Many servers lack Amazon's newer checksums, and the digest already verifies the content.
    request_checksum_calculation="when_required",
    response_checksum_validation="when_required",
)
_REMEDIES = {
    "NoSuchBucket": "make the bucket",
    "RequestTimeTooSkewed": "its clock and this machine's differ: set them right",
    **dict.fromkeys(
        ("403", "AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "NoCredentialsError"),
        "give the hub a key that may list, read, write and delete there",
    ),
}


class KeyFileError(Exception):
    """A bucket's credentials file is unreadable, or holds no key."""


def _require_key(file: Path, profile: str | None) -> None:
    """Without this check, botocore would silently look for another key, and never read the file again."""
    with suppress(BotoCoreError):
        if SharedCredentialProvider(str(file), profile).load() is not None:
            return
    raise KeyFileError(f"{file} is unreadable, or lacks aws_access_key_id and aws_secret_access_key")


def _drop_prefix(file: FileIO, size_bytes: int) -> None:
    """Remove a file's first bytes in place, and rewind it. For a retry, botocore sends a file from byte 0."""
    file.seek(0)
    while block := os.pread(file.fileno(), receiving.CHUNK_BYTES, size_bytes + file.tell()):
        file.write(block)
    file.truncate()
    file.seek(0)


class BucketArtifactStore(ArtifactStore):
    """An `ArtifactStore` in S3. Every method raises `UnavailableError` if the server fails.

    Args:
        url: The bucket, as `https://SERVER/BUCKET`.
        space: Local folder and limits for staging uploads.
        credentials_file: AWS credentials file; the standard AWS lookup if None.

    Raises:
        KeyFileError: The credentials file holds no key.
    """

    def __init__(self, url: str, space: Space, *, credentials_file: Path | None = None) -> None:
        server, self._bucket = url.rstrip("/").rsplit("/", 1)
        self._name = f"the bucket {self._bucket} at {urlsplit(server).hostname}"
        super().__init__(replace(space, limit_bytes=min(space.limit_bytes, MAX_BYTES)))
        os.environ.update(build_no_proxy_env())
        session = botocore.session.Session()
        if credentials_file is not None:
            _require_key(credentials_file, session.profile)
            session.set_config_variable("credentials_file", str(credentials_file))
        with self._errors():
            verify = ca_bundle_path()
            self._s3 = session.create_client("s3", endpoint_url=server, verify=verify, config=_CONFIG)

    def _append(
        self, digest: str, owner: str, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        # Of two concurrent chunks at the same offset one wins; the digest check catches a wrong one.
        if self._has(digest) and self._want(digest):
            return UploadProgress(upload_range.total_bytes, is_complete=True)
        prefix = f"incoming/{owner}/{digest}/"
        sizes = {each["Key"]: each["Size"] for each in self._list(f"incoming/{owner}/")}
        receiving.require_upload_slot(len({key.split("/")[2] for key in sizes} - {digest}))
        before, offset_bytes = [], 0
        while sizes.get(key := f"{prefix}{offset_bytes}"):
            before.append(key)
            offset_bytes += sizes[key]
        receiving.require_offset(upload_range.start, offset_bytes)
        try:
            progress = self._add(digest, upload_range, chunks, before, key, offset_bytes)
        except (ChunkLengthError, DigestMismatchError, StorageFullError):
            self._delete(prefix)
            raise
        if progress.is_complete:
            self._delete(prefix)
        return progress

    def _add(
        self,
        digest: str,
        upload_range: UploadRange,
        chunks: Iterable[bytes],
        before: list[str],
        key: str,
        at: int,
    ) -> UploadProgress:
        """Store a chunk under `key`, or assemble and publish the artifact if it is the last chunk."""
        with self._open_temporary_file(upload_range.total_bytes) as file:
            file.seek(at)
            try:
                receiving.write_chunks(file, chunks, self._space, upload_range.max_bytes)
            finally:
                # Keep a partial chunk too, so that the upload can resume after it.
                if at < (reached := file.tell()) < upload_range.total_bytes:
                    _drop_prefix(file, at)
                    self._call("put_object", Key=key, Body=file)
            if reached < upload_range.total_bytes:
                return UploadProgress(reached, is_complete=False)
            file.seek(0)
            earlier = chain.from_iterable(map(self._read, before))
            receiving.write_chunks(file, earlier, self._space, at)
            file.seek(0)
            receiving.require_digest(hashlib.file_digest(file, "sha256"), digest)
            return UploadProgress(reached, is_complete=True, is_new=self._publish(digest, file))

    def size_bytes(self, digest: str) -> int:
        """Return an artifact's size, or raise `NotFoundError`."""
        with suppress(NotFoundError, DigestMismatchError):
            key = f"stored/{receiving.require_valid_digest(digest)}"
            return int(self._call("head_object", Key=key)["ContentLength"])
        # A HEAD response cannot distinguish a missing bucket from a missing key.
        self._call("list_objects_v2", MaxKeys=1)
        raise NotFoundError(f"artifact {digest[:80]} is not stored")

    def map(self, digest: str) -> memoryview:
        """Download an artifact to a temporary file and map it, or raise `NotFoundError`."""
        with self._open_temporary_file(self.size_bytes(digest)) as file:
            receiving.write_chunks(file, self.chunks(digest), self._space)
            return map_file(file)

    def usage(self) -> StoreUsage:
        """Return the number and total size of complete artifacts."""
        sizes = [each["Size"] for each in self._list("stored/")]
        return StoreUsage(len(sizes), sum(sizes))

    def list_unused_since(self, unix_s: int) -> Iterator[str]:
        """Yield the digests of artifacts that were last uploaded before `unix_s`."""
        # An artifact that was copied into the bucket by hand has no marker.
        stored, wanted = self._times_unix_s("stored/"), self._times_unix_s("wanted/")
        return (digest for digest, at in stored.items() if max(at, wanted.get(digest, 0)) < unix_s)

    def remove_if_unused(self, digest: str, unix_s: int) -> bool:
        """Delete an artifact unless it was uploaded again since `unix_s`. Return whether it was deleted."""
        with suppress(NotFoundError):
            # Move it first: a later upload stores it again, and an earlier one shows in the marker.
            self._move(f"stored/{digest}", f"removed/{digest}")
            if any(at >= unix_s for at in self._times_unix_s(f"wanted/{digest}").values()):
                self.restore_interrupted_removals()
                return False
            self._delete(f"removed/{digest}")
            self._delete(f"wanted/{digest}")
            return True
        return False

    def restore_interrupted_removals(self) -> None:
        """Restore artifacts whose removal was interrupted. No removal may be running."""
        for each in self._list("removed/"):
            self._move(each["Key"], each["Key"].replace("removed/", "stored/", 1))

    def remove_stale_uploads(self, unix_s: int) -> None:
        """Delete the chunks of unfinished uploads that arrived before `unix_s`."""
        for name, at in self._times_unix_s("incoming/").items():
            if at < unix_s:
                self._call("delete_object", Key=f"incoming/{name}")

    @contextmanager
    def _open_temporary_file(self, expected_bytes: int) -> Iterator[FileIO]:
        with receiving.translate_disk_errors():
            self._space.folder.mkdir(parents=True, exist_ok=True)
            self._space.require_room(expected_bytes)
            file = TemporaryFile(dir=self._space.folder, buffering=0)  # noqa: SIM115 (closed below)
        with file:
            yield file

    def _publish(self, digest: str, file: FileIO) -> bool:
        if self._want(digest):
            return False
        file.seek(0)
        self._call("put_object", Key=f"stored/{digest}", Body=file)
        return True

    def _want(self, digest: str) -> bool:
        """Update an artifact's marker, then check that it is stored. `remove_if_unused` needs this order."""
        self._call("put_object", Key=f"wanted/{digest}", Body=b"")
        return self._has(digest)

    def _has(self, digest: str) -> bool:
        return bool(self._list(f"stored/{digest}"))

    def _read_span(self, digest: str, span: range) -> Generator[bytes]:
        return self._read(f"stored/{digest}", span)

    def _read(self, key: str, span: range | None = None) -> Generator[bytes]:
        if span is None or span:
            part = {} if span is None else {"Range": f"bytes={span.start}-{span.stop - 1}"}
            with closing(self._call("get_object", Key=key, **part)["Body"]) as body, self._errors():
                yield from body.iter_chunks(receiving.CHUNK_BYTES)

    def _move(self, key: str, new_key: str) -> None:
        self._call("copy_object", Key=new_key, CopySource={"Bucket": self._bucket, "Key": key})
        self._call("delete_object", Key=key)

    def _delete(self, prefix: str) -> None:
        for each in self._list(prefix):
            self._call("delete_object", Key=each["Key"])

    def _times_unix_s(self, prefix: str) -> dict[str, float]:
        """Return each object's modification time, keyed by the rest of its key."""
        found = self._list(prefix)
        return {each["Key"].removeprefix(prefix): each["LastModified"].timestamp() for each in found}

    def _list(self, prefix: str) -> list[dict[str, Any]]:
        with self._errors():
            pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=prefix)
            return [each for page in pages for each in page.get("Contents", ())]

    def _call(self, operation: str, **arguments: object) -> Any:
        with self._errors():
            return getattr(self._s3, operation)(Bucket=self._bucket, **arguments)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except CaBundleError as error:
            raise UnavailableError(str(error)) from error
        except (ClientError, BotoCoreError) as error:
            # Report only the code, because the server's message may contain the access key id.
            code = error.response["Error"]["Code"] if isinstance(error, ClientError) else type(error).__name__
            if code in ("404", "NoSuchKey"):
                raise NotFoundError(f"{self._name} does not hold it") from None
            if "Quota" in code or "Full" in code:
                raise StorageFullError(f"{self._name} is full; nothing was stored") from None
            remedy = _REMEDIES.get(code, "look at the server, its address and its certificate")
            raise UnavailableError(f"{self._name} does not work ({code}); {remedy}") from None
