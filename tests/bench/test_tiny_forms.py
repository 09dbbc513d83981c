"""Runs every benchmark once in its tiny form, without judging its values."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from collegium.common.system import forking
from tests.bench.__main__ import list_benchmarks
from tests.support.paths import REPOSITORY

TIMEOUT_S = 1200
STOP_TIMEOUT_S = 60

pytestmark = pytest.mark.usefixtures("forks")


@pytest.mark.timeout(TIMEOUT_S + 2 * STOP_TIMEOUT_S)
@pytest.mark.parametrize("name", list_benchmarks())
def test_benchmark_reports_rows(name: str, tmp_path: Path) -> None:
    benchmark = forking.popen(
        [sys.executable, "-m", "tests.bench", f"--only={name}", f"--output={tmp_path}"],
        env=os.environ | {"COLLEGIUM_BENCH_TINY": "1", "DATA": "", "PYTHONPATH": str(REPOSITORY)},
    )
    try:
        assert benchmark.wait(TIMEOUT_S) == 0
    finally:
        if benchmark.poll() is None:
            _stop(benchmark)
    assert json.loads((tmp_path / f"{name}.json").read_bytes())


def _stop(benchmark: subprocess.Popen[bytes]) -> None:
    """Interrupt a benchmark, so that it cleans up and prints where it hung; then kill what is left."""
    descendants = psutil.Process(benchmark.pid).children(recursive=True)
    benchmark.send_signal(signal.SIGINT)
    with suppress(subprocess.TimeoutExpired):
        benchmark.wait(STOP_TIMEOUT_S)
    benchmark.kill()
    for process in descendants:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    benchmark.wait(STOP_TIMEOUT_S)
