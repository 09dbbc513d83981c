"""The typed API client against a real server: pagination, interrupted transfers and errors."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.client import artifacts
from collegium.client.api import Client
from collegium.client.session import Session
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from contracts.digests import sha256_digest
from contracts.protocol.phase import Phase
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import INITIAL_ADAPTER, NETWORKS, task_spec
from tests.support.orchestrator_server import serving
from tier_global.rounds.hub_client import HttpStore

DATA = bytes(range(256)) * 200
DIGEST = sha256_digest(DATA)


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    rig = Rig(tmp_path_factory.mktemp("client"))
    rig.start_task()
    rig.play_round(1)
    yield rig
    rig.close()


@pytest.fixture(scope="module")
def url(rig: Rig) -> Iterator[str]:
    with serving(rig) as url:
        yield url


@pytest.fixture
def api(rig: Rig, url: str) -> Iterator[Client]:
    token = str(rig.coordinator.headers["Authorization"]).removeprefix("Bearer ")
    with Client(url, token) as client:
        yield client


def test_client_reads_typed_resources_across_pages(api: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    requested: list[str] = []
    real = Session.get

    def get(session: Session, path: str, **query: Any) -> Any:
        requested.append(path)
        return real(session, path, **query | ({"limit": 2} if path == "/v1/nodes" else {}))

    monkeypatch.setattr(Session, "get", get)
    nodes = list(api.nodes())
    assert requested == ["/v1/nodes"] * 2
    assert {node.node for node in nodes} == {network.address for network in NETWORKS}
    assert {node.group for node in nodes} == {1, 2, 3, 4}
    task = api.task(1)
    assert task.terms.spec_digest == task_spec().digest
    played = api.round(1, 1)
    assert played is not None
    assert played.phase is Phase.FINAL
    assert sum(line.points for line in api.points(task=1)) == sum(task.points.values()) > 0
    (model,) = api.models()
    assert model.digest == played.aggregate_digest
    assert api.model_card(model.digest).startswith("# Model")
    assert api.round(1, 99) is None
    with pytest.raises(HubRejectedError) as refused:
        api.task(99)
    assert (refused.value.status, refused.value.code) == (404, "not_found")


@contextmanager
def interrupt_uploads(monkeypatch: pytest.MonkeyPatch, at: list[int]) -> Iterator[list[int]]:
    """Interrupt successive uploads after the given byte counts; return their start offsets."""
    begun: list[int] = []
    real = artifacts._chunks

    def chunks(file: Path, start: int) -> Iterator[bytes]:
        begun.append(start)
        whole = b"".join(real(file, start))
        if len(begun) <= len(at):
            yield whole[: at[len(begun) - 1] - start]
            raise httpx.WriteError("the connection broke")
        yield whole

    monkeypatch.setattr(artifacts, "_chunks", chunks)
    yield begun


def test_interrupted_upload_resumes(
    api: Client, rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(artifacts, "RESUMABLE_FROM_BYTES", 1_000)
    file = tmp_path / "file"
    file.write_bytes(DATA)
    with interrupt_uploads(monkeypatch, [10_000, 30_000]) as begun:
        api.upload(DIGEST, file)
    assert begun[0] == 0
    assert len(begun) == 3
    assert begun == sorted(begun)
    assert rig.coordinator.get(f"/v1/artifacts/{DIGEST}").content == DATA
    api.upload(DIGEST, file)
    assert len(begun) == 3, "what is stored is not sent again"


def test_upload_without_progress_gives_up(
    api: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(artifacts, "RESUMABLE_FROM_BYTES", 1_000)
    file = tmp_path / "file"
    file.write_bytes(DATA[1:])
    with interrupt_uploads(monkeypatch, [0] * 9), pytest.raises(HubUnavailableError):
        api.upload(sha256_digest(DATA[1:]), file)


def test_download_is_atomic(api: Client, rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    digest = rig.put(DATA[2:])
    api.download(digest, tmp_path / "file")
    assert (tmp_path / "file").read_bytes() == DATA[2:]

    real, requested = Session.stream, []

    @contextmanager
    def interrupted_download(
        session: Session, method: str, path: str, **arguments: Any
    ) -> Iterator[httpx.Response]:
        requested.append(arguments["headers"])
        with real(session, method, path, **arguments) as response:
            if len(requested) > 2:
                yield response
            else:
                first = next(response.iter_bytes(10_000))

                def some() -> Iterator[bytes]:
                    yield first
                    raise HubUnavailableError("gone")

                response.iter_bytes = some  # type: ignore[assignment, method-assign]
                yield response

    monkeypatch.setattr(Session, "stream", interrupted_download)
    api.download(digest, tmp_path / "again")
    assert (tmp_path / "again").read_bytes() == DATA[2:]
    assert [headers.get("Range") for headers in requested] == [None, "bytes=10000-", "bytes=20000-"]
    assert {file.name for file in tmp_path.iterdir()} >= {"file", "again"}


def test_download_with_wrong_digest_is_discarded(api: Client, rig: Rig, tmp_path: Path) -> None:
    digest = rig.put(DATA[3:])
    rig.artifacts._path(digest).write_bytes(b"altered on the disk")
    with pytest.raises(HubRejectedError, match="does not match"):
        api.download(digest, tmp_path / "file")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("left", "ranges"),
    [
        (INITIAL_ADAPTER[:40], ["bytes=40-"]),
        (INITIAL_ADAPTER, []),
        (b"of another artifact", ["bytes=19-", None]),
        (INITIAL_ADAPTER + b"!", [f"bytes={len(INITIAL_ADAPTER) + 1}-", None]),
    ],
    ids=["a part", "all", "other bytes", "too many"],
)
def test_download_resumes_from_a_killed_process_partial_file(
    api: Client, tmp_path: Path, left: bytes, ranges: list[str | None]
) -> None:
    requested: list[str | None] = []
    api._http.event_hooks["request"] = [lambda request: requested.append(request.headers.get("Range"))]
    (tmp_path / "adapter.part").write_bytes(left)

    api.download(sha256_digest(INITIAL_ADAPTER), tmp_path / "adapter")

    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"adapter": INITIAL_ADAPTER}
    assert requested == ranges


@pytest.mark.parametrize(
    "cached", [INITIAL_ADAPTER, INITIAL_ADAPTER[:-1] + b"!", None], ids=["right", "wrong", "missing"]
)
def test_cache_miss_falls_back_to_the_hub(rig: Rig, url: str, tmp_path: Path, cached: bytes | None) -> None:
    digest, served = sha256_digest(INITIAL_ADAPTER), tmp_path / "v1/artifacts"
    served.mkdir(parents=True)
    if cached is not None:
        (served / digest).write_bytes(cached)
    # When the cache has the right bytes, the hub is not contacted (it would reject the request).
    token = (
        "unknown"
        if cached == INITIAL_ADAPTER
        else rig.auditor.headers["Authorization"].removeprefix("Bearer ")
    )
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)
    ) as cache:
        threading.Thread(target=cache.serve_forever, args=(0.01,), daemon=True).start()
        store = HttpStore(url, token, cache_url=f"http://127.0.0.1:{cache.server_port}")
        store.download(digest, tmp_path / "adapter", len(INITIAL_ADAPTER))
        cache.shutdown()
    assert (tmp_path / "adapter").read_bytes() == INITIAL_ADAPTER


def test_slow_cache_is_abandoned_and_never_receives_the_token(
    rig: Rig, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_global.rounds.hub_client._TIMEOUT_S", 3.0)
    monkeypatch.setattr("collegium.client.artifacts._BACKOFF_STEP_S", 0)
    seen: list[str | None] = []
    ended = threading.Event()

    class Trickle(SimpleHTTPRequestHandler):
        def do_GET(self) -> None:
            seen.append(self.headers["Authorization"])
            with suppress(OSError):
                self.wfile.write(b"HTTP/1.0 200 OK\r\nX-Slow: ")
                while not ended.wait(0.01):
                    self.wfile.write(b"x")

    with ThreadingHTTPServer(("127.0.0.1", 0), Trickle) as cache:
        threading.Thread(target=cache.serve_forever, args=(0.01,), daemon=True).start()
        token = rig.auditor.headers["Authorization"].removeprefix("Bearer ")
        store = HttpStore(url, token, cache_url=f"http://127.0.0.1:{cache.server_port}")
        for name in ("first", "second"):
            store.download(sha256_digest(INITIAL_ADAPTER), tmp_path / name, len(INITIAL_ADAPTER))
        ended.set()
        cache.shutdown()
    assert seen == [None]


def test_client_drafts_an_action_and_honours_if_match(rig: Rig, url: str) -> None:
    token = str(rig.admin.headers["Authorization"]).removeprefix("Bearer ")
    with Client(url, token) as api:
        drafted = api.pause_task(1)
        assert api.action(drafted.action) == drafted
        with pytest.raises(HubRejectedError) as refused:
            api.cancel_task(1, if_match='"another-version"')
        assert refused.value.code == "precondition_failed"


def test_artifact_commands(rig: Rig, url: str, tmp_path: Path) -> None:
    token, file = tmp_path / "token", tmp_path / "file"
    token.write_text(str(rig.coordinator.headers["Authorization"]).removeprefix("Bearer "))
    file.write_bytes(DATA[5:])

    def collegium(*arguments: str) -> tuple[int, Any]:
        options = ["--url", url, "--token-file", str(token), "--json"]
        done = CliRunner().invoke(app, ["api", *arguments, *options])
        envelope = json.loads(done.stdout)
        return done.exit_code, envelope.get("data") or envelope["error"]["code"]

    digest, out = sha256_digest(DATA[5:]), tmp_path / "out"
    assert collegium("put_artifact", "--input", str(file)) == (ExitCode.OK, {"digest": digest})
    assert collegium("get_artifact", f"digest={digest}", "--out", str(out))[0] == ExitCode.OK
    assert out.read_bytes() == DATA[5:]
    assert collegium("get_artifact", f"digest={sha256_digest(b'?')}", "--out", str(out)) == (
        ExitCode.BAD_INPUT,
        "not_found",
    )
    assert collegium("put_artifact", "--input", str(tmp_path / "none")) == (ExitCode.BAD_INPUT, "bad_file")
    token.write_text("line\nline")
    assert collegium("put_artifact", "--input", str(file)) == (ExitCode.BAD_INPUT, "bad_token_file")
