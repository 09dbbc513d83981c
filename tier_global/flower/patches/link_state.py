"""The SuperLink's message state, hardened so that a node cannot abort the hub's uploads.

Replaces: four methods of ``flwr.server.superlink.linkstate.InMemoryLinkState``.

Why: Flower identifies a message by its ID regardless of the sender, and aborts an upload when the same ID is
announced again. It accepts chunks without a session ID into another sender's session, and never cleans up the
sessions of rejected messages. It also takes two locks in an inconsistent order. And it keeps waiting for the
replies to messages that a node lost in a restart, unless their sender polls while the node is offline.

Tests: ``tests/unit/tier_global/flower/patches/test_link_state.py``.
"""

from flwr.app import Error, Message
from flwr.common.constant import ErrorCode
from flwr.proto.message_pb2 import ObjectTree
from flwr.server.superlink.linkstate import InMemoryLinkState

from collegium.common.system.patching import patch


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

    @patch(InMemoryLinkState, "activate_node", "e7226c30317e").override
    def activate_node(self, node_id: int, heartbeat_interval: float) -> bool:
        """Mark a node as online, and return whether Flower allowed that.

        Unlike Flower's method, this replies with an error to the messages that the node took before it
        restarted.
        """
        with self.lock:
            if not super().activate_node(node_id, heartbeat_interval):
                return False
            for request in list(self.message_ins_store.values()):
                sent = request.metadata
                has_reply = sent.message_id in self.message_ins_id_to_message_res_id
                if sent.dst_node_id == node_id and sent.delivered_at and not has_reply:
                    reply = Message(Error(ErrorCode.NODE_UNAVAILABLE, "the node restarted"), reply_to=request)
                    reply.metadata.__dict__["_message_id"] = reply.object_id
                    if self.store_message_res(reply) is not None:
                        self._store_generated_message(reply)
            return True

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
