"""`simulate(noise=False)` removes only the noise, says so everywhere, and is out of a real site's reach."""

import json
from pathlib import Path

import numpy as np
import pytest
from pydantic import ValidationError

import collegium
from collegium import InvalidInputError
from tests.support.simulated_tables import ROWS, draft_table, with_fixed_noise
from tier_local.learning.run_file import NO_NOISE_WARNING
from tier_local.site.settings import SiteFile

pytestmark = pytest.mark.usefixtures("no_memory_limit")


@pytest.fixture
def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> collegium.Task:
    return draft_table(tmp_path, monkeypatch)


def measure_distance(first: collegium.Run, second: collegium.Run) -> float:
    others = second.load_adapter()
    return max(np.abs(each - others[name]).max() for name, each in first.load_adapter().items())


@pytest.mark.parametrize("shares_noise", [False, True])
def test_it_equals_the_private_run_whose_draws_are_zero(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch, shares_noise: bool
) -> None:
    task = with_fixed_noise(task, shares_noise=shares_noise)
    options = {"networks": 2, "rounds": 1, "validate": False}
    quiet, noisy = (collegium.simulate(task, ROWS, noise=each, **options) for each in (False, True))
    for module in ("learning.training.dp_sgd", "learning.training.label_offsets", "site.secure_aggregation"):
        monkeypatch.setattr(f"tier_local.{module}.sample_gaussian", lambda count, _: np.zeros(count))
    expected = collegium.simulate(task, ROWS, **options)
    assert quiet.spec == noisy.spec
    # Patients are summed in a random order, which changes the rounding.
    assert measure_distance(quiet, expected) < 0.001 * measure_distance(noisy, expected)
    assert (quiet.warnings, noisy.warnings) == ([NO_NOISE_WARNING], [])


def test_no_result_claims_privacy(task: collegium.Task) -> None:
    run = collegium.simulate(with_fixed_noise(task), ROWS, networks=2, rounds=1, noise=False)
    run = collegium.Run.load(run.folder, task.model_cache)
    card, report = (run.export("model") / "README.md").read_text(), run.report("report.html").read_text()
    for text in (str(run), str(run.evaluate(ROWS[:50])), card, report):
        assert "has no privacy" in text
        assert "ε = " not in text


def test_it_needs_a_private_task_in_this_process(task: collegium.Task) -> None:
    for each, deployed in ((task, False), (with_fixed_noise(task), True)):
        with pytest.raises(InvalidInputError, match="--no-noise"):
            collegium.simulate(each, ROWS, noise=False, deployed=deployed)


def test_no_file_and_no_real_site_can_have_it(tmp_path: Path) -> None:
    paths = ("data_folder", "model_cache", "progress_file", "policy_file", "state_folder")
    real = SiteFile(site="north", threads=1, **dict.fromkeys(paths, tmp_path))
    with pytest.raises(InvalidInputError):
        real.without_noise()
    written = real.model_copy(update={"is_simulated": True}).without_noise().model_dump_json()
    assert SiteFile.model_validate_json(written).adds_noise
    with pytest.raises(ValidationError):
        SiteFile.model_validate(json.loads(written) | {"adds_noise": False})
