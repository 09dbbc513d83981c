"""File transfer between a job's processes: NVFlare's connections and the fake behave the same."""

import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from io import BytesIO
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from nvflare.apis.signal import Signal
from nvflare.app_common.decomposers.numpy_decomposers import NumpyArrayDecomposer
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.cellnet.core_cell import CoreCell
from nvflare.fuel.f3.streaming.byte_receiver import RxTask
from nvflare.fuel.f3.streaming.download_service import Downloadable, ProduceRC, request_download_chunk
from nvflare.fuel.f3.streaming.obj_downloader import ObjectDownloader

from deploy.consortium.deployed.ports import reserve_port
from tests.support.transport_double import TransportDouble
from tier_local.common.errors import JobFailedError
from tier_local.messages import FileReference
from tier_local.nvflare.file_transfer import (
    CHUNK_BYTES,
    MAX_CHUNKS_IN_FLIGHT,
    MAX_WINDOW,
    CellTransport,
    _ChunkProducer,
)
from tier_local.nvflare.patches.payload_checks import disable_array_downloads
from tier_local.nvflare.patches.stream_overhead import reduce_stream_overhead

REQUEST_SECONDS = 2.0
THREE_CHUNKS = {"size": 3 * CHUNK_BYTES}


@dataclass(frozen=True)
class Endpoints:
    """The transports of the file's holder and of its receiver."""

    holder: Any
    other: Any


@dataclass(frozen=True)
class Cells:
    """Both ends of an NVFlare connection, here in one process."""

    holder: Cell
    other: Cell


@pytest.fixture(scope="module")
def cells() -> Iterator[Cells]:
    url = f"tcp://127.0.0.1:{reserve_port()}"
    with ExitStack() as to_stop:
        made = []
        for name in ("server", "site-1"):
            cell = Cell(fqcn=name, root_url=url, secure=False, credentials={})
            cell.start()
            # NVFlare never unregisters a cell, and would deliver later tests' messages for "server" to it.
            to_stop.callback(CoreCell.ALL_CELLS.pop, name)
            to_stop.callback(cell.stop)
            made.append(cell)
        yield Cells(*made)


@pytest.fixture(params=["double", "cells"])
def endpoints(request: pytest.FixtureRequest) -> Iterator[Endpoints]:
    if request.param == "double":
        double = TransportDouble()
        yield Endpoints(double, double)
        return
    pair: Cells = request.getfixturevalue("cells")
    both = Endpoints(
        CellTransport(pair.holder, Signal(), REQUEST_SECONDS),
        CellTransport(pair.other, Signal(), REQUEST_SECONDS),
    )
    yield both
    both.holder.close()


def publish(transport: Any, data: bytes, folder: Path) -> FileReference:
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 # owned by the transport
    file.write(data)
    offered = transport.publish(file)
    assert isinstance(offered, FileReference)
    return offered


@pytest.mark.parametrize("size_bytes", [0, 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 7])
def test_file_is_transferred_intact_any_number_of_times(
    endpoints: Endpoints, size_bytes: int, tmp_path: Path
) -> None:
    data = bytes(range(251)) * (size_bytes // 251 + 1)
    offered = publish(endpoints.holder, data[:size_bytes], tmp_path)
    for _ in range(2):
        into = BytesIO()
        endpoints.other.fetch(offered, into, size_bytes)
        assert into.getvalue() == data[:size_bytes]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("size_bytes", [CHUNK_BYTES - 1, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 2])
def test_a_file_of_another_size_is_refused(endpoints: Endpoints, size_bytes: int, tmp_path: Path) -> None:
    offered = publish(endpoints.holder, b"x" * (2 * CHUNK_BYTES + 1), tmp_path)
    with pytest.raises(JobFailedError, match="download failed"):
        endpoints.other.fetch(offered, BytesIO(), size_bytes)


@pytest.mark.parametrize(
    ("holder_peers", "other_peers", "window"),
    [(1, 1, MAX_WINDOW), (MAX_CHUNKS_IN_FLIGHT // 2, 1, 2), (1, 100, MAX_WINDOW)],
)
def test_download_keeps_as_many_chunks_in_flight_as_the_holder_allows(
    cells: Cells,
    holder_peers: int,
    other_peers: int,
    window: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Requests leave only as a whole window, as if each took one round trip."""
    data, into = np.random.default_rng(0).bytes(2 * MAX_WINDOW * CHUNK_BYTES), BytesIO()
    round_trip, ahead = threading.Barrier(window, timeout=20.0), []

    # They wait at the requester: the holder's shared thread pool need not run them all at once.
    def request_together(**request: Any) -> object:
        ahead.append((request["state"]["start"] - into.tell()) // CHUNK_BYTES + 1)
        round_trip.wait()
        return request_download_chunk(**request)

    monkeypatch.setattr("tier_local.nvflare.file_transfer.request_download_chunk", request_together)
    holder = CellTransport(cells.holder, Signal(), 30.0, peers=holder_peers)
    other = CellTransport(cells.other, Signal(), 30.0, peers=other_peers)
    other.fetch(publish(holder, data, tmp_path), into, len(data))
    holder.close()
    assert into.getvalue() == data
    assert max(ahead) == window


def test_chunk_whose_reply_is_late_is_requested_again(
    cells: Cells, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts, is_repeated, produce = count(), threading.Event(), _ChunkProducer.produce

    def produce_late(producer: _ChunkProducer, state: Any, requester: str) -> object:
        reply = produce(producer, state, requester)
        is_repeated.wait(60.0)
        return reply

    # The requester releases the holder, whose thread pool may queue the second request behind the first.
    def request_and_release(**request: Any) -> object:
        if next(attempts):
            is_repeated.set()
            request["per_request_timeout"] = 30.0
        return request_download_chunk(**request)

    monkeypatch.setattr(_ChunkProducer, "produce", produce_late)
    monkeypatch.setattr("tier_local.nvflare.file_transfer.request_download_chunk", request_and_release)
    holder, other = (CellTransport(cell, Signal(), REQUEST_SECONDS) for cell in (cells.holder, cells.other))
    other.fetch(publish(holder, b"late", tmp_path), into := BytesIO(), 4)
    holder.close()
    assert (into.getvalue(), next(attempts)) == (b"late", 2)


class HostileProducer(Downloadable):  # type: ignore[misc] # NVFlare ships no types
    """Gives the same reply to every request."""

    def __init__(self, reply: tuple[Any, Any, Any]) -> None:
        super().__init__(None)
        self._reply = reply

    def produce(self, state: Any, requester: str) -> tuple[Any, Any, Any]:
        return self._reply


@pytest.mark.parametrize(
    "reply",
    [
        (ProduceRC.OK, b"", THREE_CHUNKS),
        (ProduceRC.OK, b"x", THREE_CHUNKS),
        (ProduceRC.OK, b"x" * (CHUNK_BYTES + 1), THREE_CHUNKS),
        (ProduceRC.OK, ["x"], THREE_CHUNKS),
        (ProduceRC.OK, None, THREE_CHUNKS),
        (ProduceRC.OK, b"x" * CHUNK_BYTES, None),
        (ProduceRC.OK, b"x" * CHUNK_BYTES, [1]),
        ("odd", b"x" * CHUNK_BYTES, THREE_CHUNKS),
        (ProduceRC.ERROR, None, {}),
        (ProduceRC.EOF, None, {}),
    ],
)
def test_fetch_gives_up_on_a_holder_that_sends_invalid_replies(
    cells: Cells, reply: tuple[Any, Any, Any]
) -> None:
    downloads = ObjectDownloader(cell=cells.holder, timeout=60.0, num_receivers=0)
    offered = FileReference(
        owner_cell=cells.holder.get_fqcn(), reference=downloads.add_object(HostileProducer(reply))
    )
    with pytest.raises(JobFailedError, match="download failed"):
        CellTransport(cells.other, Signal(), REQUEST_SECONDS).fetch(offered, BytesIO(), 3 * CHUNK_BYTES)
    downloads.delete_transaction()


def test_server_does_not_download_arrays_in_a_sites_reply(
    cells: Cells, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would be held in the server's memory, whatever their size."""
    fetched: list[str] = []
    monkeypatch.setattr(
        NumpyArrayDecomposer, "download", lambda _self, **kwargs: fetched.append(kwargs["from_fqcn"])
    )
    monkeypatch.setattr(Cell, "decode_pass_through_channels", None, raising=False)
    disable_array_downloads()
    downloads = ObjectDownloader(cell=cells.holder, timeout=60.0, num_receivers=0)
    reply = (ProduceRC.OK, [np.zeros(CHUNK_BYTES)], THREE_CHUNKS)
    offered = FileReference(
        owner_cell=cells.holder.get_fqcn(), reference=downloads.add_object(HostileProducer(reply))
    )
    with pytest.raises(JobFailedError, match="download failed"):
        CellTransport(cells.other, Signal(), REQUEST_SECONDS).fetch(offered, BytesIO(), 3 * CHUNK_BYTES)
    downloads.delete_transaction()
    assert fetched == []


def test_unpublished_file_can_no_longer_be_fetched(endpoints: Endpoints, tmp_path: Path) -> None:
    offered = publish(endpoints.holder, b"x", tmp_path)
    endpoints.holder.close()
    with pytest.raises(JobFailedError, match="download failed"):
        endpoints.other.fetch(offered, BytesIO(), 1)


def test_file_that_was_never_published_cannot_be_fetched(endpoints: Endpoints) -> None:
    with pytest.raises(JobFailedError, match="download failed"):
        endpoints.other.fetch(FileReference(owner_cell="server", reference="R"), BytesIO(), 1)


def test_cancelled_fetch_stops(cells: Cells) -> None:
    """No peer has this name, so the fetch could otherwise wait for its timeout."""
    stop = Signal()
    stop.trigger(True)
    with pytest.raises(JobFailedError, match="download failed"):
        CellTransport(cells.other, stop, 60.0).fetch(
            FileReference(owner_cell="site-9", reference="R"), BytesIO(), 1
        )


@pytest.mark.parametrize(
    "wrong", [{}, {"start": -1}, {"start": 2}, {"start": "0"}, {"start": True}, {"start": 1.0}]
)
def test_malformed_request_gets_an_error(wrong: dict[str, object], tmp_path: Path) -> None:
    with tempfile.TemporaryFile(dir=tmp_path) as file:
        file.write(b"x")
        file.flush()
        produce: Callable[..., Any] = _ChunkProducer(file).produce
        assert produce(wrong, "site-1")[0] == ProduceRC.ERROR
        assert produce({"start": 0}, "site-1")[:2] == (ProduceRC.OK, b"x")


def test_download_leaves_no_timer_threads_and_its_streams_expire(cells: Cells, tmp_path: Path) -> None:
    reduce_stream_overhead()
    holder, other = (CellTransport(cell, Signal(), 30.0) for cell in (cells.holder, cells.other))
    threads, streams, size_bytes = set(threading.enumerate()), set(RxTask.rx_task_map), 4 * CHUNK_BYTES
    other.fetch(publish(holder, bytes(size_bytes), tmp_path), BytesIO(), size_bytes)
    holder.close()
    assert not [each for each in set(threading.enumerate()) - threads if isinstance(each, threading.Timer)]

    expired, recent, *_ = (
        key for key, task in RxTask.rx_task_map.copy().items() if task.reliable and key not in streams
    )
    RxTask.rx_task_map[expired]._schedule_remove_task(0)
    RxTask.rx_task_map[recent]._schedule_remove_task()
    assert RxTask.rx_task_map.keys() & {expired, recent} == {recent}
