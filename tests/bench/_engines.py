"""Runs a rival's engine in a process and a network namespace of its own, because both open many ports."""

import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from collegium.common.system import forking
from deploy.consortium.deployed.report import DeploymentReport
from deploy.consortium.deployed.services import BIN
from deploy.consortium.layout import RunLayout
from tests.bench._engine_job import FOLDER_VARIABLE, TRAFFIC_FILE, EngineJob
from tests.bench._methods import select_clients
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, Task, add_model, make_scratch_folder
from tests.support.paths import REPOSITORY
from tier_local.nvflare.runners.environment import SITE_ENVIRONMENT

TIMEOUT_S = 7200
# All processes of a PID namespace end with its first one.
_ISOLATED = (
    *("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"),
    *("sh", "-c", 'PATH="$PATH:/usr/sbin" ip link set lo up && "$@"; exit', "sh"),
)
_ENVIRONMENT = {
    **SITE_ENVIRONMENT,
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_TELEMETRY_ENABLED": "0",
    "OMP_NUM_THREADS": "1",
    "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    "PYTHONPATH": str(REPOSITORY),
    # Despite its name, this keeps Ray on the loopback interface on Linux too.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    "RAY_USAGE_STATS_ENABLED": "0",
}


@dataclass(frozen=True)
class FlowerRun:
    """The lifetime of Flower's processes, and each round's traffic."""

    wall_s: float
    round_bytes: list[int]


def run_flower(mode: Literal["simulated", "deployed"], task: Task) -> FlowerRun:
    """Train a task by flat FedAvg in Flower."""
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        EngineJob(
            spec_json=task.spec.canonical_bytes().decode(),
            folder=task.folder,
            model_cache=task.model_cache,
            terms=task.term_overrides,
            clients=1 if TINY else len(select_clients(task, 1)),
        ).write(work)
        start_s = time.monotonic()
        run_process(
            [*_ISOLATED, sys.executable, "-m", "tests.bench._flower", mode],
            os.environ | _ENVIRONMENT | dict.fromkeys((FOLDER_VARIABLE, "RAY_TMPDIR", "FLWR_HOME"), name),
        )
        return FlowerRun(time.monotonic() - start_s, json.loads((work / TRAFFIC_FILE).read_bytes()))


def run_demo(folder: Path | None = None) -> DeploymentReport:
    """Run `collegium demo`, by default in a new folder."""
    layout = RunLayout(folder or make_scratch_folder() / "demo")
    options = [f"--profile={PROFILE.name}", f"--out={layout.folder}", f"--model-cache={add_model()}"]
    program = [sys.executable, "-m", "tests.bench._small_demo"] if TINY else [str(BIN / "collegium")]
    run_process([*program, "demo", *options])
    return DeploymentReport.load(layout.report)


def run_isolated(module: str, *arguments: str) -> None:
    """Run a module of this package as root of new network and PID namespaces."""
    run_process(
        [*_ISOLATED, sys.executable, "-m", f"tests.bench.{module}", *arguments], os.environ | _ENVIRONMENT
    )


def run_process(command: list[str], environment: dict[str, str] | None = None) -> None:
    """Run a command, and show its output only if it fails or is interrupted."""
    with (
        tempfile.TemporaryFile("w+") as log,
        forking.popen(command, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            if exit_code := process.wait(TIMEOUT_S):
                raise subprocess.CalledProcessError(exit_code, command)
        except (subprocess.SubprocessError, KeyboardInterrupt):
            process.kill()
            log.seek(0)
            sys.stderr.write(log.read())
            raise
