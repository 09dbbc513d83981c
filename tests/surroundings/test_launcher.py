"""Everything, tiny: behind a provider with many habits, on a machine whose proxy for the internet is dead."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chain.provider import KEY

DEAD_PROXY = "http://127.0.0.1:9"


@pytest.mark.timeout(2_400)
def test_the_whole_path(tmp_path: Path) -> None:
    run = tmp_path / "run"
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    done = subprocess.run(
        [
            *(sys.executable, "-m", "tests.surroundings.launcher_behind_provider"),
            *("--profile", "tiny", "--folder", run, "--model-cache", tmp_path / "models"),
        ],
        cwd=Path(__file__).parents[2],
        env=environment | dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "all_proxy"), DEAD_PROXY),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    assert {each["phase"] for each in json.loads((run / "report.json").read_text())["rounds"]} == {"final"}
    assert KEY not in done.stdout
    assert [log.name for log in (run / "logs").iterdir() if KEY in log.read_text(errors="replace")] == []
