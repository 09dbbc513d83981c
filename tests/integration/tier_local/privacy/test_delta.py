"""δ follows a task's hospital size, and no hospital that is too large for it takes part."""

import json
from pathlib import Path

import pytest

import collegium
from contracts.task import privacy
from contracts.task.draft import Draft
from tests.integration.collegium.common.machine import test_backup
from tests.integration.tier_local.privacy.test_registration import refusal, register, vary
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tier_local.common.rules import Rule
from tier_local.hospital.registration import list_datasets
from tier_local.privacy.accounting import Usage, compose_tasks
from tier_local.site.policy.defaults import build_default_policy
from tier_local.site.policy.patient_budgets import PatientBudgets
from tier_local.site.policy.schema import Policy

pytestmark = pytest.mark.usefixtures("forks", "no_memory_limit")
ROWS = make_table(100, 1)


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("task"), "tabular-classification", ROWS, ["--epsilon=8"])


@pytest.fixture
def draft(task: DraftedTask) -> collegium.Task:
    return collegium.Task.load(task.folder / "draft.toml")


def shrink_room(monkeypatch: pytest.MonkeyPatch, patients: int) -> None:
    """Make the default δ too large for more patients than these, instead of registering 100,000."""
    monkeypatch.setattr(privacy, "MAX_DELTA_SUM", patients * 1e-6)


@pytest.mark.parametrize(
    ("size", "delta"), [(100, 1e-6), (2500, 1e-6), (2600, 1e-7), (80_000, 1e-8), (10**7, 1e-10)]
)
def test_delta_follows_the_hospital_size(draft: collegium.Task, size: int, delta: float) -> None:
    assert Draft.parse(draft.update(hospital_size=size).settings).to_spec().privacy.delta == delta


def test_a_stated_delta_must_suit_the_hospital_size(draft: collegium.Task) -> None:
    stated = draft.update(hospital_size=10_000, privacy={"delta": 1e-5})
    with pytest.raises(collegium.InvalidInputError, match="privacy/delta"):
        stated.update(hospital_size=10_001)


def test_a_large_hospital_is_refused_at_every_stage(
    task: DraftedTask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(tmp_path / "site")
    site.approve(task.spec, "stays")
    register(site, ROWS, "--dataset", "stays")
    patients = list_datasets(site.hospital)[0].patients
    shrink_room(monkeypatch, patients)
    assert refusal(site, task) is None

    shrink_room(monkeypatch, patients // 2)
    assert refusal(site, task) is Rule.PRIVACY
    assert register(site, ROWS, "--dataset", "stays", exit_code=3) == "delta_too_large"
    approve = ["hospital", "approve", "--dataset=stays", "--yes", "--config", site.home, "--spec"]
    assert test_backup.run(*approve, task.file, exit_code=3)["error"]["code"] == "delta_too_large"
    smaller = vary(task, "smaller", privacy=task.spec.privacy.model_dump() | {"delta": 1e-7})
    test_backup.run(*approve, smaller.file)


def test_records_that_are_too_many_for_the_delta_leave_the_task_unapproved(task, tmp_path, monkeypatch):
    site = Site(tmp_path / "site")
    shrink_room(monkeypatch, 50)
    approve = ["hospital", "approve", "--yes", "--config", site.home, "--spec", task.file]
    before = site.hospital.read_policy()
    refused = test_backup.run(*approve, "--records", task.rows, exit_code=3)
    assert (refused["error"]["code"], site.hospital.read_policy()) == ("delta_too_large", before)


def test_a_waiver_lifts_the_limits_of_an_approved_task_only_with_an_approval(task, tmp_path, monkeypatch):
    (site := Site(tmp_path / "site")).join(task, "stays")
    shrink_room(monkeypatch, 50)
    refused = test_backup.run("hospital", "waive", "stays", "--yes", "--config", site.home, exit_code=3)
    assert (refused["error"]["code"], refusal(site, task)) == ("needs_approval", Rule.PRIVACY)
    site.run("approve", task.spec.digest, "--waive", "--yes")
    assert refusal(site, task) is None


def test_a_simulation_refuses_a_large_hospital(
    draft: collegium.Task, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_room(monkeypatch, 120)
    with pytest.raises(collegium.InvalidInputError, match="would refuse the task: δ"):
        collegium.simulate(
            draft.update(privacy={"delta": 1e-6}), make_table(600), networks=2, out=tmp_path / "run"
        )


def test_the_total_has_the_delta_of_the_tasks(task: DraftedTask) -> None:
    settings, policy = task.spec.privacy, Policy.model_validate_json(json.dumps(build_default_policy("a")))
    total = PatientBudgets([], policy, task.spec.digest, settings, ["train"]).compute_sum(
        Usage.from_limits(settings)
    )
    assert total.delta == 1e-6
    assert (
        compose_tasks([(settings, Usage.from_limits(settings))] * 3, total.delta)
        < policy.privacy.max_total_epsilon
    )
