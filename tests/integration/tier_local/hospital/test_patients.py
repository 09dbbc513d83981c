"""An OMOP note table at a hospital: the split, votes and withdrawals all go by patient."""

import json
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from collegium.common.cli.output import CommandError
from contracts.task.data import ChatData
from deploy.demo import random_llama
from tests.integration.collegium.common.machine.test_backup import run
from tests.support.local_world import run as run_process
from tests.support.node_settings import write_hospital_settings
from tests.support.operator_api import open_client
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.files import read_spec
from tier_local.hospital.api import API
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.withdrawal import withdraw
from tier_local.learning.data.records import (
    HELDOUT_FILE,
    RECORD_FILES,
    TRAINING_FILE,
    Message,
    Record,
    read_records_by_line,
)
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.site.policy.consent import RoundInfo, open_ledger
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.vote_groups import select_records

NOTE = "--column=note=note_text"
DIGEST = "0x" + "11" * 32


def export(file: Path, seed: int, patient_column: str = "person_id") -> Path:
    """Write three notes for each of 80 patients. A note starts with its patient's number."""
    draw = random.Random(seed)
    rows = [f"MRN{number},{number} {draw.randbytes(8).hex()}" for number in range(80) for _ in range(3)]
    file.write_text("\n".join([f"{patient_column},note_text", *rows]))
    return file


def read(home: Path, *names: str) -> list[Record]:
    return [record for name in names for record in read_records_by_line(home / "records" / name).values()]


def list_patients(records: Sequence[Record]) -> list[str]:
    return [record.messages[0].content.split()[0] for record in records]


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("task")
    random_llama.write(folder / "model")
    cache, draft = f"--model-cache={folder / 'models'}", folder / "task.toml"
    run(
        "draft",
        export(folder / "note.csv", 0),
        NOTE,
        "--no-private",
        "--model",
        folder / "model",
        cache,
        "--out",
        draft,
    )
    run("submit", draft, "--dry-run", cache, "--out", folder)
    return folder / "task.json"


def register(home: Path, task: Path, file: Path, exit_code: int = 0) -> None:
    options = ["--spec", task, "--config", home, "--dataset", "default", "--register"]
    run("hospital", "dataset", file, NOTE, *options, exit_code=exit_code)


@pytest.fixture
def home(task: Path, tmp_path: Path) -> Path:
    (home := tmp_path / "site").mkdir()
    write_hospital_settings(home, model_cache=str(task.with_name("models")))
    write_policy(home / "policy" / "policy.json", build_default_policy("north"))
    register(home, task, export(tmp_path / "note.csv", 1))
    return home


def test_patient_stays_on_one_side_in_every_export(home: Path, task: Path, tmp_path: Path) -> None:
    heldout = set(list_patients(read(home, HELDOUT_FILE)))
    assert heldout.isdisjoint(list_patients(read(home, TRAINING_FILE)))
    register(home, task, export(tmp_path / "note.csv", 2))
    assert set(list_patients(read(home, HELDOUT_FILE))) == heldout


def test_vote_group_is_never_one_patient(home: Path, task: Path) -> None:
    records, data = read(home, HELDOUT_FILE), read_spec(task).data
    with open_ledger(home / "state") as ledger:
        first, second = (select_records(ledger, records, data, 3) for _ in range(2))
    assert first == second
    assert sorted(list_patients([records[index] for index in first])) == sorted(set(list_patients(records)))


def test_withdrawal_covers_a_patients_past_and_future_records(home: Path, task: Path, tmp_path: Path) -> None:
    patient = list_patients(trained := read(home, TRAINING_FILE))[0]
    with open_ledger(home / "state") as ledger:
        ledger.log_use(round_info := RoundInfo("notes", DIGEST, 1, DIGEST, "train"), trained, 1)
    register(home, task, export(tmp_path / "note.csv", 2))
    client = open_client(API, home / "hospital.toml")
    result = client.post("/v1/withdrawals", json={"patients": [f"Patient/mrn{patient}", "MRN999"]}).json()
    assert (result["records"], result["patients_not_found"], result["notices"][0]["records"]) == (6, 1, 3)

    register(home, task, export(tmp_path / "note.csv", 3))
    records = read(home, *RECORD_FILES)
    with open_ledger(home / "state") as ledger:
        assert set(map(str, range(80))) - set(list_patients(records)) == {patient}
        assert ledger.without_withdrawn([Record(trained[0].messages, 0, b"another identifier")]) == []
        with pytest.raises(PolicyRefusalError):
            ledger.log_use(round_info, trained, 2)
        with pytest.raises(PolicyRefusalError):
            ledger.without_withdrawn([Record(records[0].messages, 0)])
    register(home, task, export(tmp_path / "note.csv", 4, "unrecognized"), exit_code=3)
    assert not [
        file for file in home.rglob("*") if file.is_file() and f"MRN{patient}".encode() in file.read_bytes()
    ]


def list_copies(home):
    with open_ledger(home / "state") as ledger:
        records = read(home, *RECORD_FILES)
        ledger.log_use(RoundInfo("notes", DIGEST, 1, DIGEST, "train"), records, 1)
        assert ledger.without_withdrawn(records) == records
    return [record for record in records if record.messages[0].content == "no findings"]


def test_withdrawal_leaves_other_patients_their_identical_records(home, task, tmp_path):
    copies = [f"MRN{number},no findings" for number in range(3)]
    (file := export(tmp_path / "note.csv", 1)).write_text("\n".join([file.read_text(), *copies]))
    register(home, task, file)
    hospital = Hospital.load(home / "hospital.toml")
    planned = withdraw(hospital, [], [], [], ["MRN0"], dry_run=True)
    assert (planned.records_by_dataset, planned.identical_records_kept) == ({"default": 4}, 2)
    assert withdraw(hospital, [], [], [], ["MRN0"], dry_run=False).records_erased == 4

    chosen, other = list_copies(home)
    with pytest.raises(CommandError) as caught:
        withdraw(hospital, [Record(chosen.messages, 0)], [], [], dry_run=False)
    assert caught.value.code == "ambiguous_record"
    assert withdraw(hospital, [chosen], [], [], dry_run=False).records_erased == 1
    with open_ledger(home / "state") as ledger, pytest.raises(PolicyRefusalError):
        ledger.log_use(RoundInfo("notes", DIGEST, 1, DIGEST, "train"), [chosen], 1)

    register(home, task, file)
    assert (list_copies(home), len(read(home, *RECORD_FILES))) == ([other], 238)
    repeated = withdraw(hospital, [chosen], [], [], ["MRN0"], dry_run=False)
    assert (repeated.records_erased, repeated.rounds) == (0, [])


def test_opt_out_list_is_refused_if_it_could_have_no_effect(home: Path, task: Path, tmp_path: Path) -> None:
    (opt_outs := tmp_path / "opt-outs").write_text("MRN1\n\nMRN2\n")
    command = ("hospital", "withdraw", "--config", home, "--patients", opt_outs)
    assert run(*command, "--dry-run")["data"]["records"] == 6
    register(home, task, export(tmp_path / "note.csv", 1, "unrecognized"))
    for file in (home / "records").iterdir():
        file.write_text(file.read_text() + "a damaged line")
    run(*command, exit_code=3)
    opt_outs.write_text("MRN1,a second column")
    run(*command, exit_code=2)


def test_vote_keeps_a_rare_stratum_of_patients_with_many_records(tmp_path: Path) -> None:
    data = ChatData(kind="chat", strata=("common", "rare"), max_tokens=64)
    records = [
        Record(
            (Message(role="user", content=f"{patient} {note}"),),
            int(patient < 5 and note == 0),
            bytes([patient]),
        )
        for patient in range(15)
        for note in range(20)
    ]
    with open_ledger(tmp_path) as ledger:
        assert (
            sorted(records[index].stratum for index in select_records(ledger, records, data, 5))
            == [0] * 10 + [1] * 5
        )


@pytest.mark.usefixtures("forks")
def test_raw_notes_are_trained_evaluated_and_exported(home: Path, task: Path, tmp_path: Path) -> None:
    models = Hospital.load(home / "hospital.toml").settings.model_cache
    sites = [{"name": "north", "data_folder": str(home / "records")}]
    (network := tmp_path / "network.json").write_text(
        json.dumps({"name": "trial", "sites": sites, "model_cache": str(models)})
    )
    parent, out = task.with_name("adapter.safetensors"), tmp_path / "round"
    done = run_process(
        "train", f"--spec={task}", f"--network={network}", f"--parent={parent}", f"--out={out}"
    )
    assert done.returncode == 0, done.stderr
    (out / "task.json").write_bytes(task.read_bytes())
    report = run("evaluate", out, home / "records" / HELDOUT_FILE, "--model-cache", models)["data"]
    assert report["models"]["base"]["loss_nats"]["difference"]["value"] > 0
    assert report["patients"] == len({record.patient for record in read(home, HELDOUT_FILE)})
    run("export", out, tmp_path / "export", "--model-cache", models, "--base=model")
    prompt = [{"role": "user", "content": "17 a"}]
    assert load_tokenizer(tmp_path / "export").apply_chat_template(prompt, tokenize=False) == "17 a"
