"""Verifies a task of earlier contracts with the verifier that was released for them.

Their rounds followed other rules, from the signed data to the aggregation. ``frozen/contracts-N.pyz`` holds
the unchanged source of the last verifier for version N. Its packages have the same names as this release's,
so it runs in a process of its own.
"""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.text_file import read_text
from collegium.verify.errors import VerificationError
from contracts.protocol.deployment import find_earlier_version

FROZEN_FOLDER = Path(__file__).with_name("frozen")
CRASH_EXIT_CODE = 70
"""A frozen verifier's exit code if it cannot start. Python's default, 1, means a wrong fact."""
_OWN_EXIT_CODES = (
    ExitCode.OK,
    ExitCode.WRONG_FACT,
    ExitCode.NO_VERDICT,
    ExitCode.UNCONFIRMED,
    ExitCode.TIMED_OUT,
)


def find_frozen_verifier(deployment_file: Path) -> Path | None:
    """Return the verifier for a deployment of earlier contracts, or None if there is none.

    The validator's own file decides, never a bundle, which could otherwise choose its rules.
    """
    if not deployment_file.is_file():
        return None  # a pipe can be read only once
    version = find_earlier_version(read_text(deployment_file).encode())
    archive = FROZEN_FOLDER / f"contracts-{version}.pyz"
    return archive if version and archive.is_file() else None


def run_frozen_verifier(archive: Path, arguments: Sequence[str]) -> int:
    """Run a frozen verifier, which prints its verdict and enforces `--timeout-s`, and return its exit code.

    Raises:
        VerificationError: It crashed or was killed.
    """
    # An argument may name a descriptor that the shell has opened, as for `--signers <(…)`.
    code = subprocess.run([sys.executable, archive, *arguments], check=False, close_fds=False).returncode
    if code not in _OWN_EXIT_CODES:
        raise VerificationError(f"the verifier in {archive} failed with exit code {code}")
    return code
