"""Invalid command-line input exits with code 2 and one error line, before any heavy import."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from contracts.adapter.manifest import Manifest, TensorSpec
from tests.support.job_commands import run_job_command
from tests.support.task_specs import document

FOUND_OUT = ("manifest", "initial_adapter_digest")


def draft(**changes: Any) -> dict[str, Any]:
    spec = document(**({"base_model": {"source": {"kind": "folder", "name": "absent"}}} | changes))
    return {key: value for key, value in spec.items() if key in changes or key not in FOUND_OUT}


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
        assert run_job_command([str(argument) for argument in arguments]) == 2
        output = capsys.readouterr()
        assert output.out == ""
        assert output.err.startswith("error: ")
        assert output.err.count("\n") == 1
        return output.err

    return run


def test_a_missing_file_is_named(run_invalid: Callable[..., str], spec_file: Path, tmp_path: Path) -> None:
    absent = tmp_path / "absent"
    rest = ("--network", absent, "--parent", absent, "--out", tmp_path / "out")
    assert f"the task spec {absent}" in run_invalid("train", "--spec", absent, *rest)
    assert f"the network file {absent}" in run_invalid("train", "--spec", spec_file, *rest)


@pytest.mark.parametrize(
    "candidates",
    [["all"], ["all="], ["=x"], ["a b=x"], ["parent=x"], ["all=x", "all=y"], ["../all=x"]],
)
def test_invalid_candidate_names_are_rejected(
    run_invalid: Callable[..., str], spec_file: Path, tmp_path: Path, candidates: list[str]
) -> None:
    options = [option for candidate in candidates for option in ("--candidate", candidate)]
    files = ("--spec", spec_file, "--network", tmp_path, "--parent", tmp_path, "--out", tmp_path)
    assert repr(candidates[-1]) in run_invalid("evaluate", *files, *options)


def test_command_process_does_not_import_torch() -> None:
    script = "import sys, tier_local.cli.jobs; print(*{'torch', 'nvflare'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""


def test_federation_server_does_not_import_torch() -> None:
    script = "import sys, tier_local.nvflare.controller; print('torch' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "False"
