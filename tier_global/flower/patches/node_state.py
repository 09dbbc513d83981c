"""The SuperNode's state, in which every message gets exactly one complete reply.

Replaces: ``nodestate_factory.InMemoryNodeState``, by a subclass that overrides ``claim_task`` and
``finish_task``.

Why: Flower lets a handler claim a task before its message has arrived. If the handler dies before it has
fetched the message, or while it uploads its reply, the SuperNode waits for that reply forever.

Tests: ``tests/unit/tier_global/flower/patches/test_node_state.py``.
"""

import threading
from collections.abc import Callable

from flwr.common.constant import Status
from flwr.supercore.inflatable.inflatable_object import iterate_object_tree
from flwr.supercore.object_store import ObjectStore
from flwr.supernode.nodestate import nodestate_factory
from flwr.supernode.nodestate.in_memory_nodestate import (
    CLIENT_APP_CRASHED_ERROR,
    InMemoryNodeState,
    MessageEntry,
)

from collegium.common.system.patching import patch

_EXPIRY_CHECK_S = 5.0
"""Flower notices missed heartbeats only when its tasks are read."""


class SuperNodeState(InMemoryNodeState):
    """Node state for runs that proceed concurrently, each with one message at a time. Thread-safe."""

    def __init__(self, object_store: ObjectStore) -> None:
        super().__init__(object_store)
        self._claimable: set[int] = set()
        self._finished = threading.Condition()

    def await_reply(self, run_id: int, wake_handler: Callable[[], None]) -> bool:
        """Offer a run's stored message to the handler, and block until it has a complete reply.

        The reply is an error if the handler failed, died or missed its heartbeats.

        Args:
            run_id: The Flower run.
            wake_handler: Called once the message's task can be claimed.

        Returns:
            Whether there is a reply. There is none if the hub sent a message that Flower did not store.
        """
        tasks = [each.task_id for each in self.get_tasks(run_ids=[run_id], statuses=[Status.PENDING])]
        self._claimable.update(tasks)
        wake_handler()
        with self._finished:
            while any(each.status.status != Status.FINISHED for each in self.get_tasks(task_ids=tasks)):
                self._finished.wait(_EXPIRY_CHECK_S)
        self._claimable.difference_update(tasks)
        with self.lock_msg_store:
            for message_id, entry in self._find_messages(run_id).items():
                if entry.message.metadata.reply_to_message_id:
                    if not self._is_complete(message_id):
                        del self.msg_store[message_id]
                elif not entry.is_retrieved:
                    entry.is_retrieved = True
                    self.record_message_processing_start(message_id)
            self._store_error_replies({run_id}, CLIENT_APP_CRASHED_ERROR)
            return any(not each.is_retrieved for each in self._find_messages(run_id).values())

    def discard_messages(self, run_id: int) -> None:
        """Delete what is left of a run's message, its task and its reply."""
        with self.lock_task_store:
            for task_id in [each.task_id for each in self.task_store.values() if each.run_id == run_id]:
                del self.task_store[task_id]
        with self.lock_msg_store:
            self.delete_messages(message_ids=list(self._find_messages(run_id)))
        self.delete_sessions_in_run(run_id)
        self.object_store.delete_objects_in_run(run_id)

    @patch(InMemoryNodeState, "claim_task", "76d089d95dcb").override
    def claim_task(self, task_id: int) -> str | None:
        """Claim a task and return its token; None unless `await_reply` has offered it."""
        return super().claim_task(task_id) if task_id in self._claimable else None

    @patch(InMemoryNodeState, "finish_task", "a9d55ff501d1").override
    def finish_task(self, task_id: int, sub_status: str, details: str) -> bool:
        """Finish a task as Flower does, and wake `await_reply`."""
        has_finished = super().finish_task(task_id, sub_status, details)
        with self._finished:
            self._finished.notify_all()
        return has_finished

    def _find_messages(self, run_id: int) -> dict[str, MessageEntry]:
        return {key: each for key, each in self.msg_store.items() if each.message.metadata.run_id == run_id}

    def _is_complete(self, message_id: str) -> bool:
        chunks = iterate_object_tree(self.object_store.get_object_tree(message_id))
        return all(self.object_store.get(each.object_id) for each in chunks)


def patch_node_state() -> None:
    """Make this process's SuperNode use `SuperNodeState`."""
    patch(nodestate_factory, "InMemoryNodeState", "d903f0581012").replace(SuperNodeState)
