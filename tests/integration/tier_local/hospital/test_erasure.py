"""A withdrawal erases records at the site, and no later upload brings them back."""

import errno
from unittest.mock import Mock

import pytest

from collegium.common.cli.output import CommandError
from collegium.common.system.files import partial_path
from tests.formats.saved_states import load_folder
from tests.support.kind_data import make_table, write_rows
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.paths import REPOSITORY
from tests.support.replies import decode_success
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.registration import list_datasets
from tier_local.hospital.withdrawal import withdraw
from tier_local.learning.data.records import hash_record_files, read_records_by_line
from tier_local.site.erased import ErasedRecords

pytestmark = pytest.mark.usefixtures("no_memory_limit")
SECRET, ROWS = b"1.234567", make_table(120, prevalence=0.3)
ROWS[7] |= {"lactate": float(SECRET)}
PATIENT = ROWS[7]["patient_id"]


@pytest.fixture(scope="module")
def task(tmp_path_factory):
    return DraftedTask(tmp_path_factory.mktemp("task"), "tabular-classification", ROWS)


@pytest.fixture
def site(task, tmp_path):
    (site := Site(tmp_path / "site")).join(task, "stays")
    return site


def list_holders(site):
    return [file for file in site.home.rglob("*") if file.is_file() and SECRET in file.read_bytes()]


def register(site, task, *options, file=None, exit_code=0):
    return site.run(
        "dataset", file or task.rows, "--spec", task.file, "--register", *options, exit_code=exit_code
    )


def test_every_copy_is_erased_and_the_task_goes_on(site, task):
    (file,) = list_holders(site)
    (site.home / "staging/killed").mkdir()
    for copy in (partial_path(file), site.home / "staging/killed/stays.csv"):
        copy.write_bytes(file.read_bytes())
    assert withdraw(site.hospital, [], [], [], [PATIENT], dry_run=True).records_erased == 0
    assert len(list_holders(site)) == 3
    assert withdraw(site.hospital, [], [], [], [PATIENT], dry_run=False).records_erased == 1
    assert list_holders(site) == []
    (dataset,) = site.run("dataset")["items"]
    assert (dataset["records"], dataset["privacy_waived"], bool(dataset["check"])) == (119, True, True)
    decode_success(site.request(task, "train"))


def test_the_same_export_is_registered_without_the_patient_and_needs_no_new_decision(site, task):
    withdraw(site.hospital, [], [], [], [PATIENT], dry_run=False)
    folder = site.home / "records/stays"
    erased = hash_record_files(folder), ErasedRecords.read(folder)
    for report in (site.run("dataset", task.rows, "--spec", task.file), register(site, task)):
        assert (report["usable"], report["patients"], report["withdrawn"]) == (119, 119, 1)
    assert (list_holders(site), hash_record_files(folder), ErasedRecords.read(folder)) == ([], *erased)


def test_a_patient_who_withdrew_in_advance_is_never_stored(site, task, tmp_path):
    withdraw(site.hospital, [], [], [], ["newcomer"], dry_run=False)
    later = [*ROWS[:7], *ROWS[8:], ROWS[7] | {"patient_id": "NEWCOMER"}]
    assert register(site, task, "--refresh", file=write_rows(tmp_path / "later", later))["withdrawn"] == 1
    assert list_holders(site) == []


def test_neither_a_broken_policy_nor_a_damaged_line_keeps_a_record(site):
    (file,) = list_holders(site)
    (line,) = (each for each in file.read_bytes().splitlines() if SECRET in each)
    file.write_bytes(file.read_bytes() + line[:-1])
    site.hospital.settings.policy_file.write_text("{")
    withdraw(site.hospital, [], [], [], [PATIENT], dry_run=False)
    assert list_holders(site) == []


def test_a_failed_erasure_says_so_and_can_be_repeated(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(
            "tier_local.hospital.erasure.atomic_write", Mock(side_effect=OSError(errno.ENOSPC, "full"))
        )
        with pytest.raises(CommandError) as caught:
            withdraw(site.hospital, [], [], [], [PATIENT], dry_run=False)
    assert caught.value.code == "not_erased"
    withdraw(site.hospital, [], [], [], [PATIENT], dry_run=False)
    assert (list_holders(site), site.run("dataset")["items"][0]["privacy_waived"]) == ([], True)


def test_line_numbers_keep_their_meaning(site):
    before = read_records_by_line(file := site.home / "records/stays/train.jsonl")
    for number in (2, 5):
        site.run("withdraw", "--line", number)
        del before[number]
    assert read_records_by_line(file) == before
    site.run("withdraw", "--line", 2, exit_code=2)


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0"])
def test_the_next_withdrawal_erases_what_an_earlier_release_kept(release, tmp_path):
    home = load_folder(REPOSITORY / "tests/formats/states" / release / "hospital", tmp_path / "site")
    (before,) = list_datasets(hospital := Hospital.load(home / "hospital.toml"))
    assert withdraw(hospital, [], [], [], ["somebody else"], dry_run=False).records_erased == 1
    fewer = {"records": before.records - 1, "patients": before.patients - 1}
    assert list_datasets(hospital) == [before.model_copy(update=fewer)]
