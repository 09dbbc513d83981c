"""The SuperNode's state, with an error reply for every message whose task expires.

Replaces: ``nodestate_factory.InMemoryNodeState``, by a subclass that overrides ``_store_error_replies``.

Why: When a task misses its heartbeats, Flower replies with an error only if the task had already fetched its
message. If the machine stalls just before that, no reply is ever stored. The SuperNode waits for it forever,
and takes no further messages.

Tests: ``tests/unit/tier_global/flower_patches/test_node_state.py``.
"""

from flwr.app import Error
from flwr.supernode.nodestate import nodestate_factory
from flwr.supernode.nodestate.in_memory_nodestate import InMemoryNodeState

from collegium.system.patching import patch


class _NodeState(InMemoryNodeState):
    @patch(InMemoryNodeState, "_store_error_replies", "a5b0558f47e8").override
    def _store_error_replies(self, run_ids: set[int], error: Error) -> None:
        with self.lock_msg_store:
            for message_id, entry in self.msg_store.items():
                metadata = entry.message.metadata
                if metadata.run_id in run_ids and not metadata.reply_to_message_id and not entry.is_retrieved:
                    entry.is_retrieved = True
                    self.record_message_processing_start(message_id)
            super()._store_error_replies(run_ids, error)


def patch_node_state() -> None:
    """Make this process's SuperNode reply to an expired task's message, so that the hub repeats it."""
    patch(nodestate_factory, "InMemoryNodeState", "d903f0581012").replace(_NodeState)
