"""Runs commands, and those of documentation pages, as forks if the test uses the fixture `forks`."""

import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import chdir
from pathlib import Path

from collegium.common.system import forking
from tests.support.paths import REPOSITORY

_TIMEOUT_S = 900.0
_PROGRAMS = {"python": sys.executable, "collegium": str(Path(sys.executable).with_name("collegium"))}


def run_command(
    command: Sequence[object], stdin: str = "", environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command to its end, and capture its output."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with forking.popen(list(map(str, command)), env=environment, **pipes) as process:
        try:
            stdout, stderr = process.communicate(stdin.encode(), _TIMEOUT_S)
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, stdout.decode(), stderr.decode())


def run_page(page: str, folder: Path) -> str:
    """Run the `sh` blocks of a page below `docs` in a folder, and return their output.

    Of a shell's syntax, they may use quotes, continued lines and pipes. Every command must succeed.
    """
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```$", (REPOSITORY / "docs" / page).read_text())
    with chdir(folder):
        return "".join(map(_run_pipeline, "".join(blocks).replace("\\\n", "").splitlines()))


def _run_pipeline(line: str) -> str:
    output = ""
    for program, *arguments in map(shlex.split, line.split(" | ")):
        done = run_command([_PROGRAMS.get(program, program), *arguments], output)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        output = done.stdout
    return output
