"""A consent ledger whose opt-outs could match nobody is refused."""

import sqlite3
from contextlib import closing
from pathlib import Path
from shutil import copytree

import pytest

from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy.consent import LEDGER_FILE, open_ledger


@pytest.mark.parametrize(
    "change",
    [
        "PRAGMA user_version = 0",
        "PRAGMA user_version = 1",
        "PRAGMA user_version = 3",
        "CREATE TABLE outdated_opt_outs AS SELECT hash FROM withdrawn_patients",
    ],
)
def test_a_ledger_with_other_hashes_is_neither_opened_nor_copied(tmp_path: Path, change: str) -> None:
    with open_ledger(old := tmp_path / "old") as ledger:
        ledger.withdraw_patients([ledger.hash_patient("MRN1")], 1)
    copytree(old, new := tmp_path / "new")
    with closing(sqlite3.connect(old / LEDGER_FILE)) as database:
        database.executescript(change)
    with pytest.raises(PolicyRefusalError) as opened, open_ledger(old):
        pass
    with open_ledger(new) as ledger, pytest.raises(PolicyRefusalError) as copied:
        ledger.copy_private_state(old)
    assert (opened.value.rule, copied.value.rule) == (Rule.CONSENT, Rule.CONSENT)
