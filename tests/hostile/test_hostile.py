"""A running demo under attack by an unauthenticated client, a token thief, a network and a hospital.

No attacker may read others' data, stop a round or break the hub. The attempts and their cost to the hub are
printed. ``tests/e2e`` has a shorter version.
"""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.consortium.layout import RunLayout
from tests.hostile.attack import ALL_ATTACKERS, attack
from tests.hostile.target import read_until, running_demo, wait_for_hub

TIMES = 3
MAX_MEMORY_MB, MAX_ROWS, MAX_GAS = 100, 2_000, 3_000_000
"""The hub's resource budget for the attacks, including the round that runs meanwhile."""


@pytest.fixture
def demo(tmp_path: Path) -> Iterator["subprocess.Popen[bytes]"]:
    # With --keep, the hub and the standing jobs stay up if the round ends before the attacks do.
    with running_demo(tmp_path, "--proxy", "--keep") as process:
        yield process


@pytest.mark.timeout(1_500)
def test_round_completes_under_attack(
    tmp_path: Path, demo: "subprocess.Popen[bytes]", capsys: pytest.CaptureFixture[str]
) -> None:
    assert demo.stdout is not None
    target = wait_for_hub(RunLayout(tmp_path / "run"), demo.stdout)
    before = target.resource_usage()
    log = attack(target, ALL_ATTACKERS, TIMES)
    cost = target.resource_usage() - before
    with capsys.disabled():
        sys.stdout.write("\n".join(("", *log.lines(), str(cost), "")))
    output = read_until(demo.stdout, "Ctrl-C")
    demo.send_signal(signal.SIGINT)
    assert demo.wait(timeout=60) == 0, output + demo.stdout.read().decode()
    report = json.loads((tmp_path / "run" / "report.json").read_text())
    assert [entry["phase"] for entry in report["rounds"]] == ["final"]
    assert all(
        proposal["standing"] == "accepted" for entry in report["rounds"] for proposal in entry["proposals"]
    )
    assert report["verified"] is True
    assert log.succeeded == []
    assert cost.memory_mb < MAX_MEMORY_MB
    assert cost.rows < MAX_ROWS
    assert cost.gas < MAX_GAS
