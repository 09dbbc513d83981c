"""`docs/how-to/operator-api.md`, run in namespaces in which the default ports and port 443 are free."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY
from tests.support.programs import require_program

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

_BOOT = 'PATH="$PATH:/usr/sbin" ip link set lo up && mount --bind "$0" /etc/hosts && "$@"; exit'


@pytest.mark.usefixtures("namespaces")
def test_operators_get_from_started_services_to_a_model_with_curl(tmp_path: Path) -> None:
    for program in ("curl", "jq", "tinyproxy"):
        require_program(program)
    (tmp_path / "hosts").write_text("127.0.0.1 localhost fl.aurora.example\n")
    # All processes of a PID namespace end with its first one.
    isolated = (
        "unshare",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "sh",
        "-c",
        _BOOT,
        tmp_path / "hosts",
    )
    subprocess.run(
        [*isolated, sys.executable, "-um", "tests.e2e.operator_scenario", tmp_path],
        cwd=REPOSITORY,
        check=True,
    )
