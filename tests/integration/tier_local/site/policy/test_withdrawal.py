"""A hospital's real training writes its record ledger and excludes withdrawn records."""

import json
import subprocess
import sys
from pathlib import Path

from tests.support.local_world import REPOSITORY
from tier_local.learning.data.records import read_records_by_line
from tier_local.site.policy import consent

WORK = """
import sys
from pathlib import Path
from tests.support import one_hospital

make_site = one_hospital.make_site

def with_one_more(folder, *more):
    site = make_site(folder, *more)
    for file in site.data_folder.iterdir():
        file.write_text(file.read_text() + (folder / "withdrawn.jsonl").read_text())
    return site

one_hospital.make_site = with_one_more
one_hospital.main(Path(sys.argv[1]), "builtin")
"""


def test_a_withdrawn_record_that_is_still_in_the_files_goes_into_no_round(tmp_path: Path) -> None:
    turns = [{"role": "user", "content": "Who?"}, {"role": "assistant", "content": "Withdrawn."}]
    (tmp_path / "withdrawn.jsonl").write_text(json.dumps({"messages": turns}))
    with consent.open_ledger(tmp_path / "state") as ledger:
        ledger.withdraw(
            ledger.hash_records(read_records_by_line(tmp_path / "withdrawn.jsonl").values()),
            1,
        )
    # Use a separate process, because a site limits the memory of the process that it runs in.
    command = [sys.executable, "-c", WORK, str(tmp_path)]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    lines = read_records_by_line(tmp_path / "records" / "train.jsonl")
    trained, voted = map(json.loads, done.stdout.splitlines())
    assert [trained["records"]] == voted["sums"]["parent"]["records"] == [len(lines) - 1]
    with consent.open_ledger(tmp_path / "state") as ledger:
        assert [each.round_info.use for each in ledger.find_uses(ledger.hash_records([lines[1]]))] == [
            "train",
            "evaluate",
        ]
        assert ledger.find_uses(ledger.withdrawn_hashes()) == []
