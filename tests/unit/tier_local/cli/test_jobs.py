"""Invalid command-line input exits with code 2 and one error line, before any heavy import."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from contracts.adapter.manifest import Manifest, TensorSpec
from deploy.node.cli import app as node_app
from tests.support.task_specs import document
from tier_local.cli.jobs import parse_named_files
from tier_local.common.errors import InvalidInputError


@pytest.fixture
def spec_file(tmp_path: Path) -> Path:
    spec = document(Manifest(tensors=(TensorSpec(name="t", dtype="F32", shape=(1,)),)))
    file = tmp_path / "task.json"
    file.write_text(json.dumps(spec))
    return file


@pytest.fixture
def run_invalid(capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    """Return a function that runs the command, expects bad input, and returns the error line."""

    def run(*arguments: object) -> str:
        assert node_app(["validate", *map(str, arguments)], standalone_mode=False) == 2
        output = capsys.readouterr()
        assert output.out == ""
        assert output.err.startswith("error: ")
        assert output.err.count("\n") == 1
        return output.err

    return run


def test_a_missing_file_is_named(run_invalid: Callable[..., str], spec_file: Path, tmp_path: Path) -> None:
    absent = tmp_path / "absent"
    network = {"name": "aurora", "sites": [{"name": "one", "data_folder": "."}], "model_cache": "."}
    (file := tmp_path / "network.json").write_text(json.dumps(network))
    rest = ("--adapter", absent, "--out", tmp_path / "out")
    assert f"the task spec {absent}" in run_invalid("--spec", absent, "--network", file, *rest)
    assert f"the network file {absent}" in run_invalid("--spec", spec_file, "--network", absent, *rest)
    assert f"the adapter {absent}" in run_invalid("--spec", spec_file, "--network", file, *rest)


@pytest.mark.parametrize(
    "candidates",
    [["all"], ["all="], ["=x"], ["a b=x"], ["all=x", "all=y"], ["../all=x"]],
)
def test_invalid_candidate_names_are_rejected(candidates: list[str]) -> None:
    with pytest.raises(InvalidInputError):
        parse_named_files(candidates, "--compare")


def test_command_process_does_not_import_torch() -> None:
    script = "import sys, tier_local.cli.jobs; print(*{'torch', 'nvflare'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""


def test_federation_server_does_not_import_torch() -> None:
    script = "import sys, tier_local.nvflare.controller; print('torch' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "False"
