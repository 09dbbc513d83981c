"""A private study knows beforehand whether it can report, from its draft to its result."""

import math
import random
from pathlib import Path

import pytest

import collegium
from contracts.task.probes import NO_SCORES_NOTICE
from tests.support.kind_data import Rows, make_table
from tests.support.kind_tasks import DraftedTask, Site
from tier_local.hospital.review import review_task
from tier_local.privacy.accounting import approximate_vote_noise
from tier_local.site.policy.approval import plan_grant

TABLE = "tabular-classification"


def make_study(patients: int) -> Rows:
    """Return patients of four hospitals, about 7% of whom died."""
    rng = random.Random(0)
    scores = [rng.gauss(0, 1) for _ in range(patients)]
    return [
        {
            "patient_id": number,
            "hospital": "abcd"[number % 4],
            "age": round(62 + 12 * score),
            "label": int(rng.random() < 1 / (1 + math.exp(3 - score))),
        }
        for number, score in enumerate(scores)
    ]


def draft(patients: int) -> tuple[collegium.Task, list[str]]:
    lines: list[str] = []
    task = collegium.draft(make_study(patients), kind=TABLE, rounds=1, warn=lines.append)
    return task, [each for each in lines if each.startswith("warning") and NO_SCORES_NOTICE not in each]


@pytest.mark.usefixtures("no_memory_limit")
def test_a_study_of_2000_patients_reports_an_auroc_and_prints_no_noisy_loss(tmp_path: Path) -> None:
    task, warnings = draft(2000)
    assert (task.spec.data.test_share, warnings) == (0.4, [])
    approximate = approximate_vote_noise(privacy := task.spec.privacy).vote_noise_multiplier
    assert approximate == pytest.approx(privacy.vote_noise_multiplier, rel=0.02)
    run = collegium.simulate(task, make_study(2000), out=tmp_path / "run")
    assert run.validation.has_noise
    assert run.validation.overall.patients == pytest.approx(800, abs=100)
    assert "auroc" in run.validation.overall.metrics
    assert "loss" not in str(run.rounds[0])
    html = run.report(tmp_path / "report.html").read_text()
    assert f"≈{run.validation.overall.metrics['auroc'].value:.3f}" in html
    assert "<td>intercept</td>" in html

    # A larger share would suffice, but would test the model on its own training patients.
    lines: list[str] = []
    continued = collegium.draft(make_study(1200), start_from=run.folder, rounds=1, warn=lines.append)
    assert continued.settings["data"]["test_share"] == 0.4
    (warning,) = (each for each in lines if "AUROC" in each)
    assert warning.startswith("warning")
    assert "test_share" not in warning


def test_a_draft_that_cannot_report_warns_and_keeps_its_patients_for_training() -> None:
    task, (warning,) = draft(500)
    assert "test_share" not in task.settings["data"]
    assert "AUROC" in warning


def test_a_spec_states_only_a_rounded_size() -> None:
    task, _ = draft(500)
    assert (task.settings["hospital_size"], task.spec.privacy.hospital_size) == (125, 130)
    assert task.update(hospital_size=4321).spec.privacy.hospital_size == 4400


@pytest.mark.usefixtures("no_memory_limit")
def test_a_simulation_warns_of_a_wrong_size_and_reports_no_noise_as_a_value(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = collegium.simulate(draft(2000)[0], make_study(320), out=tmp_path / "run")
    assert "hospital_size = 80" in capsys.readouterr().err
    auroc = run.validation.overall.metrics["auroc"]
    html = run.report(tmp_path / "report.html").read_text()
    assert (f"AUROC: ≈{auroc.value:.3f}" in html) != auroc.is_undetermined


@pytest.mark.usefixtures("no_memory_limit")
def test_a_hospital_with_one_patient_only_validates(tmp_path: Path) -> None:
    first, *others = make_study(321)
    run = collegium.simulate(draft(320)[0], [first | {"hospital": "e"}, *others], out=tmp_path / "run")
    assert (run.validation.sites, run.validation.external_sites) == (5, 1)


def test_a_review_shows_the_precision_and_notices_a_smaller_test_part(tmp_path: Path) -> None:
    task = DraftedTask(tmp_path / "task", TABLE, make_table(400))
    larger = task.spec.model_copy(update={"data": task.spec.data.model_copy(update={"test_share": 0.3})})
    (site := Site(tmp_path / "site")).join(task)
    for spec, is_smaller in ((task.spec, False), (larger, True)):
        review = review_task(site.hospital, spec, plan_grant(spec, "default"))
        assert "40 test patients with 16 events" in review.details["The approval"]["Precision"]
        assert ("small_test_part" in [each.code for each in review.warnings]) == is_smaller


def test_a_plain_draft_plans_with_patients_and_not_with_their_visits() -> None:
    visits = [row | {"age": row["age"] + year} for row in make_study(500) for year in range(4)]
    task = collegium.draft(visits, kind=TABLE, private=False, warn=lambda _: None)
    assert task.settings["hospital_size"] == 500
    assert task.settings["data"]["test_share"] > 0.1


@pytest.mark.parametrize(("planned", "code"), [(0.1, "large_test_part"), (0.5, "small_test_part")])
def test_a_review_counts_from_the_share_that_was_registered(
    planned: float, code: str, tmp_path: Path
) -> None:
    task = DraftedTask(tmp_path / "task", TABLE, make_study(500))
    (site := Site(tmp_path / "site")).join(task)
    other = task.spec.model_copy(update={"data": task.spec.data.model_copy(update={"test_share": planned})})
    own, review = (
        review_task(site.hospital, each, plan_grant(each, "default")) for each in (task.spec, other)
    )
    assert code in [each.code for each in review.warnings]
    assert own.details["The approval"]["Precision"] == review.details["The approval"]["Precision"]
