"""Tests for the record ledger: where records were used, and that withdrawn ones are never used again."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from contracts.job import JobKind
from contracts.task.data import get_strata
from tests.support.local_policies import Hospital, make_spec, make_tensors, read_texts
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.hospital.cli import app
from tier_local.nvflare.provisioning.hospital import render_settings
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER
from tier_local.site.policy.consent import KEY_FILE, LEDGER_FILE
from tier_local.site.results import SiteVote, Update

TEXTS = ["Zyxwvut has a cough", "a broken arm", "fever"]
SECOND_PARENT = "0x" + "33" * 32


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "records").mkdir()
    lines = [json.dumps({"text": text, "label": get_strata(make_spec().data)[0]}) for text in TEXTS]
    (tmp_path / "records" / "train.jsonl").write_text("\n\n".join(lines))
    values = {
        "name": "hospital-1",
        "network": "aurora",
        "ca_fingerprint": "ab" * 32,
        "data_folder": "records",
    }
    (tmp_path / "hospital.toml").write_text(render_settings(values))
    return Hospital(tmp_path).permit()


def use_records(hospital: Hospital, texts: list[str], use: JobKind = "train", **fields: Any) -> None:
    hospital.store(texts)
    read_texts(permit := hospital.admit(use, **fields))
    permit.release(Update(make_tensors(1)) if use == "train" else SiteVote({}))


def withdraw(hospital: Hospital, *options: str) -> Any:
    config = str(hospital.folder / "hospital.toml")
    return CliRunner().invoke(app, ["withdraw", "--config", config, *options])


def test_withdrawal_lists_the_affected_rounds_and_the_notice_for_the_network(hospital: Hospital) -> None:
    use_records(hospital, TEXTS[2:], round_number=1)
    use_records(hospital, TEXTS[:1], "evaluate", round_number=1)
    for _ in range(2):
        use_records(hospital, TEXTS[:1], parent_digest=SECOND_PARENT, round_number=2)
    use_records(hospital, TEXTS, round_number=3)
    output = json.loads(withdraw(hospital, "--line", "1", "--line", "2", "--json").stdout)["data"]
    rounds = [(each["round"], each["use"], each["records"]) for each in output["rounds"]]
    assert rounds == [(1, "evaluate", 1), (2, "train", 1), (3, "train", 2)]
    notice = {"task_digest": hospital.spec.digest, "parent_digest": SECOND_PARENT, "records": 2}
    assert output["notices"] == [notice]
    assert read_texts(hospital.admit()) == read_texts(hospital.admit("evaluate")) == TEXTS[2:]
    assert b"Zyxwvut" not in (hospital.state / LEDGER_FILE).read_bytes()


def test_record_identity_ignores_label_and_whitespace(hospital: Hospital) -> None:
    file = hospital.folder / "withdrawn.jsonl"
    file.write_text(json.dumps({"label": "B", "text": " a  broken arm"}))
    assert re.search(r"\b1 \w+ not used", withdraw(hospital, "--records", str(file), "--dry-run").stdout)
    assert read_texts(hospital.admit()) == TEXTS
    withdraw(hospital, "--records", str(file))
    assert read_texts(hospital.admit()) == [TEXTS[0], TEXTS[2]]


@pytest.mark.parametrize("options", [(), ("--line", "1", "--line", "2"), ("--heldout-line", "1")])
def test_invalid_selector_withdraws_nothing(hospital: Hospital, options: tuple[str, ...]) -> None:
    assert withdraw(hospital, *options).exit_code == 2
    assert read_texts(hospital.admit()) == TEXTS


def test_withdrawal_during_a_job_blocks_its_result(hospital: Hospital) -> None:
    permit = hospital.admit()
    read_texts(permit)
    withdraw(hospital, "--line", "5")
    with pytest.raises(PolicyRefusalError) as refused:
        permit.release(Update(make_tensors(1)))
    assert refused.value.rule is Rule.CONSENT
    assert read_texts(hospital.admit()) == TEXTS[:2]


def test_withdrawal_deletes_the_checkpoints(hospital: Hospital) -> None:
    folder = hospital.state / CHECKPOINTS_FOLDER / hospital.spec.digest
    folder.mkdir(parents=True)
    withdraw(hospital, "--line", "1", "--dry-run")
    assert folder.exists()
    withdraw(hospital, "--line", "1")
    assert not folder.exists()


def test_missing_ledger_key_permits_nothing(hospital: Hospital) -> None:
    withdraw(hospital, "--line", "1")
    (hospital.state / KEY_FILE).write_bytes(bytes(32))
    with pytest.raises(PolicyRefusalError, match="consent"):
        read_texts(hospital.admit())
    (hospital.state / KEY_FILE).unlink()
    with pytest.raises(PolicyRefusalError, match="consent"):
        read_texts(hospital.admit())
