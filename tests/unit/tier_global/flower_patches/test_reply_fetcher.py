"""Answers of nodes, as Flower's store has them: a bad one harms its sender, and nobody waits for another."""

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
from tier_global.flower.wire import MAX_MESSAGE_BYTES
from tier_global.flower_patches.reply_fetcher import ReplyFetcher


@dataclass
class FakeStore:
    """Flower's store as the coordinator asks it; ``RuntimeHttpClient`` is the real one."""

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
        """A node says that it answers; its pieces, none of which is in the store yet."""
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


def test_an_answer_that_never_comes_whole_holds_up_nobody(store: FakeStore, replies: ReplyFetcher) -> None:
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


def test_an_answer_whose_pieces_the_store_gave_up_has_failed(store: FakeStore, replies: ReplyFetcher) -> None:
    store.lost |= store.announce("letter", make_records("half")).keys()
    failure = replies.collect(["letter"])["letter"]
    assert "incomplete" in str(failure)


def test_no_more_is_read_of_an_answer_than_it_may_have(store: FakeStore, replies: ReplyFetcher) -> None:
    many = RecordDict({str(number): ConfigRecord({"x": bytes([number]) * 30_000}) for number in range(50)})
    store.chunks |= store.announce("letter", many)
    failure = replies.collect(["letter"])["letter"]
    assert f"more than {MAX_MESSAGE_BYTES} bytes" in str(failure)
    assert store.given_bytes < MAX_MESSAGE_BYTES + 30_100


def test_an_array_is_not_put_together(store: FakeStore, replies: ReplyFetcher) -> None:
    """It could name one piece ten thousand times."""
    record = ArrayRecord({"file": Array(np.zeros(5, np.uint8))})
    store.chunks |= store.announce("letter", RecordDict({"adapter": record}))
    assert "Array" in str(replies.collect(["letter"])["letter"])


def test_what_flower_cannot_read_is_a_failed_answer(store: FakeStore, replies: ReplyFetcher) -> None:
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
