"""What the demo says of a round."""

import os
from pathlib import Path
from typing import Any

import pytest

from deploy.demo.layout import RunLayout
from deploy.demo.progress import InnerProgress, describe_phase, read_inner_progress
from tests.support.api_examples import A_PROPOSAL, A_VOTE, AN_ATTESTATION, round_with
from tier_local.report import Progress, Stage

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
        ("requested", ""),
        ("training", " by 3 proposers until all have proposed"),
        ("committing", ": 2 proposals to score"),
        ("attesting", ": 1 of 2 proposals accepted"),
        ("final", ": next parent 0xabababababababab…"),
        (
            "aborted",
            f": no quorum ({CAME_IN}); it is played again",
        ),
        ("rejected", f": the aggregate is worse than the parent ({CAME_IN}); the parent is kept"),
    ],
)
def test_a_round_that_ends_without_a_new_parent_says_what_came_in(phase: str, output: str) -> None:
    assert describe_phase(round_with(**ROUND, phase=phase)) == output


NOW_UNIX_S = 1_800_000_000


def write_progress(file: Path, stage: Stage, done: int, age_s: int = 0) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    Progress(stage=stage, done=done, total=14, unit="steps").write(file)
    os.utime(file, (NOW_UNIX_S - age_s, NOW_UNIX_S - age_s))


def test_the_newest_job_of_a_simulated_network_says_how_far_it_is(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    rounds = layout.network("east") / "state" / "rounds"
    write_progress(rounds / "1" / "training" / "progress.json", Stage.DONE, 14, age_s=100)
    write_progress(rounds / "2" / "training" / "progress.json", Stage.TRAINING, 3)
    layout.network("west").mkdir()
    assert read_inner_progress(layout, NOW_UNIX_S - 200) == [
        InnerProgress("east", "training", 3, 14, "steps")
    ]


def test_the_hospitals_of_a_deployed_network_say_how_far_the_slowest_are(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    write_progress(layout.network("east") / "state" / "rounds" / "progress.json", Stage.TRAINING, 0)
    federation = layout.federation("east")
    write_progress(federation / "hospital-1" / "progress.json", Stage.TRAINING, 5, age_s=1)
    write_progress(federation / "hospital-2" / "progress.json", Stage.LOADING, 0, age_s=1)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == [InnerProgress("east", "loading", 0, 14, "steps")]
    write_progress(federation / "hospital-2" / "progress.json", Stage.TRAINING, 2)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == [InnerProgress("east", "training", 7, 28, "steps")]


def test_a_job_of_an_earlier_phase_is_not_shown(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path)
    write_progress(layout.federation("east") / "hospital-1" / "progress.json", Stage.TRAINING, 14, age_s=9)
    write_progress(layout.network("west") / "state" / "progress.json", Stage.DONE, 14, age_s=9)
    assert read_inner_progress(layout, NOW_UNIX_S - 1) == []
