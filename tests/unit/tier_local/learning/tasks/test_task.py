"""`collegium.draft` and `Task`: any form of data, remembered columns, and the built folder."""

import json
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import create_autospec

import numpy as np
import pandas
import pytest
from typer.testing import CliRunner

import collegium
from collegium import BuiltTask, InvalidInputError, Task
from collegium.cli.main import app
from deploy.demo import random_llama
from tests.support.errors import raises_invalid_adapter
from tests.support.kind_data import make_table, write_rows
from tier_local.learning.data.tables import open_tables
from tier_local.learning.tasks.check import load_records, write_split

TABLE = "tabular-classification"
POOLED = [row | {"Hospital": "ABC"[number % 3]} for number, row in enumerate(make_table(90))]


@pytest.fixture(scope="module")
def table() -> Task:
    return collegium.draft(POOLED, kind=TABLE, rounds=3, private=False)


def test_a_file_and_a_data_frame_give_the_same_task_and_records(table: Task, tmp_path: Path) -> None:
    frame = pandas.DataFrame(POOLED)
    indexed = frame.convert_dtypes().set_index(frame.columns[0])
    for data in (str(write_rows(tmp_path / "rows", POOLED)), frame, indexed):
        assert collegium.draft(data, kind=TABLE, rounds=3, private=False).settings == table.settings
        assert table.check(data).records == table.check(POOLED).records


def test_a_datasets_class_labels_get_their_names() -> None:
    class Dataset(list[Any]):
        features: Any

    data = Dataset([{"label": np.int64(1), "tags": np.array([0, -1]), "age": 1}])
    label = SimpleNamespace(int2str=["no", "yes"].__getitem__)
    data.features = {"label": label, "tags": SimpleNamespace(feature=label)}
    assert next(open_tables(data)[0].rows()).fields == {"label": "yes", "tags": ["no", None], "age": 1}
    with pytest.raises(InvalidInputError, match="one split"):
        open_tables({"train": data})


def test_the_site_column_is_no_input(table: Task) -> None:
    assert (table.columns, table.settings["hospital_size"]) == ({"site": "Hospital"}, 30)
    assert "Hospital" not in table.spec.canonical_bytes().decode()
    checked = table.check([POOLED[0] | {"Hospital": None}, *POOLED[1:4]])
    assert (checked.sites, list(checked.rejected)) == (["B", "C", "A"], ["site: empty"])
    assert table.check(make_table(9)).sites == []
    with pytest.raises(InvalidInputError, match="no site column"):
        table.check(POOLED, {"site": "Klinik"})
    with pytest.raises(InvalidInputError, match="site_column"):
        collegium.draft(POOLED, kind=TABLE, site="hospital")
    reading = collegium.draft(POOLED, kind=TABLE, site_column="")
    assert "Hospital" in reading.spec.data.columns
    with pytest.raises(InvalidInputError, match="reads the site column"):
        reading.check(POOLED, {"site": "Hospital"})


def test_a_language_task_is_short_and_remembers_its_columns(tmp_path: Path) -> None:
    rows = [{"Frage": f"{n}?", "Fach": "ab"[n % 2], "Nr": n // 2, "hospital": n % 3} for n in range(40)]
    random_llama.write(model := tmp_path / "model")
    columns, cache = {"prompt": "Frage", "label": "Fach", "patient": "Nr"}, tmp_path / "cache"
    collegium.draft(rows, model=model, model_cache=cache, **columns).save(file := tmp_path / "task.toml")
    task = Task.load(file, cache)
    assert task.columns == columns | {"site": "hospital"}
    assert len(re.findall(r"^\w+ = ", file.read_text(), re.MULTILINE)) - len(task.columns) <= 18
    checked = task.check(rows)
    assert len({record.patient for record in checked.records}) == 20
    split = write_split(checked, tmp_path)
    heldout = load_records(task.load_kind(), tmp_path / "heldout.jsonl", task.columns)
    assert len(heldout) == split.is_held_out.sum()
    assert b"Frage" not in task.build(tmp_path).spec.canonical_bytes()


def test_a_built_folder_keeps_the_spec_and_the_terms(table: Task, tmp_path: Path) -> None:
    built = table.update(terms={"voters": 5}).build(tmp_path)
    assert (built.terms.rounds, built.terms.voters, built.terms.spec_digest) == (3, 5, built.spec.digest)
    assert BuiltTask.read(tmp_path) == built
    assert BuiltTask.read(tmp_path, tolerance=0.5).terms.tolerance_micronats == 500_000
    again = Task.load(tmp_path / "task.json")
    for same in (again, table.expand()):
        assert same.build(tmp_path / "again").spec.digest == built.spec.digest
    with pytest.raises(InvalidInputError, match="initial_adapter_digest"):
        again.update(training={"seed": 2}).build(tmp_path / "other")
    built.adapter_file.write_bytes(b"other")
    with raises_invalid_adapter("digest_mismatch"):
        BuiltTask.read(tmp_path)


def test_the_submit_command_needs_a_name_and_a_purpose_before_it_builds(
    table: Task, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = create_autospec(collegium.Client, instance=True)
    monkeypatch.setattr("deploy.submit.open_hub", lambda *_: hub)
    table.save(draft := tmp_path / "task.toml")

    def submit(*arguments: str | Path) -> Any:
        return json.loads(CliRunner().invoke(app, ["submit", *map(str, arguments), "--json"]).stdout)

    assert submit(draft, "--name=risk", "--out", tmp_path / "task")["error"]["code"] == "undescribed_task"
    assert not (tmp_path / "task").exists()
    submit(draft, "--dry-run", "--out", tmp_path / "task")
    assert submit(tmp_path / "task")["error"]["code"] == "undescribed_task"
    assert hub.mock_calls == []
    submit(draft, "--name=risk", "--purpose=Predicts a risk.", "--dry-run", "--out", tmp_path / "task")
    spec = BuiltTask.read(tmp_path / "task").spec
    assert (spec.name, spec.purpose) == ("risk", "Predicts a risk.")


def test_submitting_uploads_what_the_terms_name(table: Task) -> None:
    hub = create_autospec(collegium.Client, instance=True)
    for undescribed, field in ((table, "name"), (table.update(name="risk"), "purpose")):
        with pytest.raises(InvalidInputError, match=f"^{field}:"):
            undescribed.submit(hub)
    assert hub.mock_calls == []
    table.update(name="risk", purpose="Predicts a risk.").submit(hub)
    terms = hub.create_task.call_args.kwargs["terms"]
    assert collegium.TaskSpec.parse(hub.upload_bytes.call_args.args[1]).digest == terms.spec_digest
    assert hub.upload.call_args.args[0] == terms.initial_adapter_digest


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("{", "not JSON"),
        ("[]", "expected a table"),
        ({"model": "folder:absent"}, "folder:absent is not in"),
        ({"aggregation": "median"}, "aggregation"),
        ({"terms": {"voter": 3}}, "voter"),
    ],
)
def test_an_invalid_draft_builds_nothing(table: Task, tmp_path: Path, change: Any, reason: str) -> None:
    file = tmp_path / "draft.json"
    file.write_text(change if isinstance(change, str) else json.dumps(table.settings | change))
    with pytest.raises(InvalidInputError, match=reason):
        Task.load(file, tmp_path / "models").build(tmp_path / "out")
    assert list(tmp_path.iterdir()) == [file]


def test_too_little_noise_is_refused(tmp_path: Path) -> None:
    noise = {f"{use}noise_multiplier": 0.3 for use in ("", "vote_", "statistics_")}
    with pytest.raises(InvalidInputError, match="noise gives"):
        collegium.draft(POOLED, kind=TABLE, epsilon=1).update(privacy=noise).build(tmp_path)


@pytest.mark.parametrize(
    "options", [{"epochs": 3}, {"lable": "label"}, {"site_column": "Klinik"}, {"epsilon": 0}]
)
def test_a_mistaken_argument_is_named(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match=next(iter(options))):
        collegium.draft(POOLED, kind=TABLE, **options)


def test_a_draft_cannot_publish_a_file_that_its_author_never_had(tmp_path: Path) -> None:
    rows = [{"text": f"{n}?", "label": "ab"[n % 2]} for n in range(40)]
    random_llama.write(model := tmp_path / "model")
    file, cache, texts = tmp_path / "task.toml", tmp_path / "cache", tmp_path / "notes.txt"
    texts.write_text("\n".join(f"public text {n}" for n in range(40)))
    collegium.draft(
        rows, model=model, model_cache=cache, private=False, one_row_per_person=True, public_texts=texts
    ).save(file)
    Task.load(file, cache).build(tmp_path / "own")

    texts.write_text("\n".join(f"private note {n}" for n in range(40)))
    Task.load(file, cache).update(rounds=2).save(file)
    with pytest.raises(InvalidInputError, match="not the file that the author had"):
        Task.load(file, cache).build(tmp_path / "other")
    Task.load(file, cache).update(public_texts=str(texts)).build(tmp_path / "chosen")

    file.write_text(re.sub("public_texts_digest.*", "", file.read_text()))
    with pytest.raises(InvalidInputError, match="would publish"):
        Task.load(file, cache)


@pytest.mark.parametrize("chosen", ["", "/data/models"])
def test_the_working_directory_cannot_supply_the_default_cache(chosen: str, tmp_path: Path) -> None:
    code = "from tier_local.common.files import DEFAULT_CACHE; print(DEFAULT_CACHE.absolute(), end='')"
    environment = {"HOME": "/home/ada", "COLLEGIUM_MODEL_CACHE": chosen}
    found = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, env=environment, text=True)
    assert found == (chosen or "/home/ada/.cache/collegium")
