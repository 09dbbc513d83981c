"""A hospital's real training writes its record ledger and excludes withdrawn records."""

import json
from pathlib import Path

import pytest

from contracts.job import PARENT
from tests.support.one_hospital import RECORDS, make_site, make_task, run_request
from tests.support.replies import decode_success
from tier_local.learning.data.records import read_records_by_line
from tier_local.site.policy import consent


@pytest.mark.usefixtures("no_memory_limit")
def test_a_withdrawn_record_that_is_still_in_the_files_goes_into_no_round(tmp_path: Path) -> None:
    spec, site = make_task(tmp_path, "builtin"), make_site(tmp_path, "builtin")
    turns = [{"role": "user", "content": "Who?"}, {"role": "assistant", "content": "Withdrawn."}]
    for file in site.data_folder.iterdir():
        file.write_text(file.read_text() + json.dumps({"messages": turns}))
    kept, *_, withdrawn = read_records_by_line(site.data_folder / "train.jsonl").values()
    with consent.open_ledger(site.state_folder) as ledger:
        ledger.withdraw(ledger.hash_records([withdrawn]), 1)

    parent = (tmp_path / "task" / "adapter.safetensors").read_bytes()
    trained = decode_success(run_request(site, spec, "train", parent))
    voted = decode_success(run_request(site, spec, "evaluate", parent))

    assert (trained.records, *voted.sums[PARENT].records) == (RECORDS, RECORDS)
    with consent.open_ledger(site.state_folder) as ledger:
        uses = ledger.find_uses(ledger.hash_records([kept]))
        assert [each.round_info.use for each in uses] == ["train", "evaluate"]
        assert ledger.find_uses(ledger.withdrawn_hashes()) == []
