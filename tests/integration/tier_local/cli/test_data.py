"""CLI commands that turn a user's data file into a task and a hospital's two record files."""

import json
import os
import re
import subprocess
import sys
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from contracts.task import TaskSpec
from contracts.task.data import ChatData, ChoicesData
from deploy.demo import random_llama
from tier_local.learning.tasks.task import Task

pytestmark = pytest.mark.slow

COLLEGIUM = Path(sys.executable).parent / "collegium"
WARDS = ("heart", "skin")
ONE_EACH = "--one-row-per-person"


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("models") / "tiny"
    random_llama.write(folder)
    return folder


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    """A model cache shared by all tests, because validating a newly added model takes seconds."""
    return "--model-cache", str(tmp_path_factory.mktemp("cache"))


def collegium(folder: Path, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run a command in ``folder``, in this process."""
    with chdir(folder):
        result = CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False)
    return subprocess.CompletedProcess(arguments, result.exit_code, result.stdout, result.stderr)


def collegium_process(folder: Path, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run a command in a new process, which shows all that libraries print, and caches only in ``folder``."""
    homes = {name: str(folder / "home") for name in ("HOME", "TMPDIR", "HF_HOME", "XDG_CACHE_HOME")}
    (folder / "home").mkdir(exist_ok=True)
    return subprocess.run(
        [COLLEGIUM, *map(str, arguments)],
        cwd=folder,
        env=os.environ | homes,
        capture_output=True,
        text=True,
        check=False,
    )


def test_table_becomes_a_task_and_a_hospitals_files(
    tmp_path: Path, model: Path, cache: tuple[str, str]
) -> None:
    lines = [
        f"Does Smith {number} need {'a pill ' * (number % 7)}now?;{'yes' if number % 3 else 'no'};{number}"
        for number in range(60)
    ]
    (tmp_path / "notes.csv").write_text("Question;Answer;Number\r\n" + "\r\n".join(lines), encoding="utf-16")
    drafted = collegium_process(
        tmp_path,
        "draft",
        "notes.csv",
        ONE_EACH,
        "--no-private",
        "--model",
        model,
        *cache,
        "--out",
        "task.toml",
    )
    assert drafted.returncode == 0, drafted.stderr
    checked = collegium_process(
        tmp_path,
        *("check", "task.toml", "notes.csv", *cache, "--out", "site", "--json"),
    )
    assert checked.returncode == 0, checked.stderr
    facts = json.loads(checked.stdout)["data"]
    assert (facts["usable"], facts["tolerated_dishonest"]) == (60, 0)
    assert {stratum["name"]: stratum["records"] for stratum in facts["strata"]} == {"no": 20, "yes": 40}
    assert any(stratum["heldout"] for stratum in facts["strata"])
    completed = collegium(tmp_path, "submit", "task.toml", "--dry-run", *cache, "--out", "task")
    assert completed.returncode == 0, completed.stderr
    assert all(" 0 dishonest" in each.stdout for each in (drafted, completed))
    spec = TaskSpec.parse((tmp_path / "task" / "task.json").read_bytes())
    assert isinstance(spec.data, ChoicesData)
    assert (spec.data.labels, spec.data.template) == (("no", "yes"), "plain")
    whole = collegium_process(tmp_path, "check", "task/task.json", "notes.csv", *cache)
    assert whole.returncode == 0, whole.stderr

    spoken = drafted.stdout + drafted.stderr + checked.stdout + checked.stderr + whole.stdout + whole.stderr
    assert "Smith" not in spoken
    written = [path for folder in (tmp_path, Path(cache[1])) for path in folder.rglob("*") if path.is_file()]
    holders = {path for path in written if b"Smith" in path.read_bytes()}
    assert holders == {tmp_path / "site" / f"{part}.jsonl" for part in ("train", "heldout", "test")}


def test_long_completions_with_strata_become_a_chat_task(
    tmp_path: Path, model: Path, cache: tuple[str, str]
) -> None:
    rows = [
        {"question": f"{number}?", "answer": f"answer {number} " * 9, "stratum": WARDS[number % 2]}
        for number in range(20)
    ]
    (tmp_path / "notes.json").write_text(json.dumps(rows))
    command = ("draft", "notes.json", ONE_EACH, "--no-private", "--model", model, "--out", "task.toml")
    drafted = collegium(tmp_path, *command, *cache)
    assert drafted.returncode == 0, drafted.stderr
    again = collegium(tmp_path, *command, *cache)
    assert again.returncode == 2
    assert "--out task.toml" in again.stderr
    shown = collegium(tmp_path, "check", "task.toml", "notes.json", *cache, "--show", 3)
    assert shown.returncode == 0, shown.stderr
    assert "⟦answer 2 " in shown.stdout

    data = Task.load(tmp_path / "task.toml").spec.data
    assert isinstance(data, ChatData)
    assert data.strata == WARDS


def test_a_file_without_a_usable_record_is_refused(
    tmp_path: Path, model: Path, cache: tuple[str, str]
) -> None:
    draft: dict[str, Any] = {
        "schema": "collegium.task/2",
        "name": "tiny",
        "base_model": {"source": {"kind": "folder", "name": "tiny"}},
        "adapter": {"method": "lora", "rank": 1, "alpha": 2},
        "data": {"kind": "choices", "template": "plain", "labels": ["a", "b"], "max_tokens": 99},
        "training": {"steps": 1, "batch_size": 1, "learning_rate": 0.1, "seed": 1},
        "aggregation": {"rule": "mean"},
    }
    (tmp_path / "draft.json").write_text(json.dumps(draft))
    (tmp_path / "notes.tsv").write_text("text\tlabel\nSmith\tSmith\n")
    check = ("check", "draft.json", "notes.tsv")
    missing = collegium(tmp_path, *check, "--model-cache", "none")
    assert missing.returncode == 2
    assert "collegium hospital fetch-model --source folder:tiny" in missing.stderr
    added = collegium(tmp_path, "hospital", "fetch-model", "--source=folder:tiny", "--folder", model, *cache)
    assert added.returncode == 0, added.stderr
    refused = collegium_process(tmp_path, *check, *cache)
    assert refused.returncode == 2
    assert "no record" in refused.stderr
    assert re.search(r"1 rejected: label:.*labels.*line 2\b", refused.stderr)
    assert "Smith" not in refused.stderr + refused.stdout

    # The draft is rejected with the same message as when the initial adapter is created.
    (tmp_path / "draft.json").write_text(json.dumps(draft | {"data": draft["data"] | {"max_tokens": 513}}))
    for command in (check, ("submit", "draft.json", "--dry-run", "--out", "task")):
        refused = collegium(tmp_path, *command, *cache)
        assert refused.returncode == 2
        assert re.search(r"max_tokens.*\b513\b.*\b512\b", refused.stderr)
