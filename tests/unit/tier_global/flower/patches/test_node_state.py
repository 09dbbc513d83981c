"""Whatever happens to its handler, a message gets one complete reply, and other runs are not affected."""

import threading
from collections.abc import Iterator
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta

import pytest
from flwr.app import ConfigRecord, Message, Metadata, RecordDict
from flwr.common.constant import SubStatus
from flwr.supercore.constant import TaskType
from flwr.supercore.corestate import in_memory_corestate
from flwr.supercore.inflatable.inflatable_object import get_all_nested_objects, get_object_tree
from flwr.supercore.object_store.in_memory_object_store import InMemoryObjectStore

from tier_global.flower.patches import node_state
from tier_global.flower.patches.node_state import SuperNodeState

TIMEOUT_S = 20


class Exchange:
    """A run's message in the state, and the part of the handler."""

    def __init__(self, state: SuperNodeState, run: int) -> None:
        self.state, self.run = state, run
        metadata = Metadata(run, f"vote-{run}", 1, 2, "", "", datetime.now(UTC).timestamp(), 7200, "query")
        self.request = Message(content=RecordDict(), metadata=metadata)  # type: ignore[call-overload]
        state.store_message(self.request)
        self.task = state.create_task(task_type=TaskType.CLIENT_APP, run_id=run) or 0
        self.has_reply = Future[bool]()

    def start(self) -> None:
        assert self.state.claim_task(self.task) is None
        offered = threading.Event()
        threading.Thread(
            target=lambda: self.has_reply.set_result(self.state.await_reply(self.run, offered.set)),
            daemon=True,
        ).start()
        assert offered.wait(TIMEOUT_S)
        assert self.state.claim_task(self.task)
        assert self.state.activate_task(self.task)

    def fetch(self) -> None:
        assert self.state.get_messages_legacy(run_ids=[self.run], is_reply=False)

    def reply(self, *, is_complete: bool) -> None:
        reply = Message(RecordDict({"message": ConfigRecord({"json": "{}"})}), reply_to=self.request)
        reply.metadata.__dict__["_message_id"] = reply.object_id
        session = self.state.start_session(self.run)
        _, missing = self.state.store_message_and_object_tree(reply, get_object_tree(reply), session)
        for name in missing if is_complete else missing[:1]:
            self.state.store_object(self.run, session, name, get_all_nested_objects(reply)[name].deflate())

    def collect_errors(self) -> list[bool]:
        assert self.has_reply.result(TIMEOUT_S)
        replies = self.state.get_messages_legacy(run_ids=[self.run], is_reply=True)
        self.state.discard_messages(self.run)
        return [each.has_error() for each in replies]


@pytest.fixture
def state(monkeypatch: pytest.MonkeyPatch) -> Iterator[SuperNodeState]:
    monkeypatch.setattr(node_state, "_EXPIRY_CHECK_S", 0.01)
    store = InMemoryObjectStore()
    yield (state := SuperNodeState(store))
    assert (state.msg_store, state.task_store, len(store)) == ({}, {}, 0)


@pytest.mark.parametrize("steps", range(4), ids=["claimed", "fetched", "uploading", "replied"])
def test_handler_that_dies(state: SuperNodeState, steps: int) -> None:
    dying, other = Exchange(state, 7), Exchange(state, 8)
    other.start()
    other.fetch()
    dying.start()
    if steps > 0:
        dying.fetch()
    if steps > 1:
        dying.reply(is_complete=steps > 2)

    state.finish_task(dying.task, SubStatus.FAILED, "")

    assert dying.collect_errors() == [steps < 3]
    assert not other.has_reply.done()
    other.reply(is_complete=True)
    state.finish_task(other.task, SubStatus.COMPLETED, "")
    assert other.collect_errors() == [False]


@pytest.mark.parametrize("was_fetched", [True, False])
def test_expired_task(state: SuperNodeState, monkeypatch: pytest.MonkeyPatch, was_fetched: bool) -> None:
    (exchange := Exchange(state, 7)).start()
    if was_fetched:
        exchange.fetch()

    monkeypatch.setattr(in_memory_corestate, "now", lambda: datetime.now(UTC) + timedelta(hours=1))

    assert exchange.collect_errors() == [True]
