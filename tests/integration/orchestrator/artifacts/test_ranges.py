"""Partial artifact transfers over HTTP: range downloads, chunked uploads and a full store."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from httpx import Response

from contracts.digests import sha256_digest
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from tests.support.orchestrator_double_rig import ARTIFACT_LIMIT_BYTES, DEPLOYMENT, Rig

DATA = bytes(range(256)) * 20
SIZE = len(DATA)
DIGEST = sha256_digest(DATA)
PATH = f"/v1/artifacts/{DIGEST}"


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.close()


def status_and_code(response: Response) -> tuple[int, str]:
    assert response.headers["content-type"] == "application/problem+json"
    return response.status_code, response.json()["code"]


# --- downloads


@pytest.mark.parametrize(
    ("range_header", "start", "stop"),
    [
        ("bytes=0-0", 0, 1),
        ("bytes=0-", 0, SIZE),
        ("bytes=1-9", 1, 10),
        ("bytes=100-99999", 100, SIZE),
        (f"bytes={SIZE - 1}-", SIZE - 1, SIZE),
        ("bytes=-1", SIZE - 1, SIZE),
        ("bytes=-99999", 0, SIZE),
    ],
)
def test_range_download(rig: Rig, range_header: str, start: int, stop: int) -> None:
    rig.put(DATA)
    response = rig.coordinator.get(PATH, headers={"Range": range_header})
    assert (response.status_code, response.content) == (206, DATA[start:stop])
    assert response.headers["content-range"] == f"bytes {start}-{stop - 1}/{SIZE}"
    assert response.headers["content-length"] == str(stop - start)


@pytest.mark.parametrize("range_header", [f"bytes={SIZE}-", "bytes=99999-999999", "bytes=-0"])
def test_unsatisfiable_range_is_rejected(rig: Rig, range_header: str) -> None:
    rig.put(DATA)
    response = rig.coordinator.get(PATH, headers={"Range": range_header})
    assert status_and_code(response) == (416, "range_not_satisfiable")
    assert response.headers["content-range"] == f"bytes */{SIZE}"


@pytest.mark.parametrize(
    "range_header",
    ["bytes=", "bytes=-", "bytes=5-4", "bytes=a-b", "items=0-1", "bytes=0-1,3-4", "bytes=" + "9" * 40 + "-"],
)
def test_malformed_range_is_ignored(rig: Rig, range_header: str) -> None:
    rig.put(DATA)
    response = rig.coordinator.get(PATH, headers={"Range": range_header})
    assert (response.status_code, response.content) == (200, DATA)


def test_range_of_another_version_returns_the_whole_artifact(rig: Rig) -> None:
    rig.put(DATA)
    headers = {"Range": "bytes=0-0", "If-Range": f'"{DIGEST}"'}
    assert rig.coordinator.get(PATH, headers=headers).status_code == 206
    assert rig.coordinator.get(PATH, headers=headers | {"If-Range": '"other"'}).status_code == 200


def test_head_and_conditional_requests_send_no_body(rig: Rig) -> None:
    assert rig.coordinator.head(PATH).status_code == 404
    rig.put(DATA)
    found = rig.coordinator.head(PATH)
    assert (found.status_code, found.content) == (200, b"")
    assert found.headers["content-length"] == str(SIZE)
    assert found.headers["accept-ranges"] == rig.coordinator.get(PATH).headers["accept-ranges"] == "bytes"
    assert rig.auditor.head(PATH).status_code == 403
    again = rig.coordinator.get(PATH, headers={"If-None-Match": found.headers["etag"], "Range": "bytes=0-0"})
    assert (again.status_code, again.content) == (304, b"")


# --- uploads


def send(rig: Rig, start: int, stop: int, data: bytes = DATA) -> Response:
    headers = {"Content-Range": f"bytes {start}-{stop - 1}/{len(data)}"}
    return rig.coordinator.put(PATH, content=data[start:stop], headers=headers)


def get_progress(rig: Rig) -> Response:
    return rig.coordinator.put(PATH, headers={"Content-Range": f"bytes */{SIZE}"})


def test_chunked_upload(rig: Rig) -> None:
    assert (get_progress(rig).status_code, get_progress(rig).headers["upload-offset"]) == (202, "0")
    first = send(rig, 0, 1_000)
    assert (first.status_code, first.headers["upload-offset"]) == (202, "1000")
    assert first.json() == {"digest": DIGEST, "complete": False}
    assert status_and_code(send(rig, 0, 1_000)) == (409, "wrong_offset")
    assert status_and_code(send(rig, 1_001, SIZE)) == (409, "wrong_offset")
    assert get_progress(rig).headers["upload-offset"] == "1000"
    assert rig.coordinator.get(PATH).status_code == 404
    last = send(rig, 1_000, SIZE)
    assert (last.status_code, last.json()["complete"]) == (201, True)
    assert rig.coordinator.get(PATH).content == DATA
    assert get_progress(rig).json()["complete"] is True


def test_upload_resumes_in_another_process(rig: Rig, tmp_path: Path) -> None:
    send(rig, 0, 1_000)
    rig.app.state.services = create_app(
        rig.database, FolderArtifactStore(tmp_path / "artifacts", ARTIFACT_LIMIT_BYTES), DEPLOYMENT, rig.clock
    ).state.services
    assert send(rig, 1_000, SIZE).status_code == 201


def test_chunks_with_wrong_digest_are_rejected_at_the_end_and_discarded(rig: Rig) -> None:
    assert send(rig, 0, 1_000, b"\0" * SIZE).status_code == 202
    assert status_and_code(send(rig, 1_000, SIZE)) == (422, "digest_mismatch")
    assert get_progress(rig).headers["upload-offset"] == "0"


@pytest.mark.parametrize(
    "header",
    [
        "",
        "bytes",
        "bytes 0-1",
        "bytes 0-1/*",
        "bytes */*",
        "bytes 5-4/10",
        "bytes 0-10/10",
        "bytes 0-4/" + "9" * 30,
    ],
)
def test_malformed_content_range_is_rejected(rig: Rig, header: str) -> None:
    response = rig.coordinator.put(PATH, content=b"01234", headers={"Content-Range": header})
    assert status_and_code(response) == (422, "invalid_content_range")


def test_body_length_must_match_content_range(rig: Rig) -> None:
    for header in ("bytes 0-3/10", "bytes 0-5/10", "bytes */10"):
        response = rig.coordinator.put(PATH, content=b"01234", headers={"Content-Range": header})
        assert status_and_code(response) == (422, "wrong_chunk_length")
        # Without a Content-Length, the store counts the bytes.
        chunked = rig.coordinator.put(PATH, content=iter([b"01234"]), headers={"Content-Range": header})
        assert chunked.status_code in (202, 422), chunked.text
    assert int(get_progress(rig).headers["upload-offset"]) <= 5


def test_oversized_upload_is_rejected_at_its_first_chunk(rig: Rig) -> None:
    headers = {"Content-Range": f"bytes 0-4/{ARTIFACT_LIMIT_BYTES + 1}"}
    assert status_and_code(rig.coordinator.put(PATH, content=b"01234", headers=headers)) == (413, "too_large")


def test_full_store_rejects_the_upload_and_keeps_nothing(rig: Rig, tmp_path: Path) -> None:
    folder = tmp_path / "small"
    store = FolderArtifactStore(folder, ARTIFACT_LIMIT_BYTES, quota_bytes=SIZE - 1)
    rig.app.state.services = create_app(rig.database, store, DEPLOYMENT, rig.clock).state.services
    response = rig.coordinator.put(PATH, content=DATA)
    assert status_and_code(response) == (507, "storage_full")
    assert str(SIZE - 1) in response.json()["detail"]
    assert status_and_code(rig.coordinator.put(PATH, content=iter([DATA]))) == (507, "storage_full")
    assert status_and_code(send(rig, 0, 10)) == (507, "storage_full")
    assert [file for file in folder.rglob("*") if file.is_file()] == []
    small = b"small enough"
    assert rig.coordinator.put(f"/v1/artifacts/{sha256_digest(small)}", content=small).status_code == 201
