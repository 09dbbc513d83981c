"""A node cannot interfere with the hub's uploads, and rejected announcements leave no state."""

import threading
import time
from datetime import timedelta

import pytest
from flwr.app import ConfigRecord, Message, RecordDict
from flwr.common.constant import NOOP_ACCOUNT_NAME, NOOP_FLWR_AID, SUPERLINK_NODE_ID, Status
from flwr.common.serde import message_from_proto
from flwr.proto.message_pb2 import Message as ProtoMessage
from flwr.proto.message_pb2 import Metadata, ObjectTree
from flwr.supercore.constant import NOOP_FEDERATION_ID, TaskType
from flwr.supercore.inflatable.inflatable_object import get_all_nested_objects, get_object_tree
from flwr.supercore.task_identity import TaskIdentity
from flwr.superlink.federation import NoOpFederationManager

from tier_global.flower.patches.link_state import HardenedLinkState
from tier_global.flower.patches.object_store import HardenedObjectStore


class PendingMessage:
    """A message that the hub has announced to a node but not yet uploaded."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.state = HardenedLinkState(NoOpFederationManager(), HardenedObjectStore())
        self.run = self.state.create_run(
            "a/b", "1", "hash", {}, NOOP_FEDERATION_ID, None, NOOP_FLWR_AID, TaskType.SERVER_APP
        )
        for task in self.state.task_store.values():
            task.status.status = Status.RUNNING
        for name, value in (("run_id", self.run), ("node_id", SUPERLINK_NODE_ID), ("task_id", 1)):
            monkeypatch.setattr(TaskIdentity, f"_{name}", value, raising=False)
        self.node = self.state.create_node(NOOP_FLWR_AID, NOOP_ACCOUNT_NAME, b"key", 30)
        self.state.activate_node(self.node, 30)
        message = Message(RecordDict({"message": ConfigRecord({"header": "hello"})}), self.node, "query")
        message.metadata.__dict__["_message_id"] = message.object_id
        self.chunks = {name: chunk.deflate() for name, chunk in get_all_nested_objects(message).items()}
        self.tree = get_object_tree(message)
        self.session = self.state.start_session(self.run)
        stored, self.missing = self.state.store_message_and_object_tree(message, self.tree, self.session)
        assert stored

    def announce_reply(self, tree: ObjectTree, request_id: str) -> bool:
        """Announce a reply from the node, and return whether it was stored."""
        metadata = Metadata(
            run_id=self.run,
            message_id=tree.object_id,
            src_node_id=self.node,
            dst_node_id=SUPERLINK_NODE_ID,
            reply_to_message_id=request_id,
            created_at=time.time(),
            ttl=60,
            message_type="query",
        )
        proto = ProtoMessage(metadata=metadata)
        proto.content.SetInParent()
        session = self.state.start_session(self.run)
        return self.state.store_message_and_object_tree(message_from_proto(proto), tree, session)[0]

    def hub_message_is_stored(self) -> bool:
        """Upload the hub's message chunk by chunk, and return whether it was stored."""
        return all(
            self.state.store_object(self.run, self.session, name, self.chunks[name]) for name in self.missing
        )


@pytest.fixture
def pending(monkeypatch: pytest.MonkeyPatch) -> PendingMessage:
    return PendingMessage(monkeypatch)


def test_message_cannot_be_a_reply_to_itself(pending: PendingMessage) -> None:
    assert not pending.announce_reply(pending.tree, pending.tree.object_id)
    assert pending.hub_message_is_stored()


def test_chunk_without_a_session_is_not_attributed_to_the_hub(pending: PendingMessage) -> None:
    first = pending.missing[0]
    assert not pending.state.store_object(pending.run, "", first, pending.chunks[first])
    assert pending.hub_message_is_stored()


def test_refused_announcements_leave_no_session(pending: PendingMessage) -> None:
    for _ in range(3):
        assert not pending.announce_reply(ObjectTree(object_id="a" * 64), "no such request")
    assert list(pending.state._object_push_sessions) == [pending.session]
    assert pending.announce_reply(ObjectTree(object_id="a" * 64), pending.tree.object_id)
    assert len(pending.state._object_push_sessions) == 2


@pytest.mark.parametrize("was_taken", [True, False])
def test_a_restarted_node_fails_only_the_messages_it_took(pending: PendingMessage, was_taken: bool) -> None:
    state = pending.state
    assert pending.hub_message_is_stored()
    if was_taken:
        assert state.get_message_ins(pending.node, 1)

    assert state.deactivate_node(pending.node)
    assert state.activate_node(pending.node, 30)

    replies = state.get_message_res({pending.tree.object_id}, pending.run)
    assert [each.has_error() for each in replies] == [True] * was_taken
    assert all(state.object_store.get(each.metadata.message_id) for each in replies)


def test_concurrent_announcements_do_not_deadlock(
    pending: PendingMessage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flower takes two locks in opposite orders for the two announcements."""
    state, is_ending = pending.state, threading.Event()
    state._object_push_sessions[pending.session].expires_at -= timedelta(days=1)
    # Daemon threads, so that a deadlock cannot keep pytest from exiting.
    expiry_thread = threading.Thread(
        target=state.get_object, args=(pending.run, pending.missing[0]), daemon=True
    )
    announce_thread = threading.Thread(
        target=pending.announce_reply,
        args=(ObjectTree(object_id="a" * 64), pending.tree.object_id),
        daemon=True,
    )
    keep = state.store_message_res

    def store_concurrently(message: Message) -> str | None:
        expiry_thread.start()
        is_ending.wait(0.2)
        return keep(message)

    monkeypatch.setattr(state, "store_message_res", store_concurrently)
    monkeypatch.setattr(state.object_store, "delete", lambda _: is_ending.set())
    announce_thread.start()
    for thread in (announce_thread, expiry_thread):
        thread.join(5)
        assert not thread.is_alive()
