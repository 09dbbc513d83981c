"""A plain install of the verify extra with unpinned versions, as on a validator's machine."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.paths import REPOSITORY

PACKAGES = ("contracts", "collegium", "tier_local", "tier_global", "orchestrator", "deploy")
NOT_NEEDED = ("torch", "web3", "sqlalchemy", "fastapi", "flwr", "nvflare")


def test_the_verifier_runs_after_a_plain_install(tmp_path: Path) -> None:
    source = tmp_path / "source"
    unwanted = shutil.ignore_patterns("node_modules", "__pycache__", "out", "cache")
    for package in PACKAGES:
        shutil.copytree(REPOSITORY / package, source / package, ignore=unwanted)
    for file in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(REPOSITORY / file, source / file)
    run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"])
    bin_folder = tmp_path / "venv" / "bin"
    # Reuse this environment's pip, because installing another takes seconds.
    pip = (sys.executable, "-m", "pip", "--python", tmp_path / "venv")
    run([*pip, "install", "--quiet", "--no-compile", f"{source}[verify]"])

    output = run([bin_folder / "collegium", "verify", "--help"])
    assert "--rpc-url" in output
    checked = run([bin_folder / "python", "-c", "import collegium.verify.cli, sys; print(*sys.modules)"])
    assert "collegium.verify.rounds" in checked.split()
    installed = {path.name for path in (tmp_path / "venv").glob("lib/python*/site-packages/*")}
    assert installed.isdisjoint(NOT_NEEDED)


def run(command: list[object]) -> str:
    # An import path or a user's pip settings for this environment must not leak into the other.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(
        [str(part) for part in command],
        capture_output=True,
        text=True,
        env=environment,
        timeout=240,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
