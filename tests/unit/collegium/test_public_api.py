"""The names that ``import collegium`` exports."""

import inspect
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

import collegium
from tests.support.orchestrator_rig import DEPLOYMENT

UNREACHABLE_URL = "http://127.0.0.1:1"


def loaded_packages(code: str) -> set[str]:
    script = f"import sys, collegium; {code}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return {name.partition(".")[0] for name in done.stdout.split()}


@pytest.mark.parametrize("name", sorted(set(collegium.__all__) - {"__version__"}))
def test_every_export_resolves_and_documents_an_example(name: str) -> None:
    exported = getattr(collegium, name)
    assert exported.__name__ == name
    assert name in dir(collegium)
    assert "Example:" in (inspect.getdoc(exported) or "")


def test_version_is_the_installed_one() -> None:
    assert collegium.__version__ == version("collegium")


def test_unknown_name_raises_attribute_error() -> None:
    assert not hasattr(collegium, "Nothing")


def test_importing_the_package_loads_no_dependency() -> None:
    assert loaded_packages("pass").isdisjoint({"contracts", "httpx", "numpy", "pydantic"})


def test_exports_need_no_optional_dependency() -> None:
    loaded = loaded_packages("from collegium import *")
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
