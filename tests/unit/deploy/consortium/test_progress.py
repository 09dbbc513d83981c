"""The demo's progress output for a round."""

import os
import time
from io import StringIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from rich.console import Console

from deploy.consortium.deployed.progress import (
    RoundWatcher,
    describe_phase,
    read_inner_progress,
)
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.consortium.layout import RunLayout
from tests.support.api_examples import A_PROPOSAL, A_VOTE, AN_ATTESTATION, round_with
from tier_local.common.report import JobStage, Progress

ROUND: dict[str, Any] = {
    "proposers": ["0x" + digit * 40 for digit in "123"],
    "proposals": [A_PROPOSAL | {"standing": "accepted"}, A_PROPOSAL | {"standing": "refused"}],
    "votes": [
        A_VOTE | {"committed": True, "revealed": True},
        A_VOTE | {"committed": True, "revealed": False},
    ],
    "attestations": [AN_ATTESTATION],
    "aggregate_digest": "0x" + "ab" * 32,
}
CAME_IN = "2 proposals, 2 commits, 1 reveals, 1 attestations"


@pytest.mark.parametrize(
    ("phase", "output"),
    [
        ("training", "3 proposers"),
        ("committing", "2 proposals"),
        ("attesting", "1 of 2"),
        ("final", "0xabababababababab"),
        ("aborted", CAME_IN),
        ("rejected", CAME_IN),
    ],
)
def test_round_without_a_new_parent_shows_its_message_counts(phase: str, output: str) -> None:
    assert output in describe_phase(round_with(**ROUND, phase=phase))


@pytest.mark.parametrize("stage", [JobStage.LOADING, JobStage.TRAINING])
@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_is_bars_on_a_terminal_and_plain_lines_elsewhere(
    tmp_path: Path, is_terminal: bool, stage: JobStage
) -> None:
    layout, output = RunLayout(tmp_path), StringIO()
    file = layout.network("east") / "state" / "progress.json"
    write_progress(file, stage, 7)
    os.utime(file, (time.time() + 600,) * 2)
    hub = Mock(**{"round.side_effect": [round_with(**ROUND, phase=each) for each in ("training", "final")]})
    console = Console(file=output, force_terminal=is_terminal, _environ={"TERM": "xterm"})
    closed = RoundWatcher(hub, layout, Supervisor(tmp_path, {}), console).follow(1, 1, timeout_s=60)
    assert closed.phase.closed
    # While a site is loading, the total is a placeholder.
    assert ("7/14" in output.getvalue()) == (stage is JobStage.TRAINING)
    assert ("━" in output.getvalue()) == ("\x1b" in output.getvalue()) == is_terminal


NOW_UNIX_S = 1_800_000_000


def write_progress(file: Path, stage: JobStage, done: int, age_s: int = 0) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    Progress(stage=stage, done=done, total=14, unit="steps").write(file)
    os.utime(file, (NOW_UNIX_S - age_s, NOW_UNIX_S - age_s))


def test_simulated_network_shows_the_progress_of_its_newest_job(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    rounds = layout.network("east") / "state" / "rounds"
    write_progress(rounds / "1" / "training" / "progress.json", JobStage.DONE, 14, age_s=100)
    write_progress(rounds / "2" / "training" / "progress.json", JobStage.TRAINING, 3)
    layout.network("west").mkdir()
    assert read_inner_progress(layout, NOW_UNIX_S - 200) == {
        "east": Progress(stage=JobStage.TRAINING, done=3, total=14, unit="steps")
    }


def test_job_may_delete_its_folder_during_the_search(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    layout, scandir = RunLayout(tmp_path), os.scandir
    (job := layout.network("east") / "state" / "commit").mkdir(parents=True)

    def delete_and_scan(path: str) -> object:
        if Path(path) == job:
            job.rmdir()
        return scandir(path)

    monkeypatch.setattr(os, "scandir", delete_and_scan)
    assert read_inner_progress(layout, 0) == {}
    assert not job.exists()


def test_deployed_network_shows_the_progress_of_its_slowest_hospitals(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    write_progress(layout.network("east") / "state" / "rounds" / "progress.json", JobStage.TRAINING, 0)
    federation = layout.federation("east")
    write_progress(federation / "hospital-1" / "progress.json", JobStage.TRAINING, 5, age_s=1)
    write_progress(federation / "hospital-2" / "progress.json", JobStage.LOADING, 0, age_s=1)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == {
        "east": Progress(stage=JobStage.LOADING, done=0, total=14, unit="steps")
    }
    write_progress(federation / "hospital-2" / "progress.json", JobStage.TRAINING, 2)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == {
        "east": Progress(stage=JobStage.TRAINING, done=7, total=28, unit="steps")
    }


def test_a_job_of_an_earlier_phase_is_not_shown(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    write_progress(layout.federation("east") / "hospital-1" / "progress.json", JobStage.TRAINING, 14, age_s=9)
    write_progress(layout.network("west") / "state" / "progress.json", JobStage.DONE, 14, age_s=9)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == {}
