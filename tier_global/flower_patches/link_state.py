"""What the SuperLink knows of messages, kept so that no node can break off what the hub is sending.

Flower knows a message by its name, whoever announced it, and ends the sending of one that is announced again.
It lets whoever names no sending take part in another's, and forgets none that began for nothing.
"""

from flwr.app import Message
from flwr.proto.message_pb2 import ObjectTree
from flwr.server.superlink.linkstate import InMemoryLinkState


class HardenedLinkState(InMemoryLinkState):
    """Flower's state, in which an answer is no letter, and each piece comes from whoever announced it."""

    def store_message_and_object_tree(
        self, message: Message, object_tree: ObjectTree, session_id: str
    ) -> tuple[bool, list[str]]:
        """Keep a message without its pieces; whether it is kept, and what is missing of it."""
        missing: list[str] = []
        try:
            # First, as where Flower ends a sending that took too long, and then forgets its messages.
            with self._lock_object_push_sessions:
                stored, missing = super().store_message_and_object_tree(message, object_tree, session_id)
            return stored, missing
        finally:
            # The hub announces several letters in one session, a node one answer.
            if message.metadata.reply_to_message_id and not missing:
                self._cleanup_push_session(session_id, cleanup_messages=False)

    def store_message_res(self, message: Message) -> str | None:
        """Keep an answer; None if it is refused."""
        with self.lock:
            if message.metadata.message_id in self.message_ins_store:
                return None
            return super().store_message_res(message)

    def store_object(self, run_id: int, session_id: str, object_id: str, object_content: bytes) -> bool:
        """Keep a piece that was announced in this session; whether it is kept."""
        return bool(session_id) and super().store_object(run_id, session_id, object_id, object_content)
