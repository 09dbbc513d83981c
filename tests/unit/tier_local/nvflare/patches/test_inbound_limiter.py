"""Tests for limits on what a hostile peer can make a server or site keep in memory.

Uses real NVFlare cells without a network.
"""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest
from nvflare.fuel.f3.cellnet import cell as cell_module
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.cellnet.core_cell import CoreCell
from nvflare.fuel.f3.drivers import socket_conn
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.sfm.conn_manager import ConnManager
from nvflare.fuel.f3.stats_pool import StatsPoolManager
from nvflare.fuel.f3.streaming.byte_receiver import RxTask
from nvflare.fuel.f3.streaming.byte_streamer import TxTask
from nvflare.fuel.f3.streaming.stream_types import StreamError

from tests.support.nvflare_patches import restore_nvflare
from tests.unit.tier_local.nvflare.patches.test_message_filter import SERVER, message, streamed_message
from tier_local.nvflare.patches.filtered_cell import apply_patches
from tier_local.nvflare.patches.inbound_limiter import (
    MAX_FRAME_BYTES,
    MAX_FRAMES,
    MAX_MESSAGE_BYTES,
    MAX_MESSAGES,
    MAX_PENDING_REQUESTS,
    MAX_UNCHUNKED_BYTES,
)
from tier_local.nvflare.provisioning.kit import Kit, KitRole

_CHUNK, _LAST = 1, 2
_DOWNLOAD_TOPIC = "download_service__:download_service__download"


class CellRig:
    """A job's cell on the server or at a site, to which tests deliver messages."""

    def __init__(self, name: str = "server.J") -> None:
        self.read = SimpleQueue[Message]()
        self.cell = Cell(name, "tcp://localhost:1", secure=False, credentials={})
        self.cell.register_request_cb(channel="server_command", topic="*", cb=lambda _request: None)
        self.cell.register_request_cb(channel="download_service__", topic="*", cb=self.read.put)

    def take(self, chunk: Message) -> None:
        connection = SimpleNamespace(get_conn_properties=lambda: {"peer_cn": SERVER.own})
        self.cell.core_cell.process_message(SimpleNamespace(name="server"), connection, 1, chunk)

    def waits_for(self, site: str) -> int:
        return sum(
            origin == f"{site}.J" and not task.completed for (origin, _), task in RxTask.rx_task_map.items()
        )


@pytest.fixture
def abort_open_streams(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    restore_nvflare(monkeypatch)
    monkeypatch.setattr(RxTask, "rx_task_map", {})
    monkeypatch.setattr(StatsPoolManager, "pools", {})
    yield
    for task in list(RxTask.rx_task_map.values()):
        # A stream's thread would wait for the remaining chunks, and this process for the thread.
        task.stop(StreamError("the test is over"), notify=False)


@pytest.fixture
def server(tmp_path: Path, abort_open_streams: None) -> Iterator[CellRig]:
    apply_patches(Kit(tmp_path, KitRole.SERVER, SERVER.own))
    yield CellRig()
    CoreCell.ALL_CELLS.pop("server.J")


@pytest.fixture
def site(tmp_path: Path, abort_open_streams: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[CellRig]:
    monkeypatch.setattr(Kit, "server_name", SERVER.own)
    apply_patches(Kit(tmp_path, KitRole.SITE, "one"))
    yield CellRig("one.J")
    CoreCell.ALL_CELLS.pop("one.J")


def make_chunk(
    site: str, number: int, sequence: int = 0, kind: int = _CHUNK, payload: bytes = b"x", **more: Any
) -> Message:
    headers = {"sm__id": number, "sm__sq": sequence, "sm__dt": kind, **more}
    found = streamed_message(f"{site}.J", "server.J", "server_command", "submit_update", **headers)
    found.payload = payload
    return found


def single_chunk_message(site: str, number: int) -> Message:
    """Return a single-chunk message that is read but gets no reply."""
    found = make_chunk(site, number, kind=_LAST)
    channel, topic = _DOWNLOAD_TOPIC.split(":")
    found.add_headers({"sm__ch": channel, "sm__tp": topic})
    return found


@pytest.mark.parametrize("sequence", [0, 1])
def test_unfinished_messages_are_limited_per_site(server: CellRig, sequence: int) -> None:
    for number in range(3 * MAX_MESSAGES):
        server.take(make_chunk("one", number, sequence))
    assert server.waits_for("one") == MAX_MESSAGES
    server.take(make_chunk("two", 1))
    assert server.waits_for("two") == 1


def test_complete_messages_do_not_count_against_the_limit(server: CellRig) -> None:
    for number in range(3 * MAX_MESSAGES):
        server.take(single_chunk_message("one", number))
        server.read.get(timeout=10)
    server.take(make_chunk("one", -1))
    assert server.waits_for("one") == 1


def test_endless_message_is_dropped(server: CellRig) -> None:
    half = bytes(MAX_MESSAGE_BYTES // 2)
    for sequence in range(5):
        server.take(make_chunk("one", 1, sequence, payload=half))
    (task,) = RxTask.rx_task_map.values()
    assert task.received_offset == MAX_MESSAGE_BYTES


def test_announced_size_allocates_no_memory(server: CellRig) -> None:
    server.take(make_chunk("one", 1, sm__sz=MAX_MESSAGE_BYTES + 1))
    assert server.waits_for("one") == 0
    assert socket_conn.MAX_FRAME_SIZE == MAX_FRAME_BYTES


def test_site_drops_endless_tasks_and_fetches_no_arrays(site: CellRig) -> None:
    """Otherwise the server could exhaust the hospital's memory."""
    site.cell.requests_dict["Q"] = cell_module.SimpleWaiter("Q", "server.J", None)
    half = bytes(MAX_MESSAGE_BYTES // 2)
    for sequence in range(5):
        task = streamed_message(
            "server.J", "one.J", "return_only", "server_command:get_task", sm__ri="Q", sm__id=1
        )
        task.add_headers({"sm__sq": sequence, "sm__dt": _CHUNK})
        task.payload = half
        site.take(task)
    (kept,) = RxTask.rx_task_map.values()
    assert kept.received_offset == MAX_MESSAGE_BYTES
    assert socket_conn.MAX_FRAME_SIZE == MAX_FRAME_BYTES
    assert "server_command" in site.cell.decode_pass_through_channels


def test_unexpected_replies_are_dropped(server: CellRig) -> None:
    def send_reply(number: int) -> Message:
        found = streamed_message(
            "one.J", "server.J", "return_only", _DOWNLOAD_TOPIC, sm__ri="Q", sm__id=number, sm__rs=True
        )
        found.add_headers({"sm__sq": 0, "sm__dt": _CHUNK})
        found.payload = b"x"
        return found

    server.take(send_reply(1))
    assert server.waits_for("one") == 0
    server.cell.requests_dict["Q"] = cell_module.SimpleWaiter("Q", "one.J", None)
    for number in range(3):
        server.take(send_reply(number))
    assert server.waits_for("one") == 1


def test_unacknowledged_replies_are_limited_per_site(
    server: CellRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NVFlare keeps each reply for a minute, so repeated requests could fill the server's memory."""
    requested: list[str] = []
    monkeypatch.setattr(
        CoreCell,
        "process_message",
        lambda _cell, _end, _by, _id, taken: requested.append(taken.headers["sm__ri"]),
    )

    def send_requests(site: str, request_ids: range) -> None:
        for number in request_ids:
            server.take(make_chunk(site, number, kind=_LAST, sm__ri=f"Q{number}"))

    send_requests("one", range(2 * MAX_PENDING_REQUESTS))
    assert requested == [f"Q{number}" for number in range(MAX_PENDING_REQUESTS)]
    send_requests("two", range(1))
    for reply_index in range(3):
        sent: Any = SimpleNamespace(sid=-1, target="one.J", headers={"sm__ri": f"Q{reply_index}"}, cell=None)
        sent.channel = sent.topic = None
        TxTask.remove_task(sent)
    send_requests("one", range(100, 110))
    assert requested[MAX_PENDING_REQUESTS:] == ["Q0", "Q100", "Q101", "Q102"]


def test_fast_sender_gets_backpressure(server: CellRig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Holds whether or not it expects replies, and for any message IDs."""
    go_on = threading.Event()
    monkeypatch.setattr(cell_module, "decode_payload", lambda *_message, **_more: go_on.wait(10))
    for number in range(2 * MAX_PENDING_REQUESTS):
        server.take(single_chunk_message("one", number % 2))
    go_on.set()
    for _ in range(MAX_PENDING_REQUESTS):
        server.read.get(timeout=10)
    server.take(single_chunk_message("two", 0))
    assert server.read.get(timeout=10).get_header("cn__origin") == "two.J"


def test_unchunked_messages_have_a_size_limit(server: CellRig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Four megabytes can expand to a quarter of a gigabyte when decoded."""
    came: list[int] = []
    monkeypatch.setattr(
        CoreCell, "process_message", lambda _cell, _end, _by, _id, taken: came.append(len(taken.payload))
    )
    for size_bytes in (MAX_UNCHUNKED_BYTES, MAX_UNCHUNKED_BYTES + 1):
        sent = message("one.J", "server.J", "aux_communication", "__job_heartbeat__")
        sent.payload = bytes(size_bytes)
        server.take(sent)
    assert came == [MAX_UNCHUNKED_BYTES]


def test_backpressure_on_one_sender_does_not_block_others(server: CellRig) -> None:
    waiting, done = list[Callable[[], None]](), list[int]()
    manager: Any = SimpleNamespace(
        stopped=False,
        frame_mgr_executor=SimpleNamespace(submit=waiting.append),
        process_frame_task=lambda _connection, frame: done.append(frame),
    )
    # The fast sender has several connections.
    *fast, other = (
        SimpleNamespace(sfm_endpoint=SimpleNamespace(endpoint=SimpleNamespace(name=name)))
        for name in ("one", "one.J", "two")
    )

    def send() -> None:
        for frame in range(MAX_FRAMES + 1):
            ConnManager.process_frame(manager, fast[frame % 2], frame)

    sender = threading.Thread(target=send)
    sender.start()
    sender.join(0.5)
    assert len(waiting) == MAX_FRAMES
    ConnManager.process_frame(manager, other, -1)
    assert len(waiting) == MAX_FRAMES + 1
    waiting[0]()
    sender.join()
    assert (done, len(waiting)) == ([0], MAX_FRAMES + 2)
