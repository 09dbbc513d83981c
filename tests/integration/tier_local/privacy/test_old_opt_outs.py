"""No opt-out is lost when an upgrade changes the hashes of patients' identifiers."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.kind_data import write_rows
from tests.support.kind_tasks import Site
from tier_local.common.errors import PolicyRefusalError
from tier_local.learning.data.records import Message, Record, read_records_by_line
from tier_local.site.policy.consent import LEDGER_FILE, open_ledger

PATIENTS = ("MRN1", "999 000 0018", "7", "MRN4", "MRN5")


@pytest.fixture(params=[0, 1])
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Site:
    """A site whose records, and the opt-outs of the first three patients, are an earlier version's."""
    site = Site(tmp_path / "site")
    with open_ledger(site.home / "state") as ledger:
        hashes = {each: ledger.keyed_hash(f"patient\0{each}".encode()) for each in PATIENTS}
        ledger.withdraw_patients([*hashes.values()][:3], 1)
    rows = [{"text": f"about {each}", "patient": hashes[each].hex()} for each in PATIENTS]
    write_rows(site.home / "records/train.jsonl", rows)
    with closing(sqlite3.connect(site.home / "state" / LEDGER_FILE)) as database:
        database.executescript(f"DROP TABLE outdated_opt_outs; PRAGMA user_version = {request.param}")
    return site


def withdraw(site: Site, patients: list[str], *options: str) -> Any:
    (file := site.home / "opt-outs.txt").write_text("\n".join(patients))
    return site.run("withdraw", "--patients", file, *options)


def list_usable(site: Site) -> list[str]:
    """Return the texts that a task would get, of the old file and then of a new export."""
    old = read_records_by_line(site.home / "records/train.jsonl").values()
    with open_ledger(site.home / "state") as ledger:
        new = [
            Record((Message(role="user", content=each),), 0, ledger.hash_patient(each)) for each in PATIENTS
        ]
        return [each.messages[0].content for each in ledger.without_withdrawn([*old, *new])]


def test_the_site_stops_until_every_old_opt_out_is_repeated(site: Site) -> None:
    for patients, options, left in (
        (["MRN4"], [], 3),
        (["Patient/MRN1", "007"], [], 1),
        (["999 000 0018"], ["--dry-run"], 0),
    ):
        assert withdraw(site, patients, *options)["opt_outs_to_repeat"] == left
        with pytest.raises(PolicyRefusalError):
            list_usable(site)
    withdraw(site, ["999 000 0018"])
    assert list_usable(site) == ["about MRN5", "MRN5"]


def test_a_list_in_other_spellings_needs_a_confirmation(site: Site) -> None:
    patients = ["mrn1", "9990000018", "7"]
    assert withdraw(site, patients)["opt_outs_to_repeat"] == 2
    site.run("withdraw", "--line", 1, "--complete-list", exit_code=2)
    withdraw(site, patients, "--complete-list")
    assert list_usable(site) == ["about MRN4", "about MRN5", "MRN4", "MRN5"]


def test_a_withdrawn_row_needs_repeating_too_because_its_hash_includes_the_patients(tmp_path: Path) -> None:
    site = Site(tmp_path / "site")
    with open_ledger(site.home / "state") as ledger:
        row = Record((), 0, ledger.hash_legacy_patient("MRN1"), {"age": 61})
        ledger.link_patients([row])
        ledger.withdraw(ledger.hash_records([row]), 1)
    with closing(sqlite3.connect(site.home / "state" / LEDGER_FILE)) as database:
        database.execute("PRAGMA user_version = 1")

    def read_new_export() -> object:
        with open_ledger(site.home / "state") as ledger:
            return ledger.without_withdrawn([replace(row, patient=ledger.hash_patient("MRN1"))])

    with pytest.raises(PolicyRefusalError):
        read_new_export()
    withdraw(site, ["MRN1"])
    assert read_new_export() == []
