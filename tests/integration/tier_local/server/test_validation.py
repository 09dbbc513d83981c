"""Federated validation under the hospitals' policies, from a site's reply to a simulation's result."""

from itertools import compress
from pathlib import Path
from typing import Any

import pytest
from sklearn.metrics import roc_auc_score

import collegium
from collegium.common.system.checks import all_pass
from contracts.validation.statistics import CohortStatistics, RiskBin, ValidationStatistics
from tests.support.kind_data import make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.simulated_network import SimulatedNetwork
from tier_local.common.errors import SiteRefusalError
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.hospital.decisions import approve_task
from tier_local.hospital.doctor import _check_records
from tier_local.hospital.withdrawal import withdraw
from tier_local.learning.data.rejected import RejectedCounts
from tier_local.learning.data.split import split_independently
from tier_local.learning.kinds import load_kind
from tier_local.learning.tasks.check import check_data
from tier_local.messages import ValidationReply
from tier_local.privacy.accounting import Usage, compute_epsilon
from tier_local.runners import commands
from tier_local.server.replies import ReplyReader
from tier_local.site.doctor import check_task
from tier_local.site.policy.approval import build_grant
from tier_local.site.policy.schema import PAUSE_FILE, VALIDATION_USES

ROWS = make_table(400)


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("table"), "tabular-classification", ROWS)


@pytest.fixture(scope="module")
def private(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("private"), "tabular-classification", ROWS, ["--private"])


def count_tested(site: Site, task: DraftedTask) -> int:
    return decode_success(site.request(task, "validate")).statistics.test.patients


def grant(site: Site, task: DraftedTask, *uses: str) -> None:
    approve_task(site.hospital, task.spec, build_grant("default", 5, uses))


def test_the_grant_decides_who_is_tested(table: DraftedTask, tmp_path: Path) -> None:
    (site := Site(tmp_path)).join(table)
    tenth = len((tmp_path / "records/test.jsonl").read_text().splitlines())
    assert count_tested(site, table) == tenth
    grant(site, table, *VALIDATION_USES)
    assert count_tested(site, table) == 400
    withdraw(site.hospital, [], [], [], [f"P0-{at}" for at in range(10)], dry_run=False)
    assert count_tested(site, table) == 390
    assert decode_refusal_rule(site.request(table, "train")) is Rule.DATASETS
    grant(site, table, "train", "evaluate", "statistics")
    assert decode_refusal_rule(site.request(table, "validate")) is Rule.DATASETS


def test_only_rounds_need_the_peers_of_secure_aggregation(tmp_path: Path) -> None:
    task = DraftedTask(tmp_path / "task", "tabular-classification", ROWS, ["--secure-aggregation"])
    (site := Site(tmp_path / "site")).join(task)
    assert decode_refusal_rule(site.request(task, "train")) is Rule.SECURE_AGGREGATION
    grant(site, task, *VALIDATION_USES)
    assert count_tested(site, task) == decode_success(site.request(task, "statistics")).statistics.records


def test_patients_who_trained_are_never_tested(table: DraftedTask, tmp_path: Path) -> None:
    (site := Site(tmp_path)).join(table)
    before = count_tested(site, table)
    decode_success(site.request(table, "train"))
    with (tmp_path / "records/test.jsonl").open("a") as file:
        file.write((tmp_path / "records/train.jsonl").read_text())
    site.run("waive", "default", "--yes")
    grant(site, table, *VALIDATION_USES)
    assert count_tested(site, table) == before


def test_the_same_patients_are_tested_whether_or_not_the_hospital_was_drawn_to_train(
    table: DraftedTask, tmp_path: Path
) -> None:
    (site := Site(tmp_path)).join(table)
    own = len((file := tmp_path / "records/test.jsonl").read_text().splitlines())
    with file.open("a") as opened:
        opened.write(file.with_name("train.jsonl").read_text().splitlines(keepends=True)[0])
    site.run("waive", "default", "--yes")
    before = count_tested(site, table)
    decode_success(site.request(table, "train"))
    assert (before, count_tested(site, table)) == (own, own)


def test_the_cohort_accounts_for_every_row(table: DraftedTask, tmp_path: Path) -> None:
    unlabelled = [row | {"label": None} for row in 2 * make_table(10, seed=1) + ROWS[:5]]
    (site := Site(tmp_path)).join(table, rows=ROWS + unlabelled)
    assert RejectedCounts.read(tmp_path / "records") == RejectedCounts(records=25, patients=10)
    withdraw(site.hospital, [], [], [], [f"P0-{at}" for at in range(10)], dry_run=False)
    found = decode_success(site.request(table, "statistics")).statistics
    assert (found.records, found.excluded) == (390, {"rejected": 25, "withdrawn": 10, "unusable": 0})
    assert 0 <= count_tested(site, table) - found.test_records < 5
    site.join(table)
    assert decode_success(site.request(table, "statistics")).statistics.excluded["rejected"] == 0


def test_copies_of_a_rejected_row_are_one_unit_of_privacy(table: DraftedTask) -> None:
    rows = [{name: row[name] for name in table.spec.data.columns} for row in ROWS]
    checked = check_data(load_kind(table.spec.data, None), rows + 9 * [rows[0] | {"label": None}])
    assert checked.count_excluded() == RejectedCounts(records=9, patients=1)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["is_held_out", "is_test"])
def test_a_hospital_too_small_to_split_validates_on_all_its_patients(
    private: DraftedTask, part: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.site.validation._add_noise", lambda value, _: value)
    split = split_independently(check_data(load_kind(private.spec.data, None), ROWS).patients)
    rows = list(compress(ROWS, getattr(split, part)))[:7]
    site, file = Site(tmp_path / "site"), write_rows(tmp_path / "rows.jsonl", rows)
    command = "dataset", file, "--spec", private.file, "--dataset=default", "--register"
    site.run(*command, exit_code=2)
    grant(site, private, *VALIDATION_USES)
    site.run(*command)
    assert count_tested(site, private) == 7
    decode_success(site.request(private, "statistics"))
    settings = site.hospital.settings
    checks = [
        *_check_records(settings, settings.data_folder, site.hospital.file, is_needed=True),
        *check_task(settings.site_file(), private.spec),
    ]
    assert all_pass(checks), checks


@pytest.mark.slow
def test_a_private_task_pays_for_two_validations(private: DraftedTask, tmp_path: Path) -> None:
    (site := Site(tmp_path / "site")).join(task := private)
    first, second = (decode_success(site.request(task, "validate")).statistics for _ in range(2))
    assert first.test.risks != second.test.risks
    assert 0 < first.test.noise_variance < task.spec.privacy.validation_noise_multiplier**2 + 0.1
    assert decode_refusal_rule(site.request(task, "validate")) is Rule.PRIVACY_BUDGET
    decode_success(site.request(task, "train"))
    assert 7.5 < compute_epsilon(task.spec.privacy, Usage(statistics=2, validate=2)) <= 8


def test_a_hospital_is_named_only_if_that_exposes_no_other(tmp_path: Path) -> None:
    network = SimulatedNetwork(tmp_path, [ROWS] * 3)
    for number, hospital in enumerate(network.hospitals.values(), 1):
        rows = make_table(50 * number, seed=number)
        write_rows(hospital.folder / "records/test.jsonl", ({"fields": row} for row in rows))
    named = [list(network.validate(network.initial).hospitals)]
    for name in network.hospitals:
        network.permit(name, destinations=["site_report"])
        named.append(list(network.validate(network.initial).hospitals))
    assert named == [[], ["hospital-1"], ["hospital-2"], list(network.hospitals)]
    assert len(network.list_egress("hospital-1", "validation")) == 4

    network.permit("hospital-1", grants={})
    report = network.validate(network.initial)
    assert (report.statistics.sites, report.cohort.sites, report.absent_sites) == (2, 2, {"refused": 1})


def test_a_hospital_that_most_others_contradict_is_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network, lies = SimulatedNetwork(tmp_path, [ROWS] * 3), iter([False, False, True])
    for number, hospital in enumerate(network.hospitals.values(), 1):
        write_rows(
            hospital.folder / "records/test.jsonl", ({"fields": row} for row in make_table(200, seed=number))
        )
    honest, read = network.validate(network.initial).statistics, ReplyReader.read_validation
    bins = RiskBin(log_odds=-5, events=0, non_events=10**9), RiskBin(log_odds=5, events=10**9, non_events=0)
    false = ValidationStatistics(sites=1, test=CohortStatistics(patients=2 * 10**9, risks=bins))

    def falsify(*arguments: Any) -> ValidationReply:
        reply = read(*arguments)
        return reply.model_copy(update={"statistics": false}) if next(lies) else reply

    monkeypatch.setattr(ReplyReader, "read_validation", falsify)
    report = network.validate(network.initial)
    assert (report.statistics.sites, report.cohort.sites, report.absent_sites) == (2, 2, {"outlier": 1})
    assert report.statistics.test.patients == honest.test.patients * 2 / 3


def test_delivery_is_left_open_for_a_paused_hospital_but_not_without_approval(tmp_path: Path) -> None:
    network = SimulatedNetwork(tmp_path, [ROWS[:20]] * 3)
    network.permit("hospital-1", grants={})
    (switch := network.hospitals["hospital-2"].policy_file.with_name(PAUSE_FILE)).touch()
    job = commands.describe_job("deliver", network.spec, network.initial)
    arguments = Network.read(network.file), *job, tmp_path / "out"
    assert commands.deliver(*arguments, network.hospitals) == {"hospital-2"}
    switch.unlink()
    assert not commands.deliver(*arguments, {"hospital-2"})
    assert [len(network.list_egress(name, "receipt")) for name in network.hospitals] == [0, 1, 1]


def test_a_repeat_releases_nothing_until_the_absent_hospital_is_back(tmp_path: Path) -> None:
    network = SimulatedNetwork(tmp_path, [ROWS[:20]] * 2)
    for hospital in network.hospitals.values():
        write_rows(hospital.folder / "records/test.jsonl", ({"fields": row} for row in ROWS[20:40]))
    job = commands.describe_job("validate", network.spec, network.initial)
    arguments = Network.read(network.file), *job, tmp_path / "out"
    network.permit("hospital-2", grants={})
    with pytest.raises(SiteRefusalError):
        commands.validate(*arguments, min_sites=2)
    assert not network.list_egress("hospital-1", "validation")
    network.permit()
    assert commands.validate(*arguments, min_sites=2).statistics.sites == 2


@pytest.mark.usefixtures("no_memory_limit")
def test_a_simulation_validates_at_training_and_external_hospitals(tmp_path: Path) -> None:
    def place(rows, regions):
        return [row | {"region": regions[at % len(regions)]} for at, row in enumerate(rows)]

    task = collegium.draft(ROWS, kind="tabular-classification", private=False, rounds=1, model_cache=tmp_path)
    external = place(make_table(600, seed=1), ["north", "abroad"])
    run = collegium.simulate(
        task,
        place(ROWS, ["north", "south"]),
        network_column="region",
        external=external,
        out=tmp_path / "run",
    )
    assert run.rounds[0].proposals.keys() == {"north", "south"}
    found = run.validation
    assert (found.sites, found.external_sites, found.networks["north"].sites) == (4, 2, 2)
    assert 620 < found.overall.patients < 660
    abroad = external[1::2]
    exact = roc_auc_score(
        [each["label"] for each in abroad], [each["probability_yes"] for each in run.predict(abroad)]
    )
    assert found.networks["abroad"].result.metrics["auroc"].value == pytest.approx(exact, abs=0.01)


@pytest.mark.usefixtures("no_memory_limit")
def test_the_file_of_one_external_hospital_needs_no_site_column_and_no_split(tmp_path: Path) -> None:
    rows = [row | {"site": ("north", "south")[at % 2]} for at, row in enumerate(ROWS)]
    task = collegium.draft(rows, kind="tabular-classification", private=False, rounds=1, model_cache=tmp_path)
    run = collegium.simulate(task, rows, external=make_table(60, seed=1)[:1], out=tmp_path / "run")
    assert run.validation.networks.keys() == {"north", "south", "external"}
