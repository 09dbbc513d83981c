"""Records reach only the tasks, and lose only the protection, that the hospital chose for them."""

import base64
import copy
import json
import shutil
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.machine.api.tokens import Scope
from collegium.common.system.checks import all_pass
from tests.integration.collegium.common.machine import test_backup
from tests.support.dicom_files import make_dicom, write_folder
from tests.support.kind_data import Rows, make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.local_policies import PRIVACY_LIMITS
from tests.support.operator_api import authorize, await_result, open_client
from tests.support.replies import decode_refusal_rule, decode_success
from tests.support.simulated_network import SimulatedNetwork
from tests.support.task_specs import changed
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.hospital.api import API
from tier_local.hospital.decisions import refuse_task
from tier_local.hospital.registration import list_datasets
from tier_local.hospital.review import review_task
from tier_local.hospital.withdrawal import withdraw
from tier_local.learning.data.records import hash_record_files, read_records_by_line
from tier_local.learning.tasks.check import write_lines
from tier_local.privacy.accounting import Usage, compose_tasks
from tier_local.runners.network_checks import network_checks
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER
from tier_local.site.policy.approval import store_offered_task
from tier_local.site.policy.consent import open_ledger

pytestmark = pytest.mark.usefixtures("forks", "no_memory_limit")
PILOT_ROWS, PATIENT_ROWS = make_table(100, 1), make_table(100, 2)


@pytest.fixture(scope="module")
def private(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    return DraftedTask(tmp_path_factory.mktemp("task"), "tabular-classification", PILOT_ROWS, ["--epsilon=8"])


@pytest.fixture(scope="module")
def pilot(private: DraftedTask) -> DraftedTask:
    return vary(private, "pilot", privacy=None)


@pytest.fixture(scope="module")
def per_record(private: DraftedTask) -> DraftedTask:
    return vary(private, "per-record", privacy=private.spec.privacy.model_dump() | {"unit": "record"})


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path / "site")


def vary(task: DraftedTask, name: str, **sections: Any) -> DraftedTask:
    variant = copy.copy(task)
    variant.spec, variant.file = changed(task.spec, name=name, **sections), task.folder / f"{name}.json"
    variant.file.write_bytes(variant.spec.canonical_bytes())
    return variant


def register(site: Site, rows: Rows, *options: object, exit_code: int = 0) -> str | None:
    """Register rows, and return the error's code."""
    file = write_rows(site.home / "upload.jsonl", rows)
    command = ["hospital", "dataset", file, "--register", *options, "--config", site.home]
    return test_backup.run(*command, exit_code=exit_code).get("error", {}).get("code")


def refusal(site: Site, task: DraftedTask) -> Rule | None:
    meta = site.request(task, "statistics")
    if (rule := decode_refusal_rule(meta)) is None:
        decode_success(meta)
    return rule


@pytest.mark.parametrize("has_pilot_records", [True, False])
def test_an_old_task_does_not_get_the_records_of_a_new_one(
    site: Site, pilot: DraftedTask, private: DraftedTask, has_pilot_records: bool
) -> None:
    site.run("waive", "stays", "--yes")
    site.approve(pilot.spec, "stays")
    if has_pilot_records:
        register(site, PILOT_ROWS, "--dataset", "stays")
        assert refusal(site, pilot) is None
    approval = site.run("approve", "--spec", private.file, "--dataset", "stays", "--use=statistics", "--yes")
    assert [each["code"] for each in approval["warnings"]] == ["waived_dataset"]

    before = site.hospital.read_policy(), hash_record_files(site.home / "records/stays")
    assert register(site, PATIENT_ROWS, "--spec", private.file, exit_code=3) == "dataset_in_use"
    assert (site.hospital.read_policy(), hash_record_files(site.home / "records/stays")) == before
    register(site, PATIENT_ROWS, "--spec", private.file, "--revoke-others")
    assert [refusal(site, each) for each in (pilot, private)] == [Rule.TASKS, None]
    site.run("approve", "--spec", pilot.file, "--dataset", "stays", "--yes", exit_code=3)


def test_an_approval_registers_only_the_first_records(site: Site, private: DraftedTask) -> None:
    file = write_rows(site.home / "upload.jsonl", PATIENT_ROWS)
    command = ["hospital", "approve", "--spec", private.file, "--dataset=stays", "--config", site.home]
    test_backup.run(*command, "--records", file, exit_code=3)
    assert list_datasets(site.hospital) == []
    test_backup.run(
        *command, "--yes", "--records", write_rows(site.home / "bad.jsonl", [{"a": 1}]), exit_code=2
    )
    assert list_datasets(site.hospital) == []
    test_backup.run(*command, "--yes", "--records", file)
    assert refusal(site, private) is None
    refused = test_backup.run(*command, "--yes", "--records", file, exit_code=2)
    assert refused["error"]["code"] == "dataset_exists"


@pytest.mark.parametrize(
    ("name", "options", "code"),
    [("private", ["--waive"], "dataset_in_use"), ("per_record", [], "privacy_required")],
)
def test_refused_records_leave_no_approval_and_no_waiver(site, request, name, options, code):
    file, before = write_rows(site.home / "upload.jsonl", PATIENT_ROWS), site.hospital.read_policy()
    command = ["hospital", "approve", "--spec", request.getfixturevalue(name).file, "--config", site.home]
    refused = test_backup.run(*command, "--yes", "--records", file, *options, exit_code=3)
    assert (refused["error"]["code"], site.hospital.read_policy()) == (code, before)


def test_an_approval_predicts_for_the_patients_of_its_file(site: Site, private: DraftedTask) -> None:
    file = write_rows(site.home / "upload.jsonl", PATIENT_ROWS * 2)
    command = ["hospital", "approve", "--spec", private.file, "--dataset=stays", "--config", site.home]
    shown = CliRunner().invoke(app, [*map(str, command), f"--records={file}"], input="no\n").stderr
    assert list_datasets(site.hospital) == []
    test_backup.run(*command, "--yes", "--records", write_rows(file, PATIENT_ROWS))
    registered = review_task(site.hospital, private.spec).details["The approval"]
    for name in ("Precision", "Budget", "Retraining"):
        assert registered[name] in " ".join(shown.split())


def with_column(task: DraftedTask, name: str, **entry: Any) -> DraftedTask:
    data = task.spec.data.model_dump(mode="json", by_alias=True)
    data["dictionary"][name] = entry
    return vary(task, f"other-{name}", data=data)


def approve(site: Site, task: DraftedTask) -> str | None:
    """Approve a task for `stays` as a reviewer, and return the error's code."""
    store_offered_task(site.home / "state", task.spec)
    url = f"/v1/tasks/{task.spec.digest}/approval?dataset=stays&use=statistics"
    client = open_client(API, site.hospital.file)
    return await_result(client, client.put(url, headers=authorize(site.hospital.file, Scope.REVIEW))).get(
        "code"
    )


def test_a_second_task_cannot_drop_the_columns_of_the_first(
    site: Site, private: DraftedTask, tmp_path: Path
) -> None:
    options = ["--epsilon=8", "--column=inputs=age,ward"]
    narrow = DraftedTask(tmp_path / "narrow", "tabular-classification", PILOT_ROWS, options)
    site.join(private, "stays")
    assert approve(site, narrow) is None
    client, url = (
        open_client(API, site.hospital.file),
        f"/v1/tasks/{narrow.spec.digest}/dataset?register=true",
    )
    response = client.post(url, content=private.rows.read_bytes())
    assert (response.status_code, response.json()["code"]) == (409, "breaks_task")
    assert all(each in response.text for each in (private.spec.digest, "lactate"))
    operator = authorize(site.hospital.file, Scope.OPERATE)
    assert client.post(f"{url}&refresh=true", headers=operator).status_code == 403
    assert register(site, PILOT_ROWS, "--spec", narrow.file, "--refresh", exit_code=3) == "breaks_task"

    register(site, PATIENT_ROWS, "--dataset=stays", "--refresh")
    assert [refusal(site, each) for each in (private, narrow)] == [None, None]
    register(site, PATIENT_ROWS, "--spec", narrow.file, "--revoke-others")
    assert approve(site, private) == "dataset_unfit"
    # As if the hospital had written the files itself.
    shutil.rmtree(site.home / "dataset-checks")
    assert [approve(site, each) for each in (private, narrow)] == ["dataset_unfit", None]


def test_a_further_task_must_agree_with_the_stored_values(site: Site, private: DraftedTask) -> None:
    site.join(with_column(private, "lactate", type="number", unit="mmol/L"), "stays")
    for name, entry in (
        ("lactate", {"type": "number", "unit": "mg/dL"}),
        ("age", {"type": "number", "constraints": {"maximum": 18}}),
        ("ward", {"type": "string", "categories": ["1", "2", "3"]}),
    ):
        assert approve(site, with_column(private, name, **entry)) == "dataset_unfit"
    assert len(site.hospital.read_policy().grants) == 1


def test_offers_with_chosen_limits_do_not_query_the_records(site: Site, private: DraftedTask) -> None:
    site.join(private, "stays", [PILOT_ROWS[0] | {"lactate": "<1"}, *PILOT_ROWS[1:]])
    client, refusals = open_client(API, site.hospital.file), set()
    for maximum in (45, 60):
        spec = with_column(private, "age", type="number", constraints={"maximum": maximum}).spec
        store_offered_task(site.home / "state", spec)
        assert client.get(f"/v1/tasks/{spec.digest}?dataset=stays").json()["conflict"] is None
        refusals.add(
            await_result(client, client.put(f"/v1/tasks/{spec.digest}/approval?dataset=stays"))["detail"]
        )
    assert len(refusals) == 1
    assert client.get("/v1/datasets").json()["items"][0]["check"]["warnings"] == 1


def test_one_unreadable_value_does_not_decide_an_approval(site: Site, private: DraftedTask) -> None:
    site.join(private, "stays")
    file = site.home / "records/stays/train.jsonl"
    first, *others = map(json.loads, file.read_text().splitlines())
    first["fields"]["age"] = "old"
    write_rows(file, [first, *others])
    assert approve(site, private) is None


@pytest.mark.parametrize("min_records", [8, 60], ids=["votes", "training"])
def test_a_truncated_export_does_not_replace_the_records(
    site: Site, private: DraftedTask, min_records: int
) -> None:
    rows = make_table(200, 3)
    site.join(private, "stays", rows)
    site.hospital.change_policy({"min_records": min_records}, None)
    client, url = (
        open_client(API, site.hospital.file),
        f"/v1/tasks/{private.spec.digest}/dataset?register=true",
    )
    response = client.post(url, content=write_rows(site.home / "short.jsonl", rows[:30]).read_bytes())
    assert await_result(client, response)["code"] == "breaks_task"
    for option in ("--refresh", "--revoke-others"):
        assert register(site, rows[:30], "--dataset=stays", option, exit_code=3) == "breaks_task"
    assert list_datasets(site.hospital)[0].records == 200

    register(site, rows[:190], "--dataset=stays", "--refresh")
    refuse_task(site.hospital, private.spec.digest)
    register(site, rows[:30], "--dataset=stays", "--spec", private.file)


def test_a_refresh_is_checked_against_the_other_tasks(
    site: Site, private: DraftedTask, per_record: DraftedTask
) -> None:
    site.join(per_record, "stays")
    site.approve(with_column(private, "age", type="number", constraints={"minimum": 35}).spec, "stays")
    before = site.hospital.read_policy(), hash_record_files(site.home / "records/stays")
    options = "--spec", private.file, "--dataset=stays", "--refresh"
    younger = [row | {"age": row["age"] - 15} for row in PILOT_ROWS]
    assert register(site, younger, *options, "--one-row-per-person", exit_code=3) == "breaks_task"
    assert register(site, PILOT_ROWS, *options, exit_code=3) == "breaks_task", "it ends the declaration"
    url = f"/v1/tasks/{per_record.spec.digest}/dataset?register=true&refresh=true&one_row_per_person=true"
    upload = write_rows(site.home / "upload.jsonl", younger).read_bytes()
    client = open_client(API, site.hospital.file)
    assert await_result(client, client.post(url, content=upload))["code"] == "breaks_task"
    assert (site.hospital.read_policy(), hash_record_files(site.home / "records/stays")) == before


def test_a_refresh_keeps_a_waiver_but_not_for_another_cohort(
    site: Site, pilot: DraftedTask, private: DraftedTask
) -> None:
    site.join(pilot, "stays", PILOT_ROWS)
    site.approve(private.spec, "stays")
    options = "--dataset=stays", "--refresh"
    assert register(site, [*PILOT_ROWS[:49], *PATIENT_ROWS], *options, exit_code=3) == "other_cohort"
    file = write_rows(site.home / "upload.jsonl", [*PILOT_ROWS[50:], *PATIENT_ROWS])
    assert len(site.run("dataset", file, "--register", *options)["extended"]) == 3
    assert list_datasets(site.hospital)[0].records == 150
    assert [refusal(site, each) for each in (pilot, private)] == [None, None]

    train = site.home / "records/stays/train.jsonl"
    train.write_text(train.read_text() * 2)
    assert register(site, PATIENT_ROWS, "--spec", pilot.file, *options, exit_code=3) == "other_cohort"
    assert refusal(site, pilot) is Rule.PRIVACY


def test_a_refresh_deletes_what_was_trained_on_the_old_records(site: Site, pilot: DraftedTask) -> None:
    site.join(pilot, "stays", PILOT_ROWS)
    (kept := site.hospital.settings.state_folder / CHECKPOINTS_FOLDER / pilot.spec.digest).mkdir(parents=True)
    register(site, [*PILOT_ROWS[1:], *PATIENT_ROWS], "--dataset=stays", "--refresh")
    assert not kept.exists()


def test_tasks_keep_running_during_and_after_an_interrupted_refresh(site: Site, pilot: DraftedTask) -> None:
    def write_one(folder: Path, files: dict[str, list[bytes]]) -> None:
        assert refusal(site, pilot) is None
        write_lines(folder, {"heldout.jsonl": files["heldout.jsonl"]})
        raise OSError

    site.join(pilot, "stays", PILOT_ROWS)
    later, options = [*PILOT_ROWS, *PATIENT_ROWS], ("--dataset=stays", "--refresh")
    with patch("tier_local.learning.tasks.check.write_lines", write_one):
        register(site, later, *options, exit_code=2)
    assert refusal(site, pilot) is None
    register(site, later, *options)
    assert (refusal(site, pilot), list_datasets(site.hospital)[0].records) == (None, 200)
    assert site.hospital.read_policy().datasets["stays"].refresh_digests == ()


def test_only_a_policy_token_puts_other_records_under_an_approval(site: Site, private: DraftedTask) -> None:
    site.approve(private.spec, "stays")
    client, operator = open_client(API, site.hospital.file), authorize(site.hospital.file, Scope.OPERATE)
    url = f"/v1/tasks/{private.spec.digest}/dataset?register=true&revoke_others=true"
    job = client.post(url, content=private.rows.read_bytes(), headers=operator).headers["Location"]
    assert client.get(job, params={"wait_s": 120}).json()["state"] == "succeeded"
    before = hash_record_files(site.home / "records/stays")
    others = write_rows(site.home / "upload.jsonl", PATIENT_ROWS).read_bytes()
    response = client.post(url, content=others, headers=operator)
    assert await_result(client, response)["code"] == "dataset_in_use"
    assert hash_record_files(site.home / "records/stays") == before


def test_a_waiver_covers_the_same_export_again_but_no_other(site: Site, pilot: DraftedTask) -> None:
    site.join(pilot, "stays", PILOT_ROWS)
    # As after a restore.
    for file in (site.home / "records/stays").iterdir():
        file.unlink()
    assert register(site, PATIENT_ROWS, "--dataset", "stays", exit_code=3) == "dataset_in_use"
    register(site, PILOT_ROWS, "--dataset", "stays")
    assert refusal(site, pilot) is None
    register(site, PATIENT_ROWS, "--dataset", "stays", "--revoke-others")
    assert refusal(site, pilot) is Rule.PRIVACY


def test_a_waiver_in_advance_does_not_cover_files_that_were_copied_in(site: Site, pilot: DraftedTask) -> None:
    site.join(pilot, "stays", PILOT_ROWS)
    site.run("waive", "copy", "--yes")
    site.approve(pilot.spec, "copy")
    shutil.copytree(site.home / "records/stays", site.home / "records/copy", dirs_exist_ok=True)
    assert refusal(site, pilot) is Rule.PRIVACY
    site.run("waive", "copy", "--yes")
    assert refusal(site, pilot) is None


def test_a_deleted_data_set_leaves_nothing_to_its_successor(site: Site, pilot: DraftedTask) -> None:
    site.join(pilot, "stays")
    assert open_client(API, site.hospital.file).delete("/v1/datasets/stays").status_code == 409
    site.run("dataset", "--delete", "stays", exit_code=3)
    assert refusal(site, pilot) is None
    site.run("dataset", "--delete", "stays", "--revoke-tasks")
    policy = site.hospital.read_policy()
    assert (policy.grants, policy.datasets) == ({}, {})


def test_an_interrupted_registration_has_already_revoked(
    site: Site, pilot: DraftedTask, private: DraftedTask, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError

    site.join(pilot, "stays")
    monkeypatch.setattr("tier_local.learning.tasks.check.write_lines", fail)
    register(site, PATIENT_ROWS, "--spec", private.file, "--dataset", "stays", "--revoke-others", exit_code=2)
    assert refusal(site, pilot) is Rule.TASKS


def test_neither_a_default_nor_the_server_chooses_the_data_set(site: Site, private: DraftedTask) -> None:
    assert register(site, PATIENT_ROWS, "--spec", private.file, exit_code=2) == "no_dataset"
    site.approve(private.spec, "stays")
    assert register(site, PATIENT_ROWS, exit_code=2) == "no_dataset"
    assert register(site, PATIENT_ROWS, "--spec", private.file, "--dataset=x", exit_code=3) == "other_dataset"
    assert not list_datasets(site.hospital)


def test_privacy_per_record_needs_one_row_per_person(site: Site, per_record: DraftedTask) -> None:
    site.approve(per_record.spec, "stays")
    assert register(site, PATIENT_ROWS, "--spec", per_record.file, exit_code=3) == "privacy_required"
    declared = "--spec", per_record.file, "--one-row-per-person"
    assert register(site, [*PATIENT_ROWS, PATIENT_ROWS[0]], *declared, exit_code=3) == "repeated_patients"
    register(site, PATIENT_ROWS, *declared)
    assert refusal(site, per_record) is None


@pytest.mark.parametrize("has_column", [False, True], ids=["one-row-per-person", "column-of-visits"])
def test_visits_do_not_pass_for_people_if_the_file_shows_otherwise(
    site: Site, private: DraftedTask, per_record: DraftedTask, has_column: bool
) -> None:
    visits = [row | {"nhs_number": 9990000000 + number // 4} for number, row in enumerate(PATIENT_ROWS)]
    if not has_column:
        visits = [{name: cell for name, cell in row.items() if name != "patient_id"} for row in visits]
    task = [private.file] if has_column else [per_record.file, "--one-row-per-person"]
    register(site, visits, "--dataset=stays", "--spec", *task, exit_code=2)
    assert list_datasets(site.hospital) == []
    register(site, visits, "--dataset=stays", "--spec", private.file, "--column=patient=nhs_number")
    assert list_datasets(site.hospital)[0].patients == 25


@pytest.mark.parametrize("lines", [[1], [1, 2]], ids=["one-visit", "all-visits"])
def test_withdrawing_all_rows_of_a_patient_covers_their_other_rows(
    site: Site, private: DraftedTask, lines: list[int]
) -> None:
    def count_usable(dataset: str) -> int:
        files = (site.home / "records" / dataset).glob("*.jsonl")
        with open_ledger(site.home / "state") as ledger:
            return sum(
                len(ledger.without_withdrawn([*read_records_by_line(each).values()])) for each in files
            )

    visits = [row | {"age": row["age"] + years} for row in PATIENT_ROWS for years in (0, 1)]
    later = [row | {"age": row["age"] + 2} for row in PATIENT_ROWS]
    register(site, visits, "--dataset=stays", "--spec", private.file)
    register(site, later, "--dataset=follow-up", "--spec", private.file)
    done = withdraw(site.hospital, [], lines, [], dry_run=False, dataset="stays")
    patients = len(lines) - 1
    assert (done.patients, done.records_by_dataset) == (
        patients,
        {"stays": len(lines), "follow-up": patients},
    )
    register(
        site, [row | {"ward": "icu", "age": 1} for row in later], "--dataset=next", "--spec", private.file
    )
    assert list(map(count_usable, ("stays", "follow-up", "next"))) == [
        200 - len(lines),
        *[100 - patients] * 2,
    ]


def test_a_recovery_brings_back_the_opt_outs_that_the_backup_lacks(
    tmp_path: Path, private: DraftedTask
) -> None:
    (site := Site(tmp_path / "hospital")).join(private)
    backup, old = test_backup.back_up(site.home), site.home / "state"
    withdraw(site.hospital, [], [1], [], ["P1-7", "P404"], dry_run=False)
    home = test_backup.restore(backup)
    test_backup.run("hospital", "budget", "--recover", "--config", home, "--old-state", old)
    with open_ledger(old) as before, open_ledger(home / "state") as after:
        assert after.withdrawn_hashes() == before.withdrawn_hashes() != set()
        assert after.has_withdrawn_patients()


def test_only_a_policy_token_declares_one_row_per_person(site: Site, per_record: DraftedTask) -> None:
    site.approve(per_record.spec, "stays")
    client, rows = open_client(API, site.hospital.file), per_record.rows.read_bytes()
    url = f"/v1/tasks/{per_record.spec.digest}/dataset?register=true&one_row_per_person=true"
    refused = client.post(url, content=rows, headers=authorize(site.hospital.file, Scope.OPERATE))
    assert (refused.json()["code"], list_datasets(site.hospital)) == ("not_allowed", [])
    job = client.post(url, content=rows).headers["Location"]
    assert client.get(job, params={"wait_s": 120}).json()["state"] == "succeeded"
    assert list_datasets(site.hospital)[0].one_row_per_person


def test_a_contradiction_changes_nothing_and_a_mapping_resolves_it(
    site: Site, private: DraftedTask, tmp_path: Path
) -> None:
    site.join(private, "stays")
    before = hash_record_files(folder := site.home / "records/stays"), site.hospital.read_policy()
    file = write_rows(tmp_path / "rows", [row | {"age": 12 * row["age"]} for row in PILOT_ROWS])
    (mapping := tmp_path / "mapping.toml").write_text(f"age.factor = {1 / 12}")
    site.run("dataset", file, "--spec", private.file, "--register", exit_code=2)
    assert (hash_record_files(folder), site.hospital.read_policy()) == before
    site.run("dataset", file, "--spec", private.file, "--register", "--mapping", mapping)
    client, query = open_client(API, site.hospital.file), {"register": True, "mapping": mapping.read_text()}
    job = client.post(f"/v1/tasks/{private.spec.digest}/dataset", params=query, content=file.read_bytes())
    assert client.get(job.headers["Location"], params={"wait_s": 120}).json()["state"] == "succeeded"
    assert hash_record_files(folder) == before[0]


def test_files_that_were_replaced_by_hand_lose_the_declaration(
    site: Site, per_record: DraftedTask, private: DraftedTask
) -> None:
    site.join(per_record, "stays")
    site.approve(private.spec, "stays")
    file = site.home / "records/stays/train.jsonl"
    file.write_text(file.read_text() * 2)
    assert [refusal(site, each) for each in (per_record, private)] == [Rule.PRIVACY, None]
    assert not list_datasets(site.hospital)[0].one_row_per_person
    site.run("approve", "--spec", per_record.file, "--dataset", "stays", "--yes", exit_code=3)
    site.run("waive", "stays", "--yes")
    site.run("waive", "stays", "--revoke")
    assert refusal(site, per_record) is Rule.PRIVACY


@pytest.mark.parametrize(
    ("name", "highest"), [("max_epsilon_per_task", 10), ("max_total_epsilon", 20), ("delta", 1e-5)]
)
def test_high_limits_cannot_stand_in_for_a_waiver(
    site: Site, private: DraftedTask, name: str, highest: float
) -> None:
    site.join(private, "stays")
    client, file = open_client(API, site.hospital.file), site.hospital.settings.policy_file
    assert client.patch("/v1/policy", json={"privacy": PRIVACY_LIMITS | {name: highest}}).is_success
    too_high = {"privacy": PRIVACY_LIMITS | {name: 1.05 * highest}}
    assert client.patch("/v1/policy", json=too_high).json()["code"] == "invalid_policy"
    assert refusal(site, private) is None
    file.write_text(json.dumps(json.loads(file.read_text()) | too_high))
    assert refusal(site, private) is Rule.POLICY_FILE


def test_a_network_learns_before_it_signs_that_too_few_rounds_were_granted(tmp_path: Path) -> None:
    network = SimulatedNetwork(tmp_path, [[{"age": age, "label": "no"} for age in range(20)]])
    network.permit(grant={"rounds": 3})
    for rounds, is_ready in ((3, True), (4, False)):
        checks = network_checks(
            Network.read(network.file), network.spec, tmp_path, must_run=True, rounds=rounds
        )
        assert all_pass(checks) is is_ready


def test_the_default_total_covers_three_drafted_tasks(site: Site, private: DraftedTask) -> None:
    limits, task = site.hospital.read_policy().privacy, private.spec.privacy
    totals = [compose_tasks([(task, Usage.from_limits(task))] * count, task.delta) for count in (3, 4)]
    assert totals[0] <= limits.max_total_epsilon < totals[1], totals


def test_zipped_dicom_is_registered_by_patient_and_without_metadata(site: Site, tmp_path: Path) -> None:
    rows = [
        {"image": base64.b64encode(make_dicom(n)).decode(), "label": ("plain", "metal")[n % 2], "mrn": n // 2}
        for n in range(24)
    ]
    task = DraftedTask(tmp_path / "task", "image-classification", rows, ["--private"])
    site.approve(task.spec, "scans")
    client = open_client(API, site.hospital.file)

    def upload(modality: str) -> Any:
        folder = write_folder(tmp_path / modality, lambda n: make_dicom(n, Modality=modality), count=80)
        archive = Path(shutil.make_archive(folder, "zip", folder)).read_bytes()
        return client.post(f"/v1/tasks/{task.spec.digest}/dataset?register=true", content=archive)

    job = upload("CT").headers["Location"]
    assert client.get(job, params={"wait_s": 120}).json()["state"] == "succeeded"
    before = hash_record_files(site.home / "records/scans")
    assert (await_result(client, upload("MR"))["status"], hash_record_files(site.home / "records/scans")) == (
        422,
        before,
    )
    assert not any(b"secret1" in each.read_bytes().lower() for each in site.home.rglob("*") if each.is_file())
    assert withdraw(site.hospital, [], [], [], ["SECRET1"], dry_run=False).records == 2
