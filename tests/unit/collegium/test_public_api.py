"""The names that ``import collegium`` exports."""

import inspect
import re
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from types import ModuleType

import pytest

import collegium
from tests.support.orchestrator_rig import DEPLOYMENT
from tests.support.paths import REPOSITORY

WITHOUT_EXTRAS = (
    *("Client", "HubError", "HubRejectedError", "HubUnavailableError", "TaskSpec"),
    *("verify_task", "Verdict", "Deployment", "VerificationError", "ChainError"),
)
UNREACHABLE_URL = "http://127.0.0.1:1"


def loaded_packages(code: str) -> set[str]:
    script = f"import sys, collegium; {code}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return {name.partition(".")[0] for name in done.stdout.split()}


@pytest.mark.parametrize("module", [collegium, collegium.plugin, collegium.testing])
def test_every_export_resolves_and_is_in_the_reference(module: ModuleType) -> None:
    page = (REPOSITORY / "docs/reference/python-api.md").read_text()
    exported = {name for name in module.__all__ if not inspect.ismodule(getattr(module, name))}
    assert exported == set(re.findall(rf"^::: {module.__name__}\.(\w+)$", page, re.MULTILINE))
    assert exported <= set(dir(module))


@pytest.mark.slow
def test_a_kinds_sandbox_starts_without_transformers() -> None:
    code = "import tier_local.learning.kinds.sandboxed.server; from collegium.plugin import ScriptImages"
    assert loaded_packages(code).isdisjoint({"peft", "transformers"})


@pytest.mark.parametrize("name", WITHOUT_EXTRAS)
def test_export_documents_an_example(name: str) -> None:
    assert "Example:" in (inspect.getdoc(getattr(collegium, name)) or "")


@pytest.mark.parametrize(
    ("own_file", "code", "is_refused"),
    [
        ("deploy.py", "collegium.simulate", True),
        ("orchestrator/__init__.py", "collegium.simulate", True),
        ("tier_local.py", "collegium.plugin.Scale", True),
        ("contracts.py", "pass", True),
        ("deploy.py", "from collegium.cli.main import main; main()", True),
        ("deploy.py", "collegium.Client", False),
    ],
)
def test_a_users_file_that_hides_a_package_is_named_and_never_run(
    tmp_path: Path, own_file: str, code: str, is_refused: bool
) -> None:
    (file := tmp_path / own_file).parent.mkdir(exist_ok=True)
    file.write_text("open('has-run', 'w')")
    (script := tmp_path / "train.py").write_text(f"import collegium; {code}")
    done = subprocess.run([sys.executable, script], cwd=tmp_path, capture_output=True, text=True)
    assert not (tmp_path / "has-run").exists()
    assert (done.returncode != 0) == is_refused
    assert (str(tmp_path / Path(own_file).parts[0]) in done.stderr) == is_refused


def test_missing_dependency_names_the_extra() -> None:
    with pytest.raises(subprocess.CalledProcessError) as caught:
        loaded_packages("sys.modules['torch'] = None; collegium.draft")
    assert "needs torch: install collegium[hospital]" in caught.value.stderr


def test_trainers_context_needs_no_dependency() -> None:
    loaded = loaded_packages("from collegium.plugin import TrainerError, TrainingContext")
    assert loaded.isdisjoint({"numpy", "pydantic", "torch"})


def test_version_is_the_installed_one() -> None:
    assert collegium.__version__ == version("collegium")


def test_unknown_name_raises_attribute_error() -> None:
    assert not hasattr(collegium, "Nothing")


def test_importing_the_package_loads_no_dependency() -> None:
    assert loaded_packages("pass").isdisjoint({"contracts", "httpx", "numpy", "pydantic"})


def test_client_and_verifier_need_no_optional_dependency() -> None:
    loaded = loaded_packages(f"from collegium import {', '.join(WITHOUT_EXTRAS)}")
    assert "httpx" in loaded
    assert loaded.isdisjoint({"web3", "torch", "fastapi", "sqlalchemy", "flwr", "nvflare"})


def test_verify_task_accepts_paths_and_a_single_url(tmp_path: Path) -> None:
    deployment, signers = tmp_path / "deployment.json", tmp_path / "signers.txt"
    deployment.write_text(DEPLOYMENT.model_dump_json())
    signers.write_text(f"council 1 {DEPLOYMENT.council}")
    with pytest.raises(collegium.ChainError, match=r"127\.0\.0\.1:1"):
        collegium.verify_task(UNREACHABLE_URL, tmp_path, str(deployment), task=1, signers=signers)


def test_verify_task_rejects_a_missing_artifact_folder(tmp_path: Path) -> None:
    with pytest.raises(collegium.VerificationError):
        collegium.verify_task(UNREACHABLE_URL, tmp_path / "missing", DEPLOYMENT, task=1)
