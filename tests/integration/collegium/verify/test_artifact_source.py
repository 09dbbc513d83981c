"""The verifier's artifact sources: a folder and an orchestrator URL behave the same."""

import gzip
import os
import socket
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.errors import ChainError
from collegium.verify.artifact_source import (
    MAPPED_FROM_BYTES,
    ArtifactSource,
    FolderArtifactSource,
    HttpSource,
    open_source,
)
from collegium.verify.command import time_limit
from collegium.verify.errors import ArtifactSourceError, VerificationTimeoutError
from contracts.digests import sha256_digest

DATA = b"an artifact of some bytes"
DIGEST = sha256_digest(DATA)
TOKEN = "a reader's token"


@contextmanager
def serving(respond: Callable[[str, str | None], tuple[int, bytes]]) -> Iterator[str]:
    """Run an HTTP server that responds to GET requests by path and Authorization header."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body = respond(self.path, self.headers["Authorization"])
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *arguments: object) -> None:
            """Suppress logging."""

    with running(Handler) as url:
        yield url


@contextmanager
def running(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    """Run an HTTP server with ``handler`` and yield its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def orchestrator(path: str, authorization: str | None) -> tuple[int, bytes]:
    if authorization != f"Bearer {TOKEN}":
        return 401, b"{}"
    return (200, DATA) if path == f"/v1/artifacts/{DIGEST}" else (404, b"{}")


@pytest.fixture(params=["folder", "http"])
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ArtifactSource]:
    if request.param == "folder":
        path = tmp_path / DIGEST[2:4] / DIGEST[2:]
        path.parent.mkdir()
        path.write_bytes(DATA)
        yield open_source(str(tmp_path))
    else:
        with serving(orchestrator) as url:
            yield open_source(url, token=TOKEN)


def test_named_pipe_in_the_folder_is_reported_without_blocking(tmp_path: Path) -> None:
    path = tmp_path / DIGEST[2:4] / DIGEST[2:]
    path.parent.mkdir()
    os.mkfifo(path)
    with pytest.raises(ArtifactSourceError, match=f"{DIGEST}.*not a file"):
        open_source(str(tmp_path)).read(DIGEST, max_bytes=100)


def test_existing_artifact_is_read_completely(source: ArtifactSource) -> None:
    assert source.read(DIGEST, max_bytes=len(DATA)) == DATA


def test_missing_artifact_returns_none(source: ArtifactSource) -> None:
    assert source.read(sha256_digest(b"nothing"), max_bytes=100) is None


def test_at_most_one_byte_over_the_limit_is_read(source: ArtifactSource) -> None:
    assert source.read(DIGEST, max_bytes=4) == DATA[:5]


def test_large_file_is_memory_mapped_read_only(tmp_path: Path) -> None:
    data = b"adapter!" * (MAPPED_FROM_BYTES // 8)
    digest = sha256_digest(data)
    (tmp_path / digest[2:4]).mkdir()
    (tmp_path / digest[2:4] / digest[2:]).write_bytes(data)
    found = FolderArtifactSource(tmp_path).read(digest, max_bytes=len(data))
    assert isinstance(found, memoryview)
    assert found.readonly
    assert sha256_digest(found) == digest
    assert FolderArtifactSource(tmp_path).read(digest, max_bytes=7) == data[:8]


def test_rejection_and_unreachable_url_are_errors_not_missing_artifacts() -> None:
    with serving(orchestrator) as url:
        with pytest.raises(ArtifactSourceError, match="401"):
            HttpSource(url).read(DIGEST, max_bytes=100)
        with pytest.raises(ArtifactSourceError, match="401") as refusal:
            HttpSource(url, token="wrong").read(DIGEST, max_bytes=100)
        assert "wrong" not in str(refusal.value)
    with pytest.raises(ArtifactSourceError):
        HttpSource("http://127.0.0.1:1").read(DIGEST, max_bytes=100)


def test_invalid_url_is_an_error() -> None:
    for location in ("http://[", "http://", "https://:99999"):
        with pytest.raises(ArtifactSourceError):
            open_source(location).read(DIGEST, max_bytes=100)


def test_trickling_source_times_out() -> None:
    """Each byte arrives within the read timeout, but the artifact never completes."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            try:
                while True:
                    self.wfile.write(b".")
            except OSError:
                self.close_connection = True

        def log_message(self, *arguments: object) -> None:
            """Suppress logging."""

    with running(Handler) as url:
        source = HttpSource(url, timeout_s=0.3)
        with pytest.raises(ArtifactSourceError, match=r"within 0\.3 s") as failure:
            source.read(DIGEST, max_bytes=1 << 40)
    assert DIGEST in str(failure.value)
    assert url.removeprefix("http://") in str(failure.value)


def test_the_overall_time_limit_names_the_store_and_the_file() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        host = f"127.0.0.1:{silent.getsockname()[1]}"
        source = HttpSource(f"http://user:secret@{host}")
        with pytest.raises(VerificationTimeoutError) as failure, time_limit(0.5):
            source.read(DIGEST, max_bytes=100)
    assert [part in str(failure.value) for part in (DIGEST, host, "secret")] == [True, True, False]


def read_artifact(url: str) -> None:
    HttpSource(url).read(DIGEST, max_bytes=100)


def call_endpoint(url: str) -> None:
    Rpc(EndpointPool([url], max_bytes=100)).request("eth_chainId")


@pytest.mark.parametrize(
    ("ask", "failure"),
    [(read_artifact, ArtifactSourceError), (call_endpoint, ChainError)],
    ids=["artifact", "endpoint"],
)
def test_doubly_compressed_response_is_never_decompressed(
    ask: Callable[[str], None], failure: type[Exception]
) -> None:
    """A few hundred bytes on the wire would expand to a single 64 MB chunk."""
    bomb = gzip.compress(gzip.compress(bytes(64 << 20), 9), 9)
    assert len(bomb) < 1_000

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            self.send_response(200)
            self.send_header("Content-Encoding", "gzip, gzip")
            self.send_header("Content-Length", str(len(bomb)))
            self.end_headers()
            self.wfile.write(bomb)

        do_POST = do_GET

        def log_message(self, *arguments: object) -> None:
            """Suppress logging."""

    with running(Handler) as url:
        tracemalloc.start()
        try:
            with pytest.raises(failure, match="compressed"):
                ask(url)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak_bytes < 16 << 20


def test_an_empty_artifact_is_read(tmp_path: Path) -> None:
    path = tmp_path / DIGEST[2:4] / DIGEST[2:]
    path.parent.mkdir()
    path.touch()
    assert FolderArtifactSource(tmp_path).read(DIGEST, max_bytes=10) == b""


def test_a_folder_must_exist_and_its_files_be_readable(tmp_path: Path) -> None:
    with pytest.raises(ArtifactSourceError, match="not a folder"):
        FolderArtifactSource(tmp_path / "nothing")
    (tmp_path / DIGEST[2:4] / DIGEST[2:]).mkdir(parents=True)
    with pytest.raises(ArtifactSourceError, match="cannot be read"):
        FolderArtifactSource(tmp_path).read(DIGEST, max_bytes=100)
