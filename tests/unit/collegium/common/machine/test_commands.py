"""Root runs work as a folder's owner, and accepts only plain data back from that user."""

import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.machine import commands as machine
from collegium.common.machine.commands import run_as_owner
from deploy.node.setup import NodeSummary
from tier_local.common.errors import InvalidInputError
from tier_local.nvflare.provisioning.hospital import HospitalSettings

HOSPITAL = HospitalSettings(
    name="one", network="north", ca_fingerprint="ab" * 32, data_folder=Path("/Süd's records")
)
SUMMARY = NodeSummary("north", 1, "12345", "0x1", "0x2", "2 of 3", "ab", None, 443)


@pytest.fixture(autouse=True)
def _owned_by_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "find_owner", lambda _: True)


@pytest.mark.parametrize(
    ("kind", "result"),
    [
        (type(None), None),
        (tuple[bytes, str], (bytes(range(256)), "text")),
        (datetime, datetime(2027, 1, 1, tzinfo=UTC)),
        (HospitalSettings, HOSPITAL),
        (NodeSummary, SUMMARY),
    ],
)
def test_result_is_returned(tmp_path: Path, kind: Any, result: object) -> None:
    assert run_as_owner(tmp_path, kind, lambda: result) == result


def test_error_is_propagated(tmp_path: Path) -> None:
    def work() -> None:
        raise InvalidInputError("no such hospital")

    with pytest.raises(CommandError, match="no such hospital") as failed:
        run_as_owner(tmp_path, type(None), work)
    assert failed.value.exit_code is ExitCode.BAD_INPUT


def test_result_cannot_execute_code_as_root(tmp_path: Path) -> None:
    class Hostile:
        def __reduce__(self) -> tuple[Any, ...]:
            return os.mkdir, (tmp_path / "ran",)

    with pytest.raises(CommandError, match="unexpectedly"):
        run_as_owner(tmp_path, object, Hostile)
    assert not (tmp_path / "ran").exists()
