"""The NVFlare version check, and the rule that NVFlare's internals are used in one package only."""

import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

from collegium.common.system.patching import require_version
from tests.support.paths import REPOSITORY
from tier_local.nvflare import SUPPORTED_NVFLARE_VERSION


@pytest.mark.parametrize("file", ["pyproject.toml", "constraints.txt"])
def test_the_supported_version_equals_every_pin(file: str) -> None:
    pins = re.findall(r"\bnvflare\s*([=<>~!]=?[\w.]+)", (REPOSITORY / file).read_text())
    assert set(pins) == {f"=={SUPPORTED_NVFLARE_VERSION}"}


def test_the_installed_version_is_accepted() -> None:
    require_version("nvflare", SUPPORTED_NVFLARE_VERSION)


def test_a_missing_nvflare_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def not_found(name: str) -> str:
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "version", not_found)
    with pytest.raises(ImportError):
        require_version("nvflare", SUPPORTED_NVFLARE_VERSION)


@pytest.mark.parametrize("entry_point", ["main_process", "job_process"])
def test_every_patched_process_refuses_another_version(entry_point: str, tmp_path: Path) -> None:
    # `python -m` puts the working directory first on the path, so this shadows the real metadata.
    (tmp_path / "nvflare-99.0.0.dist-info").mkdir()
    (tmp_path / "nvflare-99.0.0.dist-info" / "METADATA").write_text("Name: nvflare\nVersion: 99.0.0\n")

    done = subprocess.run(
        [sys.executable, "-m", f"tier_local.nvflare.{entry_point}"],
        cwd=tmp_path,
        env={"PYTHONPATH": str(REPOSITORY)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert done.returncode != 0
    error = done.stderr.splitlines()[-1]
    assert ImportError.__name__ in error
    assert "99.0.0" in error
    assert f"nvflare=={SUPPORTED_NVFLARE_VERSION}" in error


def test_only_one_package_imports_nvflare_internals() -> None:
    internal = re.compile(r"^\s*(from|import) nvflare\.(private|fuel\.(?!flare_api))", re.MULTILINE)
    root = REPOSITORY / "tier_local"
    files = {file.relative_to(root) for file in root.rglob("*.py") if internal.search(file.read_text())}
    assert {str(file) for file in files if file.parts[0] != "nvflare"} == {
        "learning/plugins/runtime/client_api.py"
    }
