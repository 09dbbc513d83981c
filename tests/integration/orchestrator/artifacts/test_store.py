"""Contract tests for the artifact stores: a folder, and a bucket on a real S3 server."""

import os
import resource
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest

from collegium.common.web.errors import ConflictError, NotFoundError, TooLargeError, UnavailableError
from contracts.digests import sha256_digest
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.artifacts.bucket import BucketArtifactStore
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.artifacts.ports import ArtifactStore, StoreUsage, UploadProgress, UploadRange
from orchestrator.artifacts.receiving import Space
from orchestrator.common.errors import ChunkLengthError, DigestMismatchError, StorageFullError
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings, SettingsError
from tests.support.s3 import SECRET, S3Server

LIMIT_BYTES = 1_000_000
DATA = bytes(range(256)) * 2_000
NOW = int(time.time())
LATER = NOW + 1_000_000


@pytest.fixture(params=["folder", "bucket"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> ArtifactStore:
    if request.param == "folder":
        return FolderArtifactStore(tmp_path / "artifacts", LIMIT_BYTES)
    server: S3Server = request.getfixturevalue("s3")
    return server.store(server.new_bucket(), Space(tmp_path / "artifacts", LIMIT_BYTES))


def in_chunks(data: bytes, chunk_bytes: int) -> Iterator[bytes]:
    for start in range(0, len(data), chunk_bytes):
        yield data[start : start + chunk_bytes]


@pytest.mark.parametrize("chunk_bytes", [7_777, LIMIT_BYTES])
def test_stored_artifact_can_be_read(store: ArtifactStore, chunk_bytes: int) -> None:
    digest = sha256_digest(DATA)
    assert store.put(digest, in_chunks(DATA, chunk_bytes)) is True
    assert store.size_bytes(digest) == len(DATA)
    assert b"".join(store.chunks(digest)) == DATA
    assert store.read(digest, len(DATA)) == store.map(digest) == DATA
    with pytest.raises(NotFoundError):
        store.map(sha256_digest(b"other"))


def test_put_again_changes_nothing(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    assert store.put(digest, [DATA]) is False
    assert store.read(digest, LIMIT_BYTES) == DATA


def test_empty_artifact(store: ArtifactStore) -> None:
    digest = sha256_digest(b"")
    assert store.put(digest, []) is True
    assert store.read(digest, 0) == b""


def test_digest_mismatch_is_rejected(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    with pytest.raises(DigestMismatchError):
        store.put(digest, [DATA[:-1]])
    with pytest.raises(NotFoundError):
        store.size_bytes(digest)


def test_wrong_bytes_do_not_replace_right_ones(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    with pytest.raises(DigestMismatchError):
        store.put(digest, [b"wrong"])
    assert store.read(digest, LIMIT_BYTES) == DATA


@pytest.mark.parametrize(
    "name", ["", "..", "../../etc/passwd", "0x12", "0x" + "AB" * 32, "0x" + "/" * 64, "\0" * 66]
)
def test_names_that_are_not_digests_are_rejected(store: ArtifactStore, name: str) -> None:
    with pytest.raises(DigestMismatchError):
        store.put(name, [DATA])
    for ask in (store.size_bytes, store.chunks, lambda digest: store.read(digest, 1)):
        with pytest.raises(NotFoundError):
            ask(name)


def test_oversized_artifact_is_rejected_before_it_is_fully_read(store: ArtifactStore) -> None:
    read_bytes = 0

    def endless() -> Iterator[bytes]:
        nonlocal read_bytes
        while True:
            read_bytes += 1_000
            yield b"x" * 1_000

    with pytest.raises(TooLargeError):
        store.put(sha256_digest(b"x"), endless())
    assert read_bytes <= LIMIT_BYTES + 1_000
    with pytest.raises(NotFoundError):
        store.size_bytes(sha256_digest(b"x"))


def test_read_over_the_size_limit_is_rejected(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    with pytest.raises(TooLargeError):
        store.read(digest, len(DATA) - 1)


def test_an_interrupted_upload_leaves_nothing(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)

    def broken() -> Iterator[bytes]:
        yield DATA[:1_000]
        raise ConnectionError("gone")

    with pytest.raises(ConnectionError):
        store.put(digest, broken())
    with pytest.raises(NotFoundError):
        store.size_bytes(digest)


def test_missing_artifact_raises_before_the_first_chunk(store: ArtifactStore) -> None:
    with pytest.raises(NotFoundError):
        store.chunks(sha256_digest(DATA))


def test_concurrent_puts_of_the_same_artifact(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: store.put(digest, in_chunks(DATA, 10_000)), range(16)))
    assert store.read(digest, LIMIT_BYTES) == DATA


def test_the_folder_holds_finished_files_only(tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path, LIMIT_BYTES)
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    with pytest.raises(DigestMismatchError):
        store.put(sha256_digest(b"other"), [DATA])
    files = [file.relative_to(tmp_path) for file in tmp_path.rglob("*") if file.is_file()]
    assert files == [Path(digest[2:4]) / digest[2:]]


# --- ranges and chunks


@pytest.mark.parametrize(
    ("start", "stop"), [(0, 0), (0, 1), (5, 5), (255, 300_000), (511_999, None), (7, 10**9)]
)
def test_range_can_be_read(store: ArtifactStore, start: int, stop: int | None) -> None:
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    assert b"".join(store.chunks(digest, start, stop)) == DATA[start:stop]


def send(
    store: ArtifactStore, start: int, stop: int, uploader: str = "a", data: bytes = DATA
) -> UploadProgress:
    chunk = UploadRange(start, stop, len(data))
    return store.append(sha256_digest(DATA), uploader, chunk, in_chunks(data[start:stop], 10_000))


def get_progress(store: ArtifactStore, uploader: str = "a") -> UploadProgress:
    return store.append(sha256_digest(DATA), uploader, UploadRange(None, len(DATA), len(DATA)), [])


def test_chunks_are_assembled_into_an_artifact(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    assert get_progress(store) == UploadProgress(0, is_complete=False)
    assert send(store, 0, 1) == UploadProgress(1, is_complete=False)
    assert send(store, 1, 300_000) == UploadProgress(300_000, is_complete=False)
    with pytest.raises(NotFoundError):
        store.size_bytes(digest)
    done = UploadProgress(len(DATA), is_complete=True, is_new=True)
    assert send(store, 300_000, len(DATA)) == done
    assert store.read(digest, LIMIT_BYTES) == DATA
    assert send(store, 0, 1) == get_progress(store) == UploadProgress(len(DATA), is_complete=True)


def test_empty_artifact_has_no_chunks(store: ArtifactStore) -> None:
    digest = sha256_digest(b"")
    assert store.append(digest, "a", UploadRange(None, 0, 0), []) == UploadProgress(
        0, is_complete=True, is_new=True
    )
    assert store.read(digest, 0) == b""


def test_interrupted_chunk_is_kept_and_resumed(store: ArtifactStore) -> None:
    def broken() -> Iterator[bytes]:
        yield DATA[:1_000]
        raise ConnectionError("gone")

    with pytest.raises(ConnectionError):
        store.append(sha256_digest(DATA), "a", UploadRange(0, len(DATA), len(DATA)), broken())
    assert get_progress(store) == UploadProgress(1_000, is_complete=False)
    with pytest.raises(ConflictError, match=r"\b1000 bytes"):
        send(store, 0, len(DATA))
    with pytest.raises(ConflictError, match=r"\b1000 bytes"):
        send(store, 1_001, len(DATA))
    assert send(store, 1_000, len(DATA)).is_complete


def test_uploaders_do_not_disturb_one_another(store: ArtifactStore) -> None:
    send(store, 0, 1_000, "mallory", b"\0" * len(DATA))
    send(store, 0, 2_000, "alice")
    assert get_progress(store, "mallory").offset_bytes == 1_000
    assert send(store, 2_000, len(DATA), "alice").is_complete


def test_wrong_chunks_are_detected_and_discarded(store: ArtifactStore) -> None:
    send(store, 0, 1_000, data=b"\0" * len(DATA))
    with pytest.raises(DigestMismatchError):
        send(store, 1_000, len(DATA))
    assert get_progress(store).offset_bytes == 0
    with pytest.raises(ChunkLengthError):
        store.append(sha256_digest(DATA), "a", UploadRange(0, 10, len(DATA)), [b"x" * 11])
    assert get_progress(store).offset_bytes == 0
    with pytest.raises(TooLargeError):
        store.append(sha256_digest(DATA), "a", UploadRange(0, 1, LIMIT_BYTES + 1), [b"x"])
    with pytest.raises(DigestMismatchError):
        store.append("../../x", "a", UploadRange(0, 1, 1), [b"x"])


def test_stale_artifacts_can_be_listed_and_removed(store: ArtifactStore) -> None:
    digest = sha256_digest(DATA)
    store.put(digest, [DATA])
    assert list(store.list_unused_since(NOW - 1_000)) == []
    assert list(store.list_unused_since(LATER)) == [digest]
    assert not store.remove_if_unused(digest, NOW - 1_000)
    assert store.size_bytes(digest) == len(DATA)
    assert store.remove_if_unused(digest, LATER)
    assert not store.remove_if_unused(digest, LATER)
    with pytest.raises(NotFoundError):
        store.size_bytes(digest)
    other = UploadRange(0, 1, 2)
    store.append(digest, "a", other, [b"x"])
    how_far = UploadRange(None, 2, 2)
    store.remove_stale_uploads(NOW - 1_000)
    assert store.append(digest, "a", how_far, []).offset_bytes == 1
    store.remove_stale_uploads(LATER)
    assert store.append(digest, "a", how_far, []).offset_bytes == 0


# --- folder store only


def files_in(folder: Path) -> list[Path]:
    return [file for file in folder.rglob("*") if file.is_file()]


def test_upload_accepts_one_chunk_at_a_time(tmp_path: Path) -> None:
    store, begun, go_on = FolderArtifactStore(tmp_path, LIMIT_BYTES), Event(), Event()

    def slow() -> Iterator[bytes]:
        yield DATA[:10]
        begun.set()
        assert go_on.wait(60)

    with ThreadPoolExecutor(1) as thread:
        chunk = UploadRange(0, 10, len(DATA))
        first = thread.submit(store.append, sha256_digest(DATA), "a", chunk, slow())
        assert begun.wait(60)
        with pytest.raises(ConflictError, check=lambda error: error.code == "upload_under_way"):
            get_progress(store)
        assert get_progress(store, "another").offset_bytes == 0
        go_on.set()
        assert first.result(60).offset_bytes == 10
    assert get_progress(store).offset_bytes == 10


def test_a_quota_is_never_exceeded_and_nothing_is_left_half_stored(tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path, LIMIT_BYTES, quota_bytes=len(DATA) + 100)
    store.put(sha256_digest(DATA), [DATA])
    more = b"y" * 101
    with pytest.raises(StorageFullError, match="quota"):
        store.put(sha256_digest(more), [more])
    with pytest.raises(StorageFullError):
        store.put(sha256_digest(more), [more], length_bytes=101)
    with pytest.raises(StorageFullError):
        store.append(sha256_digest(more), "a", UploadRange(0, 50, 101), [more[:50]])
    assert [file.stat().st_size for file in files_in(tmp_path)] == [len(DATA)]
    store.put(sha256_digest(more[:100]), [more[:100]])
    assert store.put(sha256_digest(DATA), [DATA[:-1], DATA[-1:]]) is False


def test_many_uploads_at_once_stay_within_the_quota(tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path, LIMIT_BYTES, quota_bytes=100_000)

    def put(number: int) -> None:
        data = bytes([number]) * 20_000
        with suppress(StorageFullError):
            store.put(sha256_digest(data), in_chunks(data, 1_000))

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(put, range(16)))
    stored = files_in(tmp_path)
    assert stored
    assert sum(file.stat().st_size for file in stored) <= 100_000
    assert not any("incoming" in file.parts for file in stored)


def test_the_disk_keeps_its_reserve(tmp_path: Path) -> None:
    (tmp_path / "incoming").mkdir()
    store = FolderArtifactStore(tmp_path, LIMIT_BYTES, reserve_bytes=1 << 62)
    with pytest.raises(StorageFullError, match="must stay free"):
        store.put(sha256_digest(DATA), [DATA])
    assert files_in(tmp_path) == []


@contextmanager
def limit_file_size(size_bytes: int) -> Iterator[None]:
    """Make the kernel reject writes beyond a file size, as a full disk does."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_write_failure_is_reported_as_full_and_leaves_nothing(tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path, LIMIT_BYTES)
    with limit_file_size(300_000):
        with pytest.raises(StorageFullError):
            store.put(sha256_digest(DATA), in_chunks(DATA, 70_000))
        assert files_in(tmp_path) == []
        send(store, 0, 200_000)
        with pytest.raises(StorageFullError):
            send(store, 200_000, len(DATA))
        assert files_in(tmp_path) == []
    assert send(store, 0, len(DATA)).is_complete


def test_artifact_put_during_its_removal_is_kept(tmp_path: Path) -> None:
    store, digest = FolderArtifactStore(tmp_path, LIMIT_BYTES), sha256_digest(DATA)
    store.put(digest, [DATA])
    (file,) = files_in(tmp_path)
    os.utime(file, (0, 0))
    assert list(store.list_unused_since(NOW)) == [digest]
    store.put(digest, [DATA])
    assert not store.remove_if_unused(digest, NOW)
    assert store.read(digest, LIMIT_BYTES) == DATA
    assert files_in(tmp_path) == [file]


# --- bucket store only


def test_upload_resumes_on_another_machine(s3: S3Server, tmp_path: Path) -> None:
    url = s3.new_bucket()
    one, other = (s3.store(url, Space(tmp_path / name, LIMIT_BYTES)) for name in ("one", "other"))
    send(one, 0, 1_000)
    send(other, 1_000, 300_000)
    assert send(one, 300_000, len(DATA)).is_new
    assert other.read(sha256_digest(DATA), LIMIT_BYTES) == DATA
    assert (other.usage(), files_in(tmp_path)) == (StoreUsage(1, len(DATA)), [])
    assert [key.partition("/")[0] for key in s3.keys(url)] == ["stored", "wanted"]


def test_retried_request_sends_the_same_chunk(s3, tmp_path):
    store = s3.store(s3.new_bucket(), Space(tmp_path, LIMIT_BYTES))
    store._s3.meta.events.register(
        "needs-retry.s3.PutObject", lambda attempts, **_: 0 if attempts == 1 else None
    )
    send(store, 0, 1_000)
    send(store, 1_000, 300_000)
    assert send(store, 300_000, len(DATA)).is_new


def test_objects_copied_into_the_bucket_are_listed_for_backup(s3: S3Server, tmp_path: Path) -> None:
    store, digest = s3.store(s3.new_bucket(), Space(tmp_path, LIMIT_BYTES)), sha256_digest(DATA)
    store._call("put_object", Key=f"stored/{digest}", Body=DATA)
    assert (list(store.list_unused_since(NOW - 1_000)), list(store.list_unused_since(LATER))) == (
        [],
        [digest],
    )
    assert store.remove_if_unused(digest, LATER)


@pytest.mark.parametrize("is_killed", [False, True], ids=["put meanwhile", "killed meanwhile"])
def test_artifact_set_aside_for_removal_is_restored(
    s3: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_killed: bool
) -> None:
    store, digest = s3.store(s3.new_bucket(), Space(tmp_path, LIMIT_BYTES)), sha256_digest(DATA)
    store.put(digest, [DATA])

    def new_mark(*_: object) -> dict[str, int]:
        with pytest.raises(NotFoundError):
            store.size_bytes(digest)
        if is_killed:
            raise SystemExit
        return {"": LATER}

    monkeypatch.setattr(store, "_times_unix_s", new_mark)
    with suppress(SystemExit):
        assert not store.remove_if_unused(digest, LATER)
    if is_killed:
        store.restore_interrupted_removals()
    assert store.read(digest, LIMIT_BYTES) == DATA


@pytest.mark.parametrize("content", [None, "", "no key", "[default]\naws_access_key_id = half\n"])
def test_hub_does_not_start_without_the_key_that_it_names(tmp_path: Path, content: str | None) -> None:
    if content is not None:
        (tmp_path / "key").write_text(content)
    settings = Settings(
        artifact_folder=tmp_path,
        artifact_bucket_url="http://127.0.0.1/any",
        artifact_credentials_file=tmp_path / "key",
    )
    with pytest.raises(SettingsError, match="artifact_credentials_file"):
        open_artifacts(settings)


@pytest.mark.parametrize(
    ("fault", "remedy"), [("bucket", "make the bucket"), ("key", "a key"), ("server", "look at")]
)
def test_bucket_failure_is_not_reported_as_a_missing_artifact(
    s3: S3Server, tmp_path: Path, fault: str, remedy: str
) -> None:
    urls = {"bucket": f"{s3.url}/no-such", "server": f"http://127.0.0.1:{reserve_port()}/any"}
    key_file = s3.credentials_file
    if fault == "key":
        (key_file := tmp_path / "key").write_text(s3.credentials_file.read_text().replace(SECRET, "another"))
    store = BucketArtifactStore(
        urls.get(fault) or s3.new_bucket(), Space(tmp_path, LIMIT_BYTES), credentials_file=key_file
    )
    with pytest.raises(UnavailableError, match=rf"127\.0\.0\.1.*{remedy}"):
        store.size_bytes(sha256_digest(DATA))
