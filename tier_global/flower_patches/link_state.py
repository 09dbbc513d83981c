"""The SuperLink's message state, hardened so that a node cannot abort the hub's uploads.

Replaces: three methods of ``flwr.server.superlink.linkstate.InMemoryLinkState``.

Why: Flower identifies a message by its ID regardless of the sender, and aborts an upload when the same ID is
announced again. It accepts chunks without a session ID into another sender's session, and never cleans up the
sessions of rejected messages. It also takes two locks in an inconsistent order.

Tests: ``tests/unit/tier_global/flower_patches/test_link_state.py``.
"""

from flwr.app import Message
from flwr.proto.message_pb2 import ObjectTree
from flwr.server.superlink.linkstate import InMemoryLinkState

from collegium.system.patching import patch


class HardenedLinkState(InMemoryLinkState):
    """Link state in which a reply cannot reuse a request's ID, and every chunk needs its session."""

    @patch(InMemoryLinkState, "store_message_and_object_tree", "d923164b9a43").override
    def store_message_and_object_tree(
        self, message: Message, object_tree: ObjectTree, session_id: str
    ) -> tuple[bool, list[str]]:
        """Store a Flower message's metadata and the IDs of its chunks, whose content is uploaded afterwards.

        Unlike Flower's method, this takes its locks in an order that cannot deadlock, and closes the upload
        session of a reply that is rejected or has nothing left to upload.

        Args:
            message: The message's metadata.
            object_tree: The IDs of its chunks.
            session_id: The upload session.

        Returns:
            Whether the message was accepted, and the IDs of the chunks that still need uploading.
        """
        missing: list[str] = []
        try:
            # Take this lock first, as Flower does when it expires a session. The opposite order deadlocks.
            with self._lock_object_push_sessions:
                stored, missing = super().store_message_and_object_tree(message, object_tree, session_id)
            return stored, missing
        finally:
            # The hub announces several messages in one session; a node announces a single reply.
            if message.metadata.reply_to_message_id and not missing:
                self._cleanup_push_session(session_id, cleanup_messages=False)

    @patch(InMemoryLinkState, "store_message_res", "eb87ef46bd4e").override
    def store_message_res(self, message: Message) -> str | None:
        """Store a node's reply in the SuperLink, and return its message ID, or None if it is rejected.

        Unlike Flower's method, this also rejects a reply that reuses the ID of a request.
        """
        with self.lock:
            if message.metadata.message_id in self.message_ins_store:
                return None
            return super().store_message_res(message)

    @patch(InMemoryLinkState, "store_object", "b349ba10e880").override
    def store_object(self, run_id: int, session_id: str, object_id: str, object_content: bytes) -> bool:
        """Store one uploaded chunk of a Flower message, and return whether it was accepted.

        Unlike Flower's method, this rejects an empty session ID, which would give access to another sender's
        upload.

        Args:
            run_id: The Flower run.
            session_id: The upload session. An empty ID is rejected.
            object_id: The chunk's digest.
            object_content: The chunk's bytes.
        """
        return bool(session_id) and super().store_object(run_id, session_id, object_id, object_content)
