"""The ClientApp does not leak details of internal failures."""

import time
from pathlib import Path

import pytest
from flwr.app import ConfigRecord, Context, Message, Metadata, RecordDict

from collegium.common.system.settings_file import CONFIG_VARIABLE
from tier_global.flower.supernode.client_app import NODE_FAILED, app
from tier_global.flower.wire import encode
from tier_global.rounds.exchange import IdentifyRequest

CONTEXT = Context(run_id=1, node_id=2, node_config={}, state=RecordDict(), run_config={})


def call_app(records: RecordDict) -> Message:
    metadata = Metadata(
        run_id=1,
        message_id="message",
        src_node_id=1,
        dst_node_id=2,
        reply_to_message_id="",
        group_id="",
        created_at=time.time(),
        ttl=60.0,
        message_type="query",
    )
    return app(Message(metadata=metadata, content=records), CONTEXT)


def test_node_failure_does_not_reveal_file_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(CONFIG_VARIABLE, str(tmp_path / "secret-folder" / "node.toml"))

    reply = call_app(encode(IdentifyRequest(task=1, round=1, challenge="0x" + "42" * 32)))

    assert reply.has_error()
    assert reply.error.code == NODE_FAILED
    assert not any(part in str(reply.error.reason) for part in ("/", "secret-folder", "node.toml"))


def test_invalid_request_is_reported() -> None:
    reply = call_app(RecordDict({"message": ConfigRecord({"json": "{"})}))

    assert reply.has_error()
    assert "Invalid JSON" in str(reply.error.reason)
