"""The SuperLink's store of message chunks, hardened against malicious nodes.

Flower splits a message into a tree of chunks ("objects"), each identified by the digest of its content. A
sender first announces the tree and then uploads the chunks.

Replaces: ``flwr.supercore.object_store.in_memory_object_store.InMemoryObjectStore``.

Why: Flower cannot verify an announced tree before the content arrives. A node could announce a chunk that the
hub or another node is about to send, with invented children, and the recipient would wait for those forever.
Flower also does not limit the size of a reply.

Tests: ``tests/unit/tier_global/flower/patches/test_superlink.py``.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from flwr.proto.message_pb2 import ObjectTree
from flwr.supercore.inflatable.inflatable_object import iterate_object_tree
from flwr.supercore.object_store.in_memory_object_store import InMemoryObjectStore

from collegium.common.system.patching import patch
from tier_global.flower.wire import MAX_MESSAGE_BYTES


@dataclass
class _ReplyQuota:
    """The bytes that a node may still upload for one reply."""

    left_bytes: int = MAX_MESSAGE_BYTES


class HardenedObjectStore(InMemoryObjectStore):
    """Object store in which only the hub defines a chunk's children, and replies have a size limit.

    A node's tree is flattened: all chunks become direct children of the reply. A node therefore cannot affect
    another message that shares a chunk with its reply.
    """

    def __init__(self, verify: bool = True) -> None:
        super().__init__(verify)
        self._in_node_announcement = False
        self._quotas: dict[str, dict[str, _ReplyQuota]] = {}
        """Quota by chunk ID and reply ID. Chunks without an entry belong to the hub."""

    @contextmanager
    def node_announcement(self) -> Iterator[None]:
        """Treat the Flower messages registered inside this block as an untrusted node's, not the hub's.

        Their trees of chunks are flattened and their size is limited. The caller must prevent concurrent
        registrations.
        """
        self._in_node_announcement = True
        try:
            yield
        finally:
            self._in_node_announcement = False

    @patch(InMemoryObjectStore, "preregister", "f618dd0f6deb").override
    def preregister(self, run_id: int, object_tree: ObjectTree) -> list[str]:
        """Register the chunks of a Flower message before their upload, and return the missing ones' IDs.

        A node's reply has its chunk tree flattened and gets an upload quota of ``MAX_MESSAGE_BYTES``. A tree
        from the hub overrides whatever a node declared for the same chunks, and has no quota.
        """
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
                # Announcing a reply again does not reset its quota.
                quota = self._quotas.get(root_id, {}).get(root_id) or _ReplyQuota()
                for name in {root_id, *missing} - hub_owned:
                    self._quotas.setdefault(name, {})[root_id] = quota
            else:
                for chunk in chunks:
                    self._quotas.pop(chunk.object_id, None)
            return missing

    @patch(InMemoryObjectStore, "get_object_tree", "1a4c32047c0f").override
    def get_object_tree(self, object_id: str) -> ObjectTree:
        """Return the tree of chunk IDs that make up a Flower message, flattened if it is a node's reply."""
        with self.lock_store:
            if object_id in self._quotas:
                return _flatten(object_id, self.store[object_id].child_object_ids)
            return super().get_object_tree(object_id)

    @patch(InMemoryObjectStore, "put", "7c56ca609aff").override
    def put(self, object_id: str, object_content: bytes) -> None:
        """Store a chunk of a Flower message; in a node's reply, count it against the reply's size limit.

        Raises:
            ValueError: The content does not match the ID, or no such reply has enough quota left.
        """
        with self.lock_store:
            size_bytes = 0 if self._is_available(object_id) else len(object_content)
            # One node's exhausted quota must not block the same chunk in another node's reply.
            announced = self._quotas.get(object_id, {}).values()
            with_room = [quota for quota in announced if quota.left_bytes >= size_bytes]
            if announced and not with_room:
                raise ValueError(f"a reply may have at most {MAX_MESSAGE_BYTES} bytes")
            super().put(object_id, object_content)
            if with_room:
                with_room[0].left_bytes -= size_bytes

    @patch(InMemoryObjectStore, "delete", "e7836f24269d").override
    def delete(self, object_id: str) -> None:
        """Delete an unreferenced chunk of a Flower message, and its unreferenced descendants."""
        with self.lock_store:
            if object_id in self._quotas:
                # Another reply may list this ID as a chunk, which would keep all its children alive.
                self._replace_children(0, ObjectTree(object_id=object_id))
            super().delete(object_id)
            if object_id not in self.store:
                self._quotas.pop(object_id, None)

    def is_hub_owned(self, name: str) -> bool:
        """Return whether the Flower message chunk with ID ``name`` is registered and is not from a node."""
        with self.lock_store:
            return name in self.store and name not in self._quotas

    def is_complete_hub_message(self, name: str) -> bool:
        """Return whether the hub has uploaded all chunks of its Flower message with ID ``name``.

        False for a node's reply, and True for an unknown ID.
        """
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
    """Build a tree in which each chunk appears once, as a direct child of the root."""
    children = [ObjectTree(object_id=name) for name in dict.fromkeys(chunks) if name != root_id]
    return ObjectTree(object_id=root_id, children=children)
