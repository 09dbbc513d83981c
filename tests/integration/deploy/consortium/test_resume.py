"""An interrupted simulation says so, leaves no records behind, and resumes."""

import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import collegium
from collegium import InvalidInputError
from collegium.common.system.files import locked_folder
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.saved_state import SavedState
from deploy.consortium.scratch import SCRATCH_PREFIX, open_scratch_folder
from tests.support.flower_rig import until
from tests.support.kind_data import make_table
from tests.support.simulated_tables import ROWS, draft_table, with_fixed_noise
from tier_local.site.policy.egress import PrivacyEvent, read_rows, select_events, verify_log

pytestmark = pytest.mark.usefixtures("no_memory_limit")

_HOLD_SCRATCH = """
import time
from deploy.consortium.scratch import open_scratch_folder

with open_scratch_folder() as folder:
    (folder / "records").touch()
    print(folder, flush=True)
    time.sleep(600)
"""


@pytest.fixture
def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> collegium.Task:
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return draft_table(tmp_path, monkeypatch)


def simulate(task: collegium.Task, **options: Any) -> collegium.Run:
    return collegium.simulate(task, options.pop("data", ROWS), **{"networks": 2} | options)


def interrupt(
    task: collegium.Task, owner: type, method: str, when: Callable[..., object], **options: Any
) -> None:
    original = getattr(owner, method)

    def stop(self: object, *arguments: Any) -> Any:
        if when(*arguments):
            raise KeyboardInterrupt
        return original(self, *arguments)

    with patch.object(owner, method, stop), pytest.raises(KeyboardInterrupt):
        simulate(task, **options)


def interrupt_round(task: collegium.Task, number: int, **options: Any) -> None:
    """Stop once the hospitals have trained in a round, and sent their updates."""
    interrupt(task, InProcessConsortium, "_vote", lambda state, *_: state.number == number, **options)


def count_charges(run: collegium.Run) -> list[Counter[str]]:
    found = []
    for state in sorted(run.folder.glob("networks/*/*/state")):
        rows = read_rows(state)
        assert not verify_log(state, rows)
        found.append(counts := Counter[str]())
        for each in select_events(rows, PrivacyEvent):
            counts[each.use] += each.count
    return found


def test_a_run_ends_the_same_wherever_it_is_interrupted(task: collegium.Task) -> None:
    options = {"rounds": 3, "learning_curve": True}
    whole = simulate(task, out="whole", **options)
    interrupt_round(task, 1, **options)
    with pytest.raises(InvalidInputError, match="unfinished"):
        collegium.Run.load("run")
    interrupt_round(task, 2, **options)
    # Between saving a round and showing it.
    interrupt(task, SavedState, "publish", lambda _: len(list(Path("run/resume").iterdir())) > 3, **options)
    interrupt(task, SavedState, "finish", lambda _: True, **options)
    run = simulate(task, **options)
    assert (run.folder.name, run.is_finished, run.warnings) == ("run", True, [])
    assert (run.rounds, run.validation) == (whole.rounds, whole.validation)
    assert run.learning_curve == whole.learning_curve
    assert not (run.folder / "resume").exists()
    with pytest.raises(InvalidInputError, match="new folder"):
        simulate(task, out="run", **options)


def test_earlier_rounds_count_towards_early_stopping(task: collegium.Task) -> None:
    task = task.update(rounds=5, terms={"early_stopping_rounds": 2, "min_improvement": 2.0})
    interrupt_round(task, 2)
    assert len(simulate(task).rounds) == 2


@pytest.mark.parametrize("shares_noise", [False, True])
def test_a_private_task_pays_once_for_each_round_and_the_validation(
    task: collegium.Task, shares_noise: bool
) -> None:
    task = with_fixed_noise(task, shares_noise=shares_noise)
    options = {"pause": False}
    interrupt_round(task, 2, **options)
    first = count_charges(collegium.Run.load("run"))
    interrupt(task, SavedState, "finish", lambda _: True, **options)
    run, steps = simulate(task, **options), task.spec.training.steps
    assert {each["train"] for each in first} == {steps}
    assert {(each["train"], each["validate"]) for each in count_charges(run)} == {(2 * steps, 1)}
    assert (len(run.rounds), run.validation is None) == (2, False)


def test_an_unfinished_run_says_so_and_resumes_only_unchanged(
    task: collegium.Task, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    interrupt_round(task := task.update(rounds=2), 2)
    assert not list(tmp_path.glob(f"tmp/{SCRATCH_PREFIX}*"))
    run = collegium.Run.load("run", task.model_cache)
    capsys.readouterr()
    run.predict(ROWS[:2])
    said = [capsys.readouterr().err, str(run), str(run.evaluate(ROWS[:50]))]
    said.append((run.export("model") / "README.md").read_text())
    assert all("unfinished" in each for each in said)

    files = {file: file.read_bytes() for file in run.folder.rglob("*") if file.is_file()}
    for changed, options, cause in (
        (task.update(training={"learning_rate": 0.5}), {}, r"task \(training.learning_rate"),
        (task, {"data": [*ROWS[1:], *make_table(1, seed=5)]}, "the data"),
        (task, {"malicious": ["network-1"]}, r"options \(malicious"),
        (task, {"deployed": True}, "cannot resume"),
    ):
        with pytest.raises(InvalidInputError, match=cause):
            simulate(changed, out="run", **options)
    with locked_folder(run.folder), pytest.raises(InvalidInputError, match="is running"):
        simulate(task, out="run")
    assert files == {file: file.read_bytes() for file in files}
    assert simulate(task, rounds=1).folder.name == "run-2"

    # Starting again without it would give the hospitals their budgets back.
    (run.folder / "resume/state.zip").unlink()
    with pytest.raises(InvalidInputError, match="cannot resume"):
        simulate(task, out="run")
    assert collegium.Run.load("run").rounds


def test_the_runs_folder_never_has_records_or_updates(task: collegium.Task) -> None:
    def has_any(*_: object) -> bool:
        names = {file.name for file in Path("run").rglob("*")}
        return not names.isdisjoint({"train.jsonl", "heldout.jsonl", "test.jsonl", "checkpoints"})

    found: list[bool] = []
    interrupt(task, InProcessConsortium, "_vote", lambda *_: found.append(has_any()) or True)
    assert found == [False]


def test_the_records_are_deleted_after_a_kill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (abandoned := tmp_path / f"{SCRATCH_PREFIX}old").mkdir()
    command, environment = [sys.executable, "-c", _HOLD_SCRATCH], os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            folder = Path(process.stdout.readline().strip())
            with open_scratch_folder():
                assert ((folder / "records").exists(), abandoned.exists()) == (True, False)
        finally:
            process.send_signal(signal.SIGKILL)
    until(lambda: not folder.exists(), 30, "the watchdog")
