"""The Solidity tests, and the wrapper that forwards Forge's exit code, which npm's launcher drops."""

import subprocess
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY

EVM = REPOSITORY / "contracts" / "evm"


def test_the_solidity_tests_pass() -> None:
    subprocess.run(["node", "script/forge.mjs", "test", "--offline"], cwd=EVM, check=True)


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
