"""The Solidity tests, the committed artifacts, and the wrapper that forwards Forge's exit code.

Compiling takes minutes. The tests that need it are in one file, so they run in turn and share Forge's cache.
"""

import subprocess
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY

EVM = REPOSITORY / "contracts" / "evm"


def test_the_solidity_tests_pass() -> None:
    subprocess.run(["node", "script/forge.mjs", "test", "--offline"], cwd=EVM, check=True)


def test_committed_artifacts_are_what_the_sources_compile_to(tmp_path: Path) -> None:
    done = subprocess.run(
        ["node", "script/artifacts.mjs", "--out", str(tmp_path)],
        cwd=EVM,
        capture_output=True,
        text=True,
        timeout=800,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    compiled = {file.name: file.read_bytes() for file in tmp_path.iterdir()}
    committed = {file.name: file.read_bytes() for file in (EVM / "artifacts").glob("*.json")}
    stale = sorted(name for name in compiled | committed if compiled.get(name) != committed.get(name))
    assert stale == [], "run `npm run artifacts` in contracts/evm and commit what it writes"


@pytest.mark.parametrize(("source", "is_formatted"), [("contract A {}\n", True), ("contract  A{ }", False)])
def test_wrapper_forwards_the_exit_code(tmp_path: Path, source: str, is_formatted: bool) -> None:
    file = tmp_path / "A.sol"
    file.write_text(source)
    command = ["node", "script/forge.mjs", "fmt", "--check", str(file)]
    result = subprocess.run(command, cwd=EVM, capture_output=True, timeout=60, check=False)
    assert (result.returncode == 0) is is_formatted


def test_unknown_command_fails() -> None:
    command = ["node", "script/forge.mjs", "no-such-command"]
    assert subprocess.run(command, cwd=EVM, capture_output=True, timeout=60, check=False).returncode != 0
