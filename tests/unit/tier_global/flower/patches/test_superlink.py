"""Tests for what the hardened SuperLink stores and logs of nodes' announcements."""

import logging
import math
import sys
from itertools import pairwise

import pytest
import uvicorn
from flwr.app.message.arraychunk import ArrayChunk
from flwr.proto.fleet_pb2 import PushMessagesRequest
from flwr.proto.message_pb2 import Message, Metadata, ObjectTree
from flwr.proto.node_pb2 import Node
from flwr.server.superlink.linkstate import linkstate_factory
from flwr.supercore.inflatable.inflatable_object import (
    get_object_id,
    iterate_object_tree,
)
from flwr.supercore.object_store import ObjectStore, object_store_factory
from flwr.superlink import extensions

from tier_global.flower.patches import superlink
from tier_global.flower.patches.log_filter import MAX_LOGS_PER_MINUTE, LogRateLimitFilter
from tier_global.flower.patches.middleware import validate_announcement
from tier_global.flower.patches.object_store import HardenedObjectStore
from tier_global.flower.superlink.daemon import main
from tier_global.flower.wire import MAX_MESSAGE_BYTES

NODE, RUN = 5, 7
ROOT, LEFT, RIGHT, LEAF = (digit * 64 for digit in "abcd")


@pytest.fixture
def store() -> HardenedObjectStore:
    return HardenedObjectStore()


def find_announcement_error(
    store: HardenedObjectStore, tree: ObjectTree, seconds: float = 1.0, **metadata: object
) -> str | None:
    """Return the validation error for announcing a reply with these chunks, if any."""
    fields = {"message_id": tree.object_id, "src_node_id": NODE, "reply_to_message_id": "request"} | metadata
    message = Message(metadata=Metadata(**fields))  # type: ignore[arg-type]
    request = PushMessagesRequest(
        node=Node(node_id=NODE),
        messages_list=[message],
        message_object_trees=[tree],
        clientapp_runtime_list=[seconds],
    )
    return validate_announcement(request.SerializeToString(), store)


@pytest.mark.parametrize("seconds", [math.inf, math.nan, 1e308])
def test_reply_runtime_must_be_representable(store: HardenedObjectStore, seconds: float) -> None:
    assert "clientapp_runtime_list" in str(find_announcement_error(store, tree(ROOT), seconds=seconds))
    assert find_announcement_error(store, tree(ROOT), seconds=-2e9) is None, "its clock was set meanwhile"


def tree(name: str, *below: ObjectTree) -> ObjectTree:
    return ObjectTree(object_id=name, children=below)


def test_reply_can_be_announced_again_unchanged(store: HardenedObjectStore) -> None:
    reply = tree(ROOT, tree(LEFT, tree(LEAF)), tree(RIGHT))
    for _ in range(2):
        announce(store, reply)
    assert names(store.get_object_tree(ROOT)) == names(reply)


def test_node_can_send_only_its_own_replies_to_requests(store: HardenedObjectStore) -> None:
    assert "src_node_id" in str(find_announcement_error(store, tree(ROOT), reply_to_message_id=""))
    assert "src_node_id" in str(find_announcement_error(store, tree(ROOT), src_node_id=1))
    assert "PushMessagesRequest" in str(validate_announcement(b"\xff", store))
    assert "one message" in str(validate_announcement(b"", store))


def announce(store: HardenedObjectStore, reply: ObjectTree) -> None:
    """Announce a valid reply from a node."""
    assert find_announcement_error(store, reply) is None
    with store.node_announcement():
        store.preregister(RUN, reply)


def names(announced: ObjectTree) -> list[str]:
    return sorted(chunk.object_id for chunk in iterate_object_tree(announced))


def test_nested_replies_do_not_multiply_chunks(store: HardenedObjectStore) -> None:
    levels = [digit * 64 for digit in "0123456789"]
    for above, below in pairwise(reversed(levels)):
        announce(store, tree(above, tree(below), tree(ROOT, tree(below))))
    assert names(store.get_object_tree(levels[-1])) == sorted([ROOT, *levels[-2:]])


def test_node_claims_about_foreign_chunks_affect_only_its_own_reply(
    store: HardenedObjectStore,
) -> None:
    """Some chunks are predictable before they are sent: a refusal, or an all-zero part of an adapter."""
    lies = tree(ROOT, tree(LEFT, tree(LEAF))), tree(RIGHT, tree("1" * 64))
    honest = tree("e" * 64, tree("f" * 64, tree(LEFT), tree(RIGHT)))
    for reply in (*lies, honest):
        announce(store, reply)
    assert names(store.get_object_tree(honest.object_id)) == names(honest)
    for lie in lies:
        store.delete(lie.object_id)
    assert sorted(store.store) == names(honest)
    # Announced again, now that it is known as a chunk.
    announce(store, lies[1])
    assert names(store.get_object_tree(honest.object_id)) == names(honest)
    store.delete(honest.object_id)
    assert len(store) == 0


def test_node_claims_about_hub_chunks_are_overridden(store: HardenedObjectStore) -> None:
    """Every chunk of the hub's messages is predictable: the round's requests, the parent."""
    junk = tree(ROOT, tree(LEFT, tree(LEAF)))
    announce(store, junk)
    message = tree("e" * 64, tree(LEFT, tree(RIGHT, tree("f" * 64))))
    assert set(store.preregister(RUN, message)) >= {LEFT, RIGHT, "f" * 64}
    assert store.get_object_tree(message.object_id) == message
    announce(store, tree("1" * 64, tree(LEFT, tree(LEAF))))
    assert store.get_object_tree(message.object_id) == message
    assert "message_id" in str(find_announcement_error(store, tree(LEFT, tree(LEAF))))
    for name in (ROOT, "1" * 64, message.object_id):
        store.delete(name)
    assert len(store) == 0


def serialize_chunk(body: bytes) -> tuple[str, bytes]:
    """Return a chunk as Flower serialises it, with its object ID."""
    content = ArrayChunk(memoryview(body)).deflate()
    return get_object_id(content), content


def test_reply_size_is_limited_whatever_the_hub_sent(store: HardenedObjectStore) -> None:
    half = MAX_MESSAGE_BYTES // 2 - 100
    message, message_bytes = serialize_chunk(bytes(10 * half))
    store.preregister(RUN, tree(message))
    store.put(message, message_bytes)

    chunks = dict(serialize_chunk(bytes([digit]) * half) for digit in range(1, 5))
    first, *others, last = chunks
    reply = tree(first, *map(tree, others), tree(last))
    for _ in range(2):
        # Repeating it does not raise the quota.
        with store.node_announcement():
            store.preregister(RUN, reply)
        for name in (first, *others)[:2]:
            store.put(name, chunks[name])
    with pytest.raises(ValueError, match=str(MAX_MESSAGE_BYTES)):
        store.put(last, chunks[last])


def test_only_a_complete_hub_message_can_be_confirmed(store: HardenedObjectStore) -> None:
    """Flower deletes confirmed messages, so the rest of the hub's upload would be lost."""
    below, child_bytes = serialize_chunk(b"below")
    message, message_bytes = serialize_chunk(b"message")
    store.preregister(RUN, tree(message, tree(below)))
    store.put(message, message_bytes)
    assert not store.is_complete_hub_message(message)
    store.put(below, child_bytes)
    assert store.is_complete_hub_message(message)
    reply, reply_bytes = serialize_chunk(b"reply")
    with store.node_announcement():
        store.preregister(RUN, tree(reply))
    store.put(reply, reply_bytes)
    assert not store.is_complete_hub_message(reply), "removed and announced again, it had new room"
    assert store.is_complete_hub_message(ROOT), "it was confirmed, but the response was lost"


def test_log_truncates_untrusted_input() -> None:
    log_filter, line = LogRateLimitFilter(), "[Fleet.GetRun] Requesting `Run`"

    def entry(message: str, place: int = 1) -> logging.LogRecord:
        created = logging.LogRecord("flwr", logging.ERROR, __file__, place, message, (), None)
        created.created = 0.0
        return created

    long = entry("hash " + "\n" * 100_000, place=3)
    assert log_filter.filter(long)
    assert len(long.getMessage()) < 1_100
    assert long.getMessage().isprintable()
    written = [log_filter.filter(entry(line)) for _ in range(MAX_LOGS_PER_MINUTE + 9)]
    assert sum(written) == MAX_LOGS_PER_MINUTE
    assert log_filter.filter(entry("a run began", place=2))


def test_superlink_listens_on_loopback_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["superlink", "--host", "0.0.0.0", "--insecure"])
    with pytest.raises(SystemExit, match="--host"):
        main()


def test_superlink_uses_no_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["superlink", "--database", "state.sqlite3", "--insecure"])
    with pytest.raises(SystemExit, match="--database"):
        main()


def test_superlink_store_trusts_the_hub(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["superlink", "--insecure"])
    monkeypatch.setattr(object_store_factory, "InMemoryObjectStore", None)
    monkeypatch.setattr(linkstate_factory, "InMemoryLinkState", None)
    monkeypatch.setattr(extensions, "get_middleware", None)
    monkeypatch.setattr(uvicorn.Server, "main_loop", None)
    for name in ("flwr", "uvicorn.access"):
        monkeypatch.setattr(logging.getLogger(name), "filters", [])
    created: list[ObjectStore] = []
    monkeypatch.setattr(
        superlink,
        "flower_superlink",
        lambda: created.append(object_store_factory.ObjectStoreFactory().store()),
    )
    main()
    assert isinstance(created[0], HardenedObjectStore)
