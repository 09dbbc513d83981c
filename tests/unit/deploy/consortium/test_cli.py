"""`simulate --set` has an effect, or says why not."""

from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from deploy.consortium import simulation
from tier_local.learning.tasks.task import Task

DRAFT = {
    "name": "notes",
    "model": "folder:tiny",
    "hospital_size": 400,
    "data": {"kind": "chat", "max_tokens": 64},
    "adapter": {"rank": 16},
    "training": {"epochs": 1.0, "learning_rate": 0.001},
}


def simulate(folder: Path, *options: str) -> tuple[list[Task], str]:
    """Return the task that the command would simulate, if any, and its output."""
    Task(DRAFT).save(folder / "task.toml")
    tasks = []

    def stop(task: Task, *_: Any, **__: Any) -> None:
        tasks.append(task)
        raise SystemExit

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulation, "simulate", stop)
        result = CliRunner().invoke(app, ["simulate", str(folder / "task.toml"), "rows.csv", *options])
    return tasks, result.output


@pytest.mark.parametrize(("more", "steps"), [((), 500), (("--set=training.epochs=2",), 80)])
def test_steps_are_taken_unless_epochs_are_set_too(tmp_path: Path, more: tuple[str, ...], steps: int) -> None:
    (task,), output = simulate(tmp_path, "--set=training.steps=500", *more)
    assert (task.spec.training.count_steps(400), output) == (steps, "")


def test_a_key_without_a_value_is_removed(tmp_path: Path) -> None:
    (task,), _ = simulate(tmp_path, "--set=adapter.method=ia3", "--set=adapter.rank=")
    assert task.spec.adapter.method == "ia3"


@pytest.mark.parametrize("options", [["--set=training.epoch="], ["--set=adapter=", "--set=adapter.rank=4"]])
def test_a_removal_that_would_do_nothing_is_refused(tmp_path: Path, options: list[str]) -> None:
    tasks, output = simulate(tmp_path, *options)
    assert not tasks
    assert "--set" in output


@pytest.mark.parametrize(
    ("options", "other"),
    [(["--set=rounds=2", "--rounds=3"], "--rounds"), (["--set=training.epochs=100"], "training.steps")],
)
def test_a_key_that_is_overridden_gets_a_warning(tmp_path: Path, options: list[str], other: str) -> None:
    tasks, output = simulate(tmp_path, *options)
    assert tasks
    assert other in output


def test_a_schema_is_replaced_whole(tmp_path: Path) -> None:
    task = Task(DRAFT).update(data={"json_schema": {"required": ["dose"]}})
    assert task.update(data={"json_schema": '{"const": null}'}).spec.data.json_schema == {"const": None}
    assert not simulate(tmp_path, "--set=data.json_schema.type=object")[0]
