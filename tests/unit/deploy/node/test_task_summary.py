"""The node's API says why a task has ended."""

from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from contracts.protocol.phase import Phase
from contracts.protocol.views import TaskView
from deploy.node import node
from tests.support.protocol_examples import TERMS

ENDED = TaskView(TERMS.model_copy(update={"rounds": 12}), 1, 100, 5, 5, 5, 0, False, False, "0x", ("node",))


@pytest.mark.parametrize(
    ("changes", "phase", "reason"),
    [
        ({}, Phase.REJECTED, "stopped_early"),
        ({}, Phase.ABORTED, "expired"),
        ({"ended_unix_s": 10**8}, Phase.FINAL, "expired"),
        ({"rounds_played": 12}, Phase.FINAL, "completed"),
        ({"is_cancelled": True}, Phase.FINAL, "cancelled"),
        ({"ended_unix_s": 0}, Phase.FINAL, None),
    ],
)
def test_end_reason(
    changes: dict[str, Any], phase: Phase, reason: str | None, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    chain = Mock(read=lambda kind, *_: 0 if kind is int else ("node",))
    chain.task.return_value = replace(ENDED, **changes)
    chain.round.return_value = Mock(phase=phase, closed_unix_s=100)
    monkeypatch.setattr(node, "connect_chain", lambda _: chain)
    config = Mock(address="node", network_name="north", state_folder=tmp_path, file=tmp_path / "node.toml")
    summary = node.NodeInstallation(config).read_task(1)
    assert (summary.state, summary.end_reason) == ("finished" if reason else "in_round", reason)
    assert [each.cause for each in summary.waits] == ([] if reason else ["not_connected"])
