"""Packaging a script's folder."""

import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from contracts.task.adapter import Lora
from contracts.task.plugin import PluginWheel, TrainerEntry
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.script import ScriptModel
from tier_local.extras.script_drafts import _describe_adapter, refuse_copied_names, refuse_copied_values
from tier_local.learning.kinds.language import layouts
from tier_local.learning.plugins import authoring
from tier_local.learning.plugins.scripts import package_script


def package(folder: Path, script: str, files: dict[str, str]) -> PluginWheel:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return PluginWheel.parse(package_script(folder / script, {}, {}, [folder / "notes.txt"], lambda _: None))


def test_source_and_settings_are_packaged_but_nothing_that_could_hold_records(tmp_path: Path) -> None:
    kept = {"my-client.py": "", "nets/cnn.py": "", "conf/a.yaml": "", "config.json": '{"a": 1}'}
    kept |= {"configs/ds_config.json": "{}", "configs/train.yaml": ""}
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


def test_what_is_left_out_is_named(tmp_path: Path) -> None:
    left_out, messages = ("prompt.txt", ".env", "build"), list[str]()
    for name in ("client.py", *left_out):
        (tmp_path / name).touch()
    package_script(tmp_path / "client.py", {}, {}, [], messages.append)
    assert all(name in messages[1] and name not in messages[0] for name in left_out)


@pytest.mark.parametrize(
    ("folder", "source", "others", "is_package"),
    [
        ("app", "from app.task import Net", ["task.py"], True),
        ("app", "from app import task", ["task.py", "app_utils.py"], True),
        ("app", "import app.nets.cnn", ["nets/cnn.py", "app.py"], True),
        ("app", "import app", ["__init__.py", "app.py"], False),
        ("app", "from . import task", ["task.py", "__init__.py"], True),
        ("app", "import task", ["task.py", "__init__.py"], False),
        ("app", "import app.task", ["task.py", "app/task.py"], False),
        ("nvflare", "import nvflare.client as flare", [], False),
        ("nvflare", "from nvflare import client", ["__init__.py"], False),
        ("peft", "from peft.utils import other", ["utils.py"], False),
        ("monai", "from monai.networks import nets", ["model.py"], False),
    ],
)
def test_only_a_script_that_imports_its_package_comes_with_its_project(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    folder: str,
    source: str,
    others: list[str],
    is_package: bool,
) -> None:
    # Listing the installed packages takes seconds.
    monkeypatch.setattr("tier_local.learning.plugins.scripts._infer_requirements", lambda *_: [])
    files = {f"{folder}/{name}": "" for name in others} | {f"{folder}/client.py": source}
    wheel = package(tmp_path, f"{folder}/client.py", files | {"pyproject.toml": "", "conf/a.yaml": ""})
    assert wheel.trainers["script"].target == (f"{folder}.client" if is_package else "client")
    assert ("conf/a.yaml" in wheel.files) == is_package


def test_a_package_outside_a_project_comes_without_its_neighbours(tmp_path: Path) -> None:
    files = {"app/client.py": "import app.task", "app/task.py": ""}
    wheel = package(tmp_path, "app/client.py", files | {"db.ini": "", "other/secrets.yaml": "", "a.py": ""})
    assert {name for name in wheel.files if ".dist-info" not in name} == files.keys()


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
    ("names", "is_refused"),
    [(["_orig_mod", "backbone", "net"], False), (["model", "John_Smith_HIV"], True), (["back"], True)],
)
def test_a_models_names_cannot_come_from_the_records(names: list[str], is_refused: bool) -> None:
    spec: Any = SimpleNamespace(training=SimpleNamespace(trainer_args=["--prefix=net."]))
    with pytest.raises(InvalidInputError) if is_refused else nullcontext():
        refuse_copied_names(names, "self.backbone = Net()", spec)


def describe_lora(**options: Any) -> Any:
    from peft import LoraConfig

    config = LoraConfig(task_type="CAUSAL_LM", r=4, lora_alpha=6, **options).to_dict()
    config = json.loads(json.dumps(config, default=list)) | {"target_modules": ["layers.0.q_proj"]}
    return _describe_adapter(ScriptModel(names=[], peft=config))


@pytest.mark.parametrize(
    ("use_dora", "use_rslora", "scale"), [(False, False, 1.5), (False, True, 3), (True, True, 3)]
)
def test_voters_scale_lora_as_the_script_does(use_dora: bool, use_rslora: bool, scale: float) -> None:
    adapter = Lora.model_validate_json(json.dumps(describe_lora(use_dora=use_dora, use_rslora=use_rslora)))
    assert (adapter.scale, adapter.method == "dora") == (scale, use_dora)


@pytest.mark.parametrize(
    "options",
    [
        {"init_lora_weights": "pissa"},
        {"trainable_token_indices": [1]},
        {"layer_replication": [(0, 1), (0, 1)]},
        {"target_parameters": ["experts"]},
    ],
)
def test_a_variant_of_lora_is_not_taken_for_plain_lora(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match=next(iter(options))):
        describe_lora(**options)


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
