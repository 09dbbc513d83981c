"""The Flower version check, and the completeness of the list of patches."""

import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY
from tier_global.errors import SetupError
from tier_global.flower.version import SUPPORTED_FLOWER_VERSION, require_supported_flower

PATCHES = sorted((REPOSITORY / "tier_global/flower/patches").glob("[a-z]*.py"))
PATCHED_PROCESSES = (
    "tier_global.flower.superlink",
    "tier_global.flower.superlink.daemon",
    "tier_global.flower.supernode.daemon",
    "tier_global.flower.supernode.message_process",
)


@pytest.mark.parametrize("name", ["pyproject.toml", "constraints.txt"])
def test_supported_version_equals_the_pin(name: str) -> None:
    pins = re.findall(r"\bflwr([=<>~!]+[\w.]+)", (REPOSITORY / name).read_text())
    assert set(pins) == {f"=={SUPPORTED_FLOWER_VERSION}"}


def test_installed_version_is_accepted() -> None:
    require_supported_flower()


def test_missing_flower_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def not_installed(name: str) -> str:
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "version", not_installed)
    with pytest.raises(SetupError):
        require_supported_flower()


@pytest.mark.parametrize("module", PATCHED_PROCESSES)
def test_patched_process_refuses_another_version(module: str, tmp_path: Path) -> None:
    # `python -m` puts the working directory first on the path, so this metadata hides the real one.
    (fake := tmp_path / "flwr-99.0.0.dist-info").mkdir()
    (fake / "METADATA").write_text("Metadata-Version: 2.1\nName: flwr\nVersion: 99.0.0\n")

    done = subprocess.run(
        [sys.executable, "-m", module], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )

    assert done.returncode != 0
    error = done.stderr.splitlines()[-1]
    assert SetupError.__name__ in error
    assert "99.0.0" in error
    assert f"flwr=={SUPPORTED_FLOWER_VERSION}" in error


@pytest.mark.parametrize("patch", PATCHES, ids=lambda path: path.name)
def test_patch_is_in_the_upgrade_guide_and_names_existing_tests(patch: Path) -> None:
    assert f"`{patch.name}`" in (REPOSITORY / "docs/contributing" / "upgrading.md").read_text()
    tests = re.findall(r"``(tests/[\w/]+\.py)``", patch.read_text())
    assert tests
    assert [test for test in tests if not (REPOSITORY / test).is_file()] == []
