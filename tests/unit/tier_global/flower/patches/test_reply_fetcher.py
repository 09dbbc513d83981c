"""Tests for fetching replies from Flower's store: a bad or slow reply affects only its sender."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, RecordDict
from flwr.app import Metadata as FlowerMetadata
from flwr.app.message import make_message
from flwr.proto.message_pb2 import Message as ProtoMessage
from flwr.proto.message_pb2 import Metadata, ObjectTree
from flwr.proto.node_pb2 import Node
from flwr.supercore.inflatable.inflatable_object import get_all_nested_objects, get_object_id, get_object_tree

from tier_global.errors import MalformedMessageError
from tier_global.flower.patches.reply_fetcher import ReplyFetcher
from tier_global.flower.wire import MAX_MESSAGE_BYTES


@dataclass
class FakeStore:
    """Fake of ``RuntimeHttpClient``, the coordinator's interface to Flower's store."""

    announced: list[tuple[str, str, ObjectTree]] = field(default_factory=list)
    chunks: dict[str, bytes] = field(default_factory=dict)
    lost: set[str] = field(default_factory=set)
    given_bytes: int = 0

    def PullMessages(self, request: Any) -> Any:  # noqa: N802
        found = [each for each in self.announced if each[0] in request.message_ids]
        self.announced = [each for each in self.announced if each not in found]
        return SimpleNamespace(
            messages_list=[
                ProtoMessage(metadata=Metadata(message_id=message, reply_to_message_id=request_id))
                for request_id, message, _ in found
            ],
            message_object_trees=[tree for *_, tree in found],
        )

    def PullObject(self, request: Any) -> Any:  # noqa: N802
        content = self.chunks.get(request.object_id, b"")
        self.given_bytes += len(content)
        return SimpleNamespace(
            object_found=request.object_id not in self.lost,
            object_available=bool(content),
            object_content=content,
        )

    def ConfirmMessageReceived(self, request: Any) -> None:  # noqa: N802
        self.chunks.pop(request.message_object_id, None)

    def announce(self, request_id: str, content: RecordDict) -> Mapping[str, bytes]:
        """Announce a node's reply and return its chunks, none of which is stored yet."""
        metadata = FlowerMetadata(7, "", 2, 1, request_id, "", created_at=0.0, ttl=60.0, message_type="query")
        message = make_message(metadata=metadata, content=content)
        self.announced.append((request_id, message.object_id, get_object_tree(message)))
        return {name: part.deflate() for name, part in get_all_nested_objects(message).items()}


@pytest.fixture
def store() -> FakeStore:
    return FakeStore()


@pytest.fixture
def replies(store: FakeStore) -> ReplyFetcher:
    return ReplyFetcher(store, Node(node_id=1), 7)  # type: ignore[arg-type]


def make_records(text: str) -> RecordDict:
    return RecordDict({"message": ConfigRecord({"header": text})})


def test_incomplete_reply_blocks_no_other(store: FakeStore, replies: ReplyFetcher) -> None:
    half = store.announce("slow", make_records("half"))
    store.chunks |= store.announce("honest", make_records("whole"))
    pending_ids = {"slow", "honest"}

    done = replies.collect(pending_ids)
    assert done.keys() == {"honest"}
    assert isinstance(done["honest"], Message)
    assert done["honest"].content["message"]["header"] == "whole"  # type: ignore[index]

    pending_ids.remove("honest")
    assert replies.collect(pending_ids) == {}
    store.chunks |= half
    assert replies.collect(pending_ids).keys() == {"slow"}


def test_reply_fails_if_the_store_dropped_its_chunks(store: FakeStore, replies: ReplyFetcher) -> None:
    store.lost |= store.announce("request", make_records("half")).keys()
    failure = replies.collect(["request"])["request"]
    assert "incomplete" in str(failure)


def test_reply_is_not_read_beyond_the_size_limit(store: FakeStore, replies: ReplyFetcher) -> None:
    many = RecordDict({str(number): ConfigRecord({"x": bytes([number]) * 30_000}) for number in range(50)})
    store.chunks |= store.announce("request", many)
    failure = replies.collect(["request"])["request"]
    assert f"more than {MAX_MESSAGE_BYTES} bytes" in str(failure)
    assert store.given_bytes < MAX_MESSAGE_BYTES + 30_100


def test_arrays_are_not_reassembled(store: FakeStore, replies: ReplyFetcher) -> None:
    """An array could reference one chunk ten thousand times."""
    record = ArrayRecord({"file": Array(np.zeros(5, np.uint8))})
    store.chunks |= store.announce("request", RecordDict({"adapter": record}))
    assert "Array" in str(replies.collect(["request"])["request"])


def test_undecodable_reply_is_a_failure(store: FakeStore, replies: ReplyFetcher) -> None:
    for number, nonsense in enumerate(
        [b"", b"no head", b"Message  5\x00\xff\xff\xff\xff\xff", b"Nothing  0\x00"]
    ):
        name = get_object_id(nonsense)
        store.chunks[name] = nonsense or b" "
        store.announced.append((str(number), name, ObjectTree(object_id=name)))
    done = replies.collect("0123")
    assert done.keys() == set("0123")
    assert all(isinstance(failure, MalformedMessageError) for failure in done.values())
    assert all("cannot read" in str(failure) for failure in done.values())
