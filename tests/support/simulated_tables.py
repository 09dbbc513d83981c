"""A small table's task for tests of `collegium.simulate` that take seconds."""

from pathlib import Path

import pytest

import collegium
from tests.support.kind_data import make_table

ROWS = make_table(600)


def draft_table(folder: Path, monkeypatch: pytest.MonkeyPatch) -> collegium.Task:
    """Return a plain task, and make simulations run in this process and write into `folder`."""
    monkeypatch.chdir(folder)
    monkeypatch.setattr("tier_local.learning.evaluation.intervals.RESAMPLES", 20)
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0})
    drafted = collegium.draft(
        ROWS, kind="tabular-classification", rounds=1, private=False, model_cache=folder / "models"
    )
    return drafted.update(training={"steps": 10, "epochs": None})


def with_fixed_noise(task: collegium.Task, *, shares_noise: bool = False) -> collegium.Task:
    """Return a private task of two short rounds. It samples every patient, and needs no calibration."""
    noise = {f"{each}noise_multiplier": 20.0 for each in ("", "vote_", "statistics_", "label_")}
    return task.update(
        rounds=2,
        min_improvement=None,
        privacy={"unit": "patient", "epsilon": 8.0, "sample_rate": 1.0, "max_votes": 0, "max_validations": 1}
        | noise,
        training={"steps": 2, "inner_rounds": 1, "batch_size": None, "gradient_averaging": shares_noise},
    )
