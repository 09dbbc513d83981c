"""Runs each reproduction's command with `--small`: real models and code, a few steps on generated data."""

import json
import sys
from pathlib import Path

import pytest

from tests.support.commands import run_command
from tests.support.paths import REPOSITORY

# The glucose example starts a whole consortium, and takes longest.
SCRIPTS = sorted(
    REPOSITORY.glob("examples/*/run.py"), key=lambda each: ("glucose" not in each.parent.name, each)
)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda each: each.parent.name)
@pytest.mark.usefixtures("forks")
def test_federated_training_beats_the_untrained_model(
    script: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(REPOSITORY)
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    module = f"examples.{script.parent.name}.run"
    done = run_command([sys.executable, "-m", module, "--small", "--threads=1", "--out", tmp_path / "out"])
    assert done.returncode == 0, done.stdout + done.stderr
    results = json.loads((tmp_path / "out" / "results.json").read_bytes())
    gains = [
        each["models"]["base"][each["metric"]]["difference"]["value"]
        * (1 if each["metric"] in ("rmse", "mard", "loss_nats") else -1)
        for each in results
        if "models" in each
    ]
    assert max(gains) > 0
    assert (tmp_path / "out" / "results.png").read_bytes().startswith(b"\x89PNG")
    if script.parent.name == "glucose-forecasting":
        assert list(results[-1].values()) == [1, 0, 3]
    if script.parent.name == "flowertune-medical":
        _, planned, leaderboard = results[-1].values()
        assert planned <= leaderboard / 2
