"""A private task votes on public probe records, at no cost to patients, or says that it cannot vote."""

from pathlib import Path

import pytest

import collegium
from collegium.task_folder import BuiltTask
from contracts.errors import InvalidTaskSpecError
from contracts.task.probes import NO_SCORES_NOTICE, PROBES_FILE
from tests.integration.tier_local.privacy.test_precision import TABLE, make_study
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.replies import decode_failure
from tier_local.common.errors import InvalidInputError
from tier_local.site.policy.egress import EgressEvent, PrivacyEvent, read_rows

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ROWS = make_study(3400)
PATIENTS = ROWS[:3000]
PUBLIC = [{"age": row["age"] + (at + 1) / 1000, "label": row["label"]} for at, row in enumerate(ROWS[3000:])]


def draft(folder: Path, warnings: list[str], **options: object) -> collegium.Task:
    options |= {"site_column": "hospital", "model_cache": folder / "models", "warn": warnings.append}
    return collegium.draft(PATIENTS, kind=TABLE, **options).update(rounds=2)


def test_probes_stop_poison_and_give_a_metric_without_reading_a_patient(tmp_path: Path) -> None:
    task = draft(tmp_path, warnings := [], probes=PUBLIC)
    assert task.spec.probes.records == len(PUBLIC)
    assert NO_SCORES_NOTICE not in "".join(warnings)

    run = collegium.simulate(task, PATIENTS, out=tmp_path / "run", validate=False, malicious=["a"])

    first = run.rounds[0]
    assert (first.outcome, first.proposals["a"]) == ("final", "refused")
    assert first.voter_metric.name == "auroc"
    assert 0.5 < first.voter_metric.low < first.voter_metric.value < first.voter_metric.high
    assert first.voter_metric.initial.value < first.voter_metric.value
    assert run.rounds[1].voter_metric.initial is None
    entries = [row.entry for log in tmp_path.rglob("egress.jsonl") for row in read_rows(log.parent)]
    assert {each.use for each in entries if isinstance(each, PrivacyEvent)} <= {"train", "statistics"}
    sent = [each for each in entries if isinstance(each, EgressEvent)]
    votes = [each for each in sent if each.payloads[0].kind == "probe_losses"]
    assert votes
    assert not any(each.depends_on_records for each in votes)


def test_two_networks_that_refuse_each_other_pause(tmp_path: Path) -> None:
    options = {"networks": 2, "malicious": ["network-2"], "validate": False}
    collegium.simulate(draft(tmp_path, [], probes=PUBLIC), PATIENTS, out=tmp_path / "run", **options)
    run = collegium.Run.load(tmp_path / "run")
    assert (len(run.rounds), run.alert.cause, run.alert.rounds_left) == (1, "work_refused", 1)
    assert run.alert.describe() in repr(run)
    assert run.alert.describe() in run.evaluate(PUBLIC, intervals=False).notes


def test_a_sample_supplies_probes_only_if_its_author_says_that_it_is_public(tmp_path: Path) -> None:
    task = draft(tmp_path, warnings := [])
    assert (task.spec.probes, task.spec.has_noisy_votes) == (None, True)
    assert NO_SCORES_NOTICE not in "".join(warnings)
    task = draft(tmp_path, warnings := [], epsilon=1)
    assert NO_SCORES_NOTICE in "".join(warnings)
    task.save(tmp_path / "task.toml")
    assert NO_SCORES_NOTICE in (tmp_path / "task.toml").read_text()
    built = draft(tmp_path, [], public_sample=True).build(tmp_path / "task")
    assert b"patient" not in built.probes_file.read_bytes()


def test_simulate_warns_that_hospitals_train_on_the_probes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    task = draft(tmp_path, [], public_sample=True).update(rounds=1)
    collegium.simulate(task, PATIENTS, out=tmp_path / "run", validate=False)
    assert "optimistic" in capsys.readouterr().err


def test_other_probes_than_the_specs_are_refused(tmp_path: Path) -> None:
    folder = draft(tmp_path, [], probes=PUBLIC).build(tmp_path / "task").folder
    (folder / PROBES_FILE).write_bytes((folder / PROBES_FILE).read_bytes()[:-1])
    with pytest.raises(InvalidTaskSpecError):
        BuiltTask.read(folder)
    with pytest.raises(InvalidInputError):
        draft(tmp_path, [], probes=PUBLIC[:99])


def test_a_hospital_never_evaluates_a_private_task_on_its_patients(tmp_path: Path) -> None:
    task, site = DraftedTask(tmp_path, TABLE, make_table(100), ["--epsilon=8"]), Site(tmp_path / "hospital")
    site.join(task)
    assert decode_failure(site.request(task, "evaluate")) is not None
    assert not any(row.entry.depends_on_records for row in read_rows(site.home / "state")[-1:])
    assert site.hospital.read_privacy_budget().total is None
