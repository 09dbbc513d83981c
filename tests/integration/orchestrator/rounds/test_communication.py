"""The communication cost of rounds, tasks and models, from the networks' reports."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(rounds=2)
    yield rig
    rig.close()


def report(rig: Rig, round_number: int, node: str, size_bytes: int) -> int:
    body = {"outer": {"training": {"received_bytes": 1}}, "inner": {"voting": {"sent_bytes": size_bytes}}}
    return rig.coordinator.put(
        f"/v1/tasks/1/rounds/{round_number}/communication/{node}", json=body
    ).status_code


def test_reports_count_once_for_round_task_and_model(rig: Rig) -> None:
    first, second = rig.round_in("training")["voters"][:2]
    for node, size_bytes in ((first, 10), (first, 30), (first, 30), (first, 20), (second, 5 << 40)):
        assert report(rig, 1, node, size_bytes) == 200
    model = rig.play_round(1)["aggregate_digest"]
    assert report(rig, 2, rig.round_in("training", 2)["voters"][0], 99) == 200

    cost, total_bytes = rig.get("/v1/tasks/1/rounds/1/communication"), (5 << 40) + 32
    assert (cost["total_bytes"], cost["outer"]["total_bytes"]) == (total_bytes, 2)
    assert cost["inner"]["voting"] == {"sent_bytes": total_bytes - 2, "received_bytes": 0}
    assert {"node": first, "outer_bytes": 1, "inner_bytes": 30} in cost["networks"]
    assert rig.get("/v1/tasks/1/communication")["total_bytes"] == total_bytes + 100
    assert rig.get(f"/v1/models/{model}")["communication"] == cost
    assert str(total_bytes) in rig.auditor.get(f"/v1/models/{model}/card").text


def test_invalid_reports_are_refused(rig: Rig) -> None:
    drawn = rig.round_in("training")["voters"][0]
    assert report(rig, 1, "0x" + "42" * 20, 1) == 403
    assert report(rig, 9, drawn, 1) == 404
    assert report(rig, 1, drawn, -1) == report(rig, 1, drawn, 1 << 63) == 422
    assert rig.get("/v1/tasks/1/communication")["networks"] == []
