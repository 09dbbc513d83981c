"""Packaging a script's folder."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from contracts.task.plugin import PluginWheel, TrainerEntry
from tier_local.errors import InvalidInputError
from tier_local.kinds.language import layouts
from tier_local.plugins import authoring
from tier_local.plugins.scripts import package_script
from tier_local.tasks.scripts import refuse_copied_values


def package(folder: Path, script: str, files: dict[str, str]) -> PluginWheel:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return PluginWheel.parse(package_script(folder / script, {}, {}, [folder / "notes.txt"], lambda _: None))


def test_source_and_settings_are_packaged_but_nothing_that_could_hold_records(tmp_path: Path) -> None:
    kept = {"my-client.py": "", "nets/cnn.py": "", "conf/a.yaml": "", "config.json": '{"a": 1}'}
    left_out = {
        **dict.fromkeys(("notes.txt", "a.csv", "a.jsonl", "a.ipynb", "nets/a.pt", ".env"), ""),
        **dict.fromkeys(("letters/1.txt", "fhir/1.json", "model/config.json", "env/pyvenv.cfg"), "{}"),
        **dict.fromkeys(("cohort.txt", "patient.json", "charts/1.md", "nets/1.txt"), "{}"),
        "env/a.py": "",
        "array.json": "[{}]",
        "lines.json": "{}\n{}",
        "task.toml": "# A Collegium task.",
    }
    (tmp_path / "link.py").symlink_to(__file__)
    wheel = package(tmp_path, "my-client.py", kept | left_out)
    assert {name for name in wheel.files if ".dist-info" not in name} == kept.keys()
    assert wheel.trainers == {"script": TrainerEntry("script", "my-client")}
    (tmp_path / "config.json").touch()
    assert package(tmp_path, "my-client.py", {}).digest == wheel.digest


@pytest.mark.parametrize(
    ("source", "target"),
    [
        ("from app.task import Net", "app.client"),
        ("from . import task", "app.client"),
        ("import task", "client"),
    ],
)
def test_a_script_that_imports_its_package_comes_with_it(tmp_path: Path, source: str, target: str) -> None:
    files = {"app/__init__.py": "", "app/task.py": "", "app/client.py": source}
    assert package(tmp_path, "app/client.py", files).trainers["script"].target == target


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (
            {"requirements.txt": "-f x\nnvflare~=2.7\ntorch==2.0.1+cpu\ntorchvision==0.1 # old\ntrl<2"},
            {"torchvision", "trl<2"},
        ),
        ({"pyproject.toml": '[project]\ndependencies = ["flwr[simulation]>=1"]'}, {"flwr>=1"}),
        (
            {
                "client.py": "import os, helper, peft, unknown",
                "helper.py": "import pytest",
                "job.py": "import web3",
            },
            {"collegium[hospital]", f"pytest=={pytest.__version__}"},
        ),
    ],
)
def test_requirements_keep_the_hospitals_torch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], expected: set[str]
) -> None:
    monkeypatch.setattr(authoring, "resolve_lock", lambda _: [])
    wheel = package(tmp_path, "client.py", {"client.py": ""} | files)
    (torch,) = {str(each) for each in wheel.requirements} - expected
    assert torch.startswith("torch==")
    assert "+" not in torch
    assert len(wheel.requirements) == len(expected) + 1


@pytest.mark.parametrize(
    "files", [{}, {"client.py": "def"}, {"client.py": "", "requirements.txt": "git+https://example.org/a"}]
)
def test_an_unusable_folder_is_refused(tmp_path: Path, files: dict[str, str]) -> None:
    with pytest.raises(InvalidInputError):
        package(tmp_path, "client.py", files)


@pytest.mark.parametrize(
    ("arguments", "is_refused"),
    [
        ({"width": 64, "dropout": 0.25, "features": 2, "activation": "relu", "bias": True}, False),
        ({"width": [17, 93]}, True),
        ({"dropout": 0.31}, True),
        ({"activation": "Jane"}, True),
    ],
)
def test_a_models_arguments_cannot_come_from_the_records(arguments: Any, is_refused: bool) -> None:
    source = "def Net(features, width=64, dropout=.25, activation='relu', bias=True): ..."
    data = SimpleNamespace(columns=("age", "sex", "label"), labels=("a", "b", "c"), options={})
    spec: Any = SimpleNamespace(data=data, training=SimpleNamespace(trainer_args=()))
    with pytest.raises(InvalidInputError) if is_refused else nullcontext():
        refuse_copied_values(arguments, source, spec)


@pytest.mark.parametrize(
    ("role", "cell"),
    [
        ("options", [{"key": "A", "value": "kept", "mrn": "secret"}]),
        ("options", '{"text": ["kept"], "source": "secret"}'),
        ("messages", [{"role": "user", "content": [{"type": "text", "text": "kept", "mrn": "secret"}]}]),
    ],
)
def test_a_script_gets_no_unused_field_of_a_nested_cell(role: str, cell: object) -> None:
    copied = str(layouts._copy_cell(role, cell))
    assert ("kept" in copied, "secret" in copied) == (True, False)
