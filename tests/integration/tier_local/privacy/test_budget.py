"""A hospital's privacy budget: what is charged, what is refused, and what survives kills and restores."""

import copy
import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.job import JobKind
from tests.integration.collegium.common.machine.test_backup import back_up, restore
from tests.support.devices import run_doctor
from tests.support.kind_data import make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site, run
from tests.support.local_policies import PRIVACY_LIMITS
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.task_specs import changed
from tier_local.common.rules import Rule
from tier_local.hospital.decisions import refuse_task
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.pause import pause_site, resume_site
from tier_local.hospital.registration import list_datasets
from tier_local.hospital.review import review_task
from tier_local.learning.data.records import Record
from tier_local.learning.training.learner import Learner
from tier_local.messages import UpdateReply
from tier_local.privacy.accounting import Usage, compose_tasks
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.policy.approval import approve_task
from tier_local.site.policy.budgets import MAX_FREE_RETRIES
from tier_local.site.policy.consent import LEDGER_FILE, ConsentLedger, RoundInfo, open_ledger
from tier_local.site.policy.egress import EgressEvent, PrivacyEvent, lock_egress_log, read_rows, select_events
from tier_local.site.policy.egress_summary import summarize_egress
from tier_local.site.policy.privacy_budget import TaskAccount

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ONE_TASK = 7.5
"""A total that pays for the module's task once, but not twice."""


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    """A task whose budget covers two rounds."""
    folder, rows = tmp_path_factory.mktemp("task"), make_table(100)
    return DraftedTask(
        folder,
        "tabular-classification",
        rows,
        ["--epsilon=8"],
        rounds=2,
        privacy={"max_steps": 20, "vote_noise_multiplier": 3.0},
    )


@pytest.fixture
def site(task: DraftedTask, tmp_path: Path) -> Site:
    site = Site(tmp_path / "hospital")
    site.join(task)
    site.hospital.change_policy({"privacy": PRIVACY_LIMITS}, None)
    return site


def approve_variant(site: Site, task: DraftedTask, **sections: Any) -> DraftedTask:
    variant = copy.copy(task)
    if sections.get("privacy"):
        sections["privacy"] = task.spec.privacy.model_dump() | sections["privacy"]
    variant.spec = changed(task.spec, **sections)
    # Not through the command, which would already refuse a weaker guarantee.
    grant = site.hospital.read_policy().grants[task.spec.digest]
    approve_task(site.hospital.settings.policy_file, variant.spec.digest, grant)
    return variant


def work_anew(site: Site, task: DraftedTask, kind: JobKind = "train") -> Rule | None:
    """Request a new result, and return the rule that refuses it."""
    delete_checkpoints(site.home / "state")
    meta = site.request(task, kind)
    if (rule := decode_refusal_rule(meta)) is None:
        decode_success(meta)
    return rule


@pytest.mark.parametrize(("kind", "releases"), [("train", 2), ("statistics", 2)])
def test_a_hospital_stops_when_the_budget_is_spent(
    site: Site, task: DraftedTask, kind: JobKind, releases: int
) -> None:
    spent = [0.0]
    for _ in range(releases):
        assert work_anew(site, task, kind) is None
        report = run("hospital", "budget", "--config", site.home)
        assert spent[-1] < report["tasks"][0]["epsilon"] == report["total"]["epsilon"] < 8
        spent.append(report["tasks"][0]["epsilon"])
    assert (report["tasks"][0]["unit"], report["unprotected_releases"]) == ("patient", 0)
    assert work_anew(site, task, kind) is Rule.PRIVACY_BUDGET


def test_a_retry_is_free_even_in_the_last_round_and_has_no_exact_metrics(
    site: Site, task: DraftedTask
) -> None:
    assert [work_anew(site, task), work_anew(site, task)] == [None, None]
    reply = decode_success(site.request(task, "train"))
    # The task's one noisy count.
    assert reply == UpdateReply(adapter=reply.adapter, records=reply.records)
    assert decode_success(site.request(task, "train")).records == reply.records
    sent = [row.entry for row in read_rows(site.home / "state") if isinstance(row.entry, EgressEvent)]
    assert sent[0].payloads != sent[1].payloads == sent[2].payloads


def test_the_charge_comes_first_and_outlasts_a_failure(
    site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(Learner, "train", lambda *_, **__: [][0])
        assert "failure" in site.request(task, "train")
    assert site.hospital.read_privacy_budget().tasks[0].steps_left == 10
    assert [work_anew(site, task) for _ in range(3)] == [None, None, Rule.PRIVACY_BUDGET]


@pytest.mark.parametrize("kind", ["train", "statistics"])
def test_the_charge_is_logged_before_a_record_is_parsed(
    site: Site, task: DraftedTask, kind: JobKind, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.site.records.read_records", lambda *_: [][0])
    assert "failure" in site.request(task, kind)
    assert site.hospital.read_privacy_budget().total.epsilon > 0


def test_attempts_that_release_nothing_use_up_the_budget(
    site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = []
    monkeypatch.setattr(Learner, "train", lambda *_, **__: attempts.append(1) or [][0])
    rules = [decode_refusal_rule(site.request(task, "train")) for _ in range(10)]
    assert len(attempts) == 2 * (1 + MAX_FREE_RETRIES) == 8
    assert rules == [None] * 8 + [Rule.PRIVACY_BUDGET] * 2


def test_a_few_replays_are_free_but_not_any_number(site: Site, task: DraftedTask) -> None:
    steps_left = []
    for _ in range(2 + MAX_FREE_RETRIES):
        decode_success(site.request(task, "train"))
        steps_left.append(site.hospital.read_privacy_budget().tasks[0].steps_left)
    assert steps_left == [10] * (1 + MAX_FREE_RETRIES) + [0]
    # The next round takes over that charge.
    assert [work_anew(site, task), work_anew(site, task)] == [None, Rule.PRIVACY_BUDGET]


def test_an_appended_row_cannot_make_spent_budget_cheaper(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    assert [work_anew(site, task), work_anew(site, task)] == [None, None]
    spent = site.hospital.read_privacy_budget().total.epsilon
    with lock_egress_log(site.home / "state") as log:
        last = select_events(log.rows, PrivacyEvent)[-1]
        tiny = last.task_total.model_copy(update={"epsilon": 0.01})
        settings = last.settings.model_copy(update={"noise_multiplier": 1000.0})
        changes = {"count": 0, "settings": settings, "task_total": tiny, "dataset_total": tiny}
        log.append(last.model_copy(update=changes))
    assert site.hospital.read_privacy_budget().total.epsilon == spent
    assert work_anew(site, approve_variant(site, task, name="other")) is None
    assert used[-1] == set()


def test_refused_requests_cannot_fill_the_egress_log(
    site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.site.failures.MAX_LOGGED_FAILURES_PER_DAY", 3)
    pause_site(site.hospital.file)
    assert {work_anew(site, task) for _ in range(6)} == {Rule.PAUSED}
    assert len(read_rows(site.home / "state")) == 3
    resume_site(site.hospital.file)
    refuse_task(site.hospital, task.spec.digest)
    assert {work_anew(site, task) for _ in range(3)} == {Rule.TASKS}
    assert len(read_rows(site.home / "state")) == 4


def test_concurrent_jobs_cannot_share_a_charge(
    site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    def train_after_two_other_jobs(*arguments: Any, **options: Any) -> Any:
        patch.undo()
        assert [work_anew(site, task), work_anew(site, task)] == [None, None]
        return Learner.train(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Learner, "train", train_after_two_other_jobs)
        assert work_anew(site, task) is Rule.PRIVACY_BUDGET


@pytest.fixture
def used(site: Site, task: DraftedTask, monkeypatch: pytest.MonkeyPatch) -> list[set[bytes | None]]:
    """The patients of each job at a site whose total pays for one task, but not for two."""
    site.hospital.change_policy({"privacy": PRIVACY_LIMITS | {"max_total_epsilon": ONE_TASK}}, None)
    found, log_use = list[set[bytes | None]](), ConsentLedger.log_use

    def note(ledger: ConsentLedger, round_info: RoundInfo, records: list[Record], now_unix_s: int) -> None:
        log_use(ledger, round_info, records, now_unix_s)
        found.append({each.patient for each in records})

    monkeypatch.setattr(ConsentLedger, "log_use", note)
    return found


def add_dataset(site: Site, known: int) -> set[bytes]:
    """Copy the training records to the data set `second`, and return the new patients of all but `known`."""
    lines = [json.loads(line) for line in (site.home / "records/train.jsonl").read_text().splitlines()]
    for number, line in enumerate(lines[known:]):
        line["patient"] = f"{number:032x}"
    (folder := site.home / "records/second").mkdir()
    for name, part in (("train", lines), ("heldout", lines[-1:])):
        write_rows(folder / f"{name}.jsonl", part)
    return {bytes.fromhex(line["patient"]) for line in lines[known:]}


def test_a_task_uses_new_patients_and_silently_leaves_out_spent_ones(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    assert work_anew(site, task) is None
    new, other = add_dataset(site, known=30), approve_variant(site, task, name="other")
    site.approve(other.spec, "second")
    review = review_task(site.hospital, other.spec)
    assert "budget_spent" in [each.code for each in review.warnings]
    assert f" {len(new)} of the {len(new) + 30} " in review.details["The approval"]["Budget"]
    # The first task has reserved what it has yet to spend, so it can finish.
    assert [work_anew(site, other), work_anew(site, task)] == [None, None]
    assert (used[-2], used[-1]) == (new, used[0])


def test_the_review_counts_the_further_tasks_that_the_site_will_admit(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    def review(each: DraftedTask) -> tuple[list[tuple[int | None, int]], bool]:
        found = review_task(site.hospital, each.spec)
        assert found.retraining.describe() in found.describe_fully()
        groups = [(group.patients, group.further_tasks) for group in found.retraining.groups]
        return groups, "no_retraining" in [risk.code for risk in found.warnings]

    full = task.spec.privacy, Usage.from_limits(task.spec.privacy)
    two_tasks = compose_tasks([full, full], task.spec.privacy.delta) + 0.01
    site.hospital.change_policy({"privacy": PRIVACY_LIMITS | {"max_total_epsilon": two_tasks}}, None)
    (patients,) = {each.patients for each in list_datasets(site.hospital)}
    assert review(task) == ([(patients, 1)], False)

    # Not approved, so its patients are unknown. The first task has not begun, but may use them.
    offered = copy.copy(task)
    offered.spec = changed(task.spec, name="offered")
    assert review(offered) == ([(None, 0)], True)

    assert work_anew(site, task) is None
    assert review(offered) == ([(len(used[0]), 0), (None, 1)], True)
    new, second = add_dataset(site, known=30), approve_variant(site, task, name="second")
    site.approve(second.spec, "second")
    assert review(second) == ([(30, 0), (len(new), 1)], True)

    third = approve_variant(site, task, name="third")
    site.approve(third.spec, "second")
    assert (work_anew(site, second), len(used[-1])) == (None, 30 + len(new))
    assert (work_anew(site, third), used[-1]) == (None, new)


def test_counts_reserve_only_their_own_share_and_leave_out_spent_patients(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    other, third = (approve_variant(site, task, name=name) for name in ("other", "third"))
    assert [work_anew(site, task, "statistics"), work_anew(site, other)] == [None, None]
    everybody, trained = used[0], used[-1]
    site.hospital.change_policy({"privacy": PRIVACY_LIMITS | {"max_total_epsilon": 3}}, None)
    assert work_anew(site, third, "statistics") is None
    assert set() < trained < everybody
    assert used[-1] == everybody - trained


def test_only_the_hospital_sees_whether_tasks_share_patients(site: Site, task: DraftedTask) -> None:
    add_dataset(site, known=0)
    site.approve((other := approve_variant(site, task, name="other")).spec, "second")
    assert [work_anew(site, task), work_anew(site, other)] == [None, None]
    own = site.hospital.read_privacy_budget().total.epsilon
    sent = summarize_egress(read_rows(site.home / "state"), site.hospital.read_policy()).budget.epsilon
    assert own == compose_tasks([(task.spec.privacy, Usage(train=10))], 1e-6)
    assert sent == compose_tasks([(task.spec.privacy, Usage(train=10))] * 2, 1e-6)


def test_an_ended_task_returns_what_it_has_not_spent(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    other = approve_variant(site, task, name="other")
    spent = [(task.spec.privacy, usage) for usage in (Usage(train=10), Usage(20, 0, 0, 2))]
    limits = PRIVACY_LIMITS | {"max_total_epsilon": compose_tasks(spent, 1e-6) + 0.01}
    site.hospital.change_policy({"privacy": limits}, None)
    assert [work_anew(site, task), work_anew(site, other)] == [None, None]
    assert used[-1] == set()
    refuse_task(site.hospital, task.spec.digest)
    assert work_anew(site, other) is None
    assert used[-1] == used[0] != set()


@pytest.mark.parametrize("tables", [["participants"], ["participants", "private_uses"]])
def test_a_ledger_that_lacks_participants_brings_no_budget_back(
    site: Site, task: DraftedTask, used: list[set[bytes | None]], tables: list[str]
) -> None:
    """Release 0.2.0 had only the reservations. Without those too, the task counts for everybody."""
    assert work_anew(site, task) is None
    new, other = add_dataset(site, known=30), approve_variant(site, task, name="other")
    site.approve(other.spec, "second")
    with closing(sqlite3.connect(site.home / "state" / LEDGER_FILE)) as database:
        database.executescript("".join(f"DROP TABLE {each};" for each in tables))
    assert work_anew(site, other) is Rule.CONSENT
    for mark in (site.home / "state/marks").glob("ledger-participants.*"):
        mark.rmdir()
    assert work_anew(site, other) is None
    assert used[-1] == (set() if "private_uses" in tables else new)


def test_counts_of_unknown_patients_keep_counting_for_everybody(site: Site, task: DraftedTask) -> None:
    """Release 0.2.0 did not store whom it counted, and some of them may have left the data set since."""
    state, policy = site.home / "state", site.hospital.read_policy()
    assert work_anew(site, task, "statistics") is None
    with closing(sqlite3.connect(state / LEDGER_FILE)) as database:
        database.execute("DROP TABLE participants")
    for mark in (state / "marks").glob("ledger-participants.*"):
        mark.rmdir()
    assert work_anew(site, task, "statistics") is None
    alone = compose_tasks([(task.spec.privacy, Usage(statistics=2))], task.spec.privacy.delta)
    limits = policy.privacy.model_copy(update={"max_total_epsilon": alone + 0.01})
    policy = policy.model_copy(update={"privacy": limits})
    with lock_egress_log(state) as log, open_ledger(state) as ledger:
        account = TaskAccount(log, policy, ZERO_DIGEST, task.spec.privacy)
        assert account.enroll(ledger, "statistics", {b"absent"}) == set()


def test_a_task_that_knows_no_patients_counts_for_everybody(
    site: Site, task: DraftedTask, used: list[set[bytes | None]]
) -> None:
    settings = task.spec.privacy.model_copy(update={"unit": "record"})
    with lock_egress_log(site.home / "state") as log:
        account = TaskAccount(log, site.hospital.read_policy(), ZERO_DIGEST, settings)
        account.charge_attempt("train", 20, 1)
    assert "budget_spent" in [each.code for each in review_task(site.hospital, task.spec).warnings]
    assert (work_anew(site, task), used) == (Rule.PRIVACY_BUDGET, [])


def test_a_waiver_lifts_the_total_only_for_its_own_records(site: Site, task: DraftedTask) -> None:
    site.hospital.change_policy({"privacy": PRIVACY_LIMITS | {"max_total_epsilon": 1}}, None)
    protection = site.hospital.get_protection("default")
    site.approve(task.spec, "default", protection.describe_waiver().disclosure_digest)
    assert work_anew(site, task) is None
    file = protection.folder / "train.jsonl"
    file.write_text("".join(file.read_text().splitlines(keepends=True)[1:]))
    assert work_anew(site, task) is Rule.PRIVACY_BUDGET


@pytest.mark.parametrize(
    "privacy",
    [
        None,
        {"unit": "record"},
        {"epsilon": 9},
        {"delta": 1e-4},
        {"noise_multiplier": 1.25},
        {"max_votes": 99},
    ],
)
def test_a_weaker_or_overstated_guarantee_is_refused(site: Site, task: DraftedTask, privacy: Any) -> None:
    weaker = approve_variant(site, task, privacy=privacy)
    assert {work_anew(site, weaker, kind) for kind in ("train", "statistics")} == {Rule.PRIVACY}


@pytest.mark.usefixtures("forks")
def test_the_doctors_trial_round_passes_and_costs_nothing(site: Site, task: DraftedTask) -> None:
    trial = run_doctor(site.hospital.settings, task.spec)["trial round"]
    assert trial.state == "ok", trial.detail
    assert not any(row.entry.kind == "privacy" for row in read_rows(site.hospital.settings.state_folder))


def test_records_without_patients_are_refused(site: Site, task: DraftedTask) -> None:
    write_rows(site.home / "records/train.jsonl", ({"fields": row} for row in make_table(20)))
    assert work_anew(site, task) is Rule.PRIVACY


def test_no_reply_shows_that_no_record_fits_the_task(site: Site, task: DraftedTask) -> None:
    probe = approve_variant(
        site,
        task,
        data=task.spec.data.model_dump() | {"labels": ["rare", "rarer"]},
    )
    assert {work_anew(site, probe, kind) for kind in ("train", "statistics")} == {None}


def test_statistics_count_patients_with_noise(site: Site, task: DraftedTask) -> None:
    file = site.home / "records/train.jsonl"
    file.write_text(file.read_text() * 10)
    first, second = (decode_success(site.request(task, "statistics")).statistics for _ in range(2))
    assert first.features != second.features
    assert first.records == first.patients < 170


@pytest.mark.parametrize("has_old_state", [True, False])
def test_a_restore_does_not_bring_spent_budget_back(
    site: Site, task: DraftedTask, has_old_state: bool
) -> None:
    assert work_anew(site, task, "statistics") is None
    backup, old = back_up(site.home), site.home
    assert work_anew(site, task) is None
    site.home = restore(backup)
    site.hospital = Hospital.load(site.home / "hospital.toml")
    shutil.copytree(old / "records", site.home / "records", dirs_exist_ok=True)
    site.run("resume")
    assert work_anew(site, task) is Rule.PRIVACY_BUDGET
    assert "budget_spent" in [each.code for each in review_task(site.hospital, task.spec).warnings]
    run(
        "hospital",
        "budget",
        "--recover",
        "--config",
        site.home,
        "--old-state",
        site.home / "state",
        exit_code=2,
    )
    run(
        "hospital",
        "budget",
        "--recover",
        "--config",
        site.home,
        f"--old-state={old / 'state'}" if has_old_state else "--assume-spent",
    )
    assert [work_anew(site, task), work_anew(site, task)].count(None) == has_old_state
    assert work_anew(site, approve_variant(site, task, name="next")) is None
