"""Named data sets, statistics and a third party's kind, under a hospital's policy."""

from pathlib import Path

import pytest

from contracts.api.statistics import DatasetStatistics
from contracts.job import PARENT
from tests.support.kind_data import make_series, make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site, run
from tests.support.replies import decode_refusal_rule, decode_success
from tier_local.common.rules import Rule
from tier_local.hospital.withdrawal import withdraw
from tier_local.messages import is_failure
from tier_local.site.policy.egress import lock_egress_log


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("table"), "tabular-classification", make_table(200))


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path / "site")


def count(site: Site, task: DraftedTask) -> DatasetStatistics:
    return decode_success(site.request(task, "statistics")).statistics


def test_each_task_uses_its_data_set_and_a_withdrawal_covers_all(
    site: Site, table: DraftedTask, tmp_path: Path
) -> None:
    series = DraftedTask(tmp_path / "series", "forecasting", make_series(60))
    digest = site.hospital.read_policy().digest
    site.join(table, "stays")
    site.join(series, "glucose")
    assert site.hospital.read_policy().digest == digest
    listed = {each["name"]: (each["patients"], each["tasks"]) for each in site.run("dataset")["items"]}
    assert listed == {"glucose": (60, [series.spec.digest]), "stays": (200, [table.spec.digest])}
    training = 200 * (0.9 - table.spec.data.test_share)
    assert training - 20 < decode_success(site.request(table, "train")).records < training + 15
    assert decode_success(site.request(table, "evaluate")).sums[PARENT].pooled_records >= 10
    assert not any(b"P0-" in file.read_bytes() for file in site.home.rglob("*") if file.is_file())

    patients = [f"P0-{number}" for number in range(10)]
    assert withdraw(site.hospital, [], [], [], patients, dry_run=False).records == 20
    assert [count(site, task).records for task in (table, series)] == [190, 50]

    site.run("dataset", "--delete", "stays", "--revoke-tasks")
    assert is_failure(site.request(table, "train"))
    assert count(site, series).records == 50


def test_a_data_set_cannot_lie_outside_the_data_folder(site: Site, table: DraftedTask) -> None:
    site.run("approve", "--spec", table.file, "--yes", "--dataset", "../state", exit_code=2)
    (site.home / "elsewhere").mkdir()
    (site.home / "records" / "link").symlink_to(site.home / "elsewhere")
    site.run("waive", "link", "--yes")
    site.approve(table.spec, "link")
    assert decode_refusal_rule(site.request(table, "train")) is Rule.DATASETS


def test_statistics_hide_small_groups_of_patients(site: Site, table: DraftedTask) -> None:
    healthy = [row | {"ward": "surgery"} for row in make_table(53, prevalence=0)]
    one_patient = [row | {"patient_id": "X", "ward": "icu"} for row in make_table(20, prevalence=1)]
    site.join(table, rows=[*healthy, *one_patient, healthy[0] | {"ward": "Ward of Dr. Secret"}])
    found = count(site, table)
    assert (found.patients, found.labels) == (50, {"no": 50, "yes": 0})
    assert found.features["ward"] == {"icu": 0, "medicine": 0, "surgery": 50, "(other)": 0, "(missing)": 0}
    # Otherwise the total would give the hidden cell away.
    assert found.records == 50
    with lock_egress_log(site.home / "state") as log:
        assert [payload.kind for payload in log.rows[-1].entry.payloads] == ["statistics"]


def test_statistics_need_the_hospitals_consent(site: Site, table: DraftedTask) -> None:
    assert decode_refusal_rule(site.request(table, "statistics")) is Rule.TASKS
    site.join(table, "stays")
    site.run("waive", "stays", "--revoke")
    assert decode_refusal_rule(site.request(table, "statistics")) is Rule.PRIVACY
    site.run("waive", "stays", "--yes")
    site.run("approve", "--spec", table.file, "--yes", "--dataset", "stays", "--use=train", "--use=evaluate")
    assert decode_refusal_rule(site.request(table, "statistics")) is Rule.DATASETS


def test_patients_with_the_same_row_are_told_apart(site: Site, table: DraftedTask, tmp_path: Path) -> None:
    rows = [row | {"age": 50, "lactate": 2} for row in make_table(300)]
    site.join(table, rows=rows)
    withdraw(site.hospital, [], [], [], ["P0-1"], dry_run=False)
    assert count(site, table).records == 295
    anonymous = write_rows(
        tmp_path / "rows", [{name: row[name] for name in table.spec.data.columns} for row in rows]
    )
    run("check", table.file, anonymous, "--out", tmp_path / "out", exit_code=2)


def test_another_export_of_a_table_keeps_its_vote_groups(site: Site, table: DraftedTask) -> None:
    def count_voted() -> int:
        return decode_success(site.request(table, "evaluate")).sums[PARENT].pooled_records

    site.join(table, rows=(rows := make_table(400)))
    before = count_voted()
    site.run("withdraw", "--heldout-line", 1)
    site.join(table, rows=[row | {"age": f"{row['age']:.3f}"} for row in rows])
    assert before - count_voted() >= 5


def test_a_data_set_without_patients_does_not_prevent_a_withdrawal(site: Site, table: DraftedTask) -> None:
    site.join(table, "named")
    site.join(
        table, "unnamed", [{name: row[name] for name in table.spec.data.columns} for row in make_table(50)]
    )
    done = withdraw(site.hospital, [], [], [], ["P0-1"], dry_run=False)
    assert (done.records_by_dataset, done.blocked_datasets) == ({"named": 1, "unnamed": 0}, ["unnamed"])
    assert decode_refusal_rule(site.request(table, "train")) is Rule.CONSENT


def test_a_split_replaces_only_its_own_test_file(table: DraftedTask, tmp_path: Path) -> None:
    (own := tmp_path / "test.jsonl").write_text("mine")
    run("check", table.file, table.rows, "--out", tmp_path, exit_code=2)
    assert own.read_text() == "mine"
    for _ in range(2):
        run("check", table.file, table.rows, "--out", tmp_path / "out")
