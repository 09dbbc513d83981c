"""The pieces of messages that the SuperLink holds, each under the digest of its content.

A digest says nothing before the content is there. So a node could announce a piece that the hub or another
node is about to send, with others below it, and whoever gets that would wait for these for ever.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from flwr.proto.message_pb2 import ObjectTree
from flwr.supercore.inflatable.inflatable_object import iterate_object_tree
from flwr.supercore.object_store.in_memory_object_store import InMemoryObjectStore

from tier_global.flower.wire import MAX_MESSAGE_BYTES


@dataclass
class _ReplyQuota:
    """What a node may still send for one of its answers."""

    left_bytes: int = MAX_MESSAGE_BYTES


class HardenedObjectStore(InMemoryObjectStore):
    """Flower's store, in which only the hub says what is below a piece, and a node's answer has a bound.

    All pieces of an answer are right below it, whatever its node says: so that says nothing of another answer
    with the same piece.
    """

    def __init__(self, verify: bool = True) -> None:
        super().__init__(verify)
        self._in_node_announcement = False
        self._quotas: dict[str, dict[str, _ReplyQuota]] = {}
        """By piece and their own name, those that it was announced for. Others are the hub's."""

    @contextmanager
    def node_announcement(self) -> Iterator[None]:
        """What is announced inside is an answer; nothing else may be announced meanwhile."""
        self._in_node_announcement = True
        try:
            yield
        finally:
            self._in_node_announcement = False

    def preregister(self, run_id: int, object_tree: ObjectTree) -> list[str]:
        """Note what a message is made of; the digests of the pieces whose content is missing."""
        with self.lock_store:
            root_id = object_tree.object_id
            chunks = list(iterate_object_tree(object_tree))
            hub_owned = {chunk.object_id for chunk in chunks if self.is_hub_owned(chunk.object_id)}
            if self._in_node_announcement:
                object_tree = _flatten(root_id, [chunk.object_id for chunk in chunks])
            for chunk in [object_tree] if self._in_node_announcement else chunks:
                if chunk.object_id in self.store:
                    self._replace_children(run_id, chunk)
            missing = super().preregister(run_id, object_tree)
            if self._in_node_announcement:
                # Announced once more, it has no more room than before.
                quota = self._quotas.get(root_id, {}).get(root_id) or _ReplyQuota()
                for name in {root_id, *missing} - hub_owned:
                    self._quotas.setdefault(name, {})[root_id] = quota
            else:
                for chunk in chunks:
                    self._quotas.pop(chunk.object_id, None)
            return missing

    def get_object_tree(self, object_id: str) -> ObjectTree:
        """What a message is made of."""
        with self.lock_store:
            if object_id in self._quotas:
                return _flatten(object_id, self.store[object_id].child_object_ids)
            return super().get_object_tree(object_id)

    def put(self, object_id: str, object_content: bytes) -> None:
        """Keep a piece's content.

        Raises:
            ValueError: it is none of this digest, or the answers that it is for are too large.
        """
        with self.lock_store:
            size_bytes = 0 if self._is_available(object_id) else len(object_content)
            # One that is full does not keep out the same piece of another node's.
            announced = self._quotas.get(object_id, {}).values()
            with_room = [quota for quota in announced if quota.left_bytes >= size_bytes]
            if announced and not with_room:
                raise ValueError(f"an answer has at most {MAX_MESSAGE_BYTES} bytes")
            super().put(object_id, object_content)
            if with_room:
                with_room[0].left_bytes -= size_bytes

    def delete(self, object_id: str) -> None:
        """Remove a piece that is below no other, and what only it has below it."""
        with self.lock_store:
            if object_id in self._quotas:
                # Its name may be that of a piece of another answer, which would keep all this.
                self._replace_children(0, ObjectTree(object_id=object_id))
            super().delete(object_id)
            if object_id not in self.store:
                self._quotas.pop(object_id, None)

    def is_hub_owned(self, name: str) -> bool:
        """Whether the hub has announced a piece."""
        with self.lock_store:
            return name in self.store and name not in self._quotas

    def is_complete_hub_message(self, name: str) -> bool:
        """Whether a message is the hub's and was sent whole; or is not known (any more)."""
        with self.lock_store:
            if name in self._quotas:
                return False
            waiting = [name] if name in self.store else []
            while waiting:
                chunk = waiting.pop()
                if not self._is_available(chunk):
                    return False
                waiting += self.store[chunk].child_object_ids
            return True

    def _is_available(self, name: str) -> bool:
        return name in self.store and self.store[name].is_available

    def _replace_children(self, run_id: int, chunk: ObjectTree) -> None:
        children = [child.object_id for child in chunk.children]
        before = self.store[chunk.object_id].child_object_ids
        if children == before:
            return
        for child in chunk.children:
            super().preregister(run_id, child)
            self.store[child.object_id].ref_count += 1
        self.store[chunk.object_id].child_object_ids = children
        for name in before:
            self.store[name].ref_count -= 1
            self.delete(name)


def _flatten(root_id: str, chunks: Iterable[str]) -> ObjectTree:
    """A message with all its pieces right below it, each once."""
    children = [ObjectTree(object_id=name) for name in dict.fromkeys(chunks) if name != root_id]
    return ObjectTree(object_id=root_id, children=children)
