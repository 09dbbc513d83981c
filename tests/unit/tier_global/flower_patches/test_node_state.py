"""A message gets an error reply when its task expires."""

from datetime import UTC, datetime, timedelta

import pytest
from flwr.app import Message, Metadata, RecordDict
from flwr.supercore.constant import TaskType
from flwr.supercore.corestate import in_memory_corestate
from flwr.supercore.object_store import ObjectStoreFactory
from flwr.supernode.nodestate import NodeStateFactory, nodestate_factory
from flwr.supernode.nodestate.in_memory_nodestate import InMemoryNodeState

from tier_global.flower_patches.node_state import patch_node_state

RUN = 7


@pytest.mark.parametrize("was_fetched", [True, False])
@pytest.mark.parametrize("is_patched", [True, False])
def test_expired_task(monkeypatch: pytest.MonkeyPatch, is_patched: bool, was_fetched: bool) -> None:
    monkeypatch.setattr(nodestate_factory, "InMemoryNodeState", InMemoryNodeState)
    if is_patched:
        patch_node_state()
    state, now = NodeStateFactory(ObjectStoreFactory()).state(), datetime.now(UTC)
    metadata = Metadata(RUN, "vote", 1, 2, "", "", now.timestamp(), 7200, "query")
    state.store_message(Message(content=RecordDict(), metadata=metadata))  # type: ignore[call-overload]
    task = state.create_task(task_type=TaskType.CLIENT_APP, run_id=RUN)
    assert task is not None
    assert state.claim_task(task)
    assert state.activate_task(task)
    if was_fetched:
        assert state.get_messages_legacy(is_reply=False)
    assert not state.get_messages_legacy(is_reply=True)

    monkeypatch.setattr(in_memory_corestate, "now", lambda: now + timedelta(hours=1))
    replies = state.get_messages_legacy(is_reply=True)

    # Once Flower replies in both cases, the patch can go.
    expected = [("vote", True)] if is_patched or was_fetched else []
    assert [(each.metadata.reply_to_message_id, each.has_error()) for each in replies] == expected
