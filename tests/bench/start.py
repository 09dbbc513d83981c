"""Measures the time from starting the hub's API until /readyz succeeds, without torch and flwr.

The best of several starts counts, so the first one fills the bytecode cache. The time of ``import
orchestrator.app`` alone is reported too.
"""

import resource
import sys
import tempfile
import time
from pathlib import Path

from deploy.consortium.deployed.ports import reserve_port
from tests.bench._hub import process, wait_until_ready
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig

STARTS = 1 if TINY else 5
MAX_S = 5.0
BLOCK_IMPORTS = "import sys; sys.modules.update(torch=None, flwr=None); "
SERVE = (
    BLOCK_IMPORTS
    + "sys.argv = ['collegium', 'hub', 'start', '--only=api']\nfrom collegium.cli.main import main; main()"
)
IMPORT = BLOCK_IMPORTS + "import orchestrator.app"
BYTECODE_CACHE = {"PYTHONDONTWRITEBYTECODE": ""}
"""Restores Python's default of caching bytecode."""


def run() -> list[Row]:
    """Return the rows of ``start``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        rig = Rig(Path(folder))
        rig.chain.mine()
        rig.worker.run_once()
        rig.close()
        ready_s = min(_start(Path(folder)) for _ in range(STARTS))
        import_s, processor_s = min(_import(Path(folder)) for _ in range(STARTS))
    how = (
        f"best of {STARTS} starts to /readyz without torch and flwr; "
        f"the import alone {import_s:.2f} s (CPU {processor_s:.2f} s)"
    )
    return [Row.at_most("start.ready_s", ready_s, "s", MAX_S, how)]


def _start(folder: Path) -> float:
    (folder / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    port = reserve_port()
    environment = {
        "COLLEGIUM_MODE": "development",
        "COLLEGIUM_DATABASE_URL": f"sqlite:///{folder}/hub.sqlite3",
        "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
        "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
        "COLLEGIUM_PORT": str(port),
        **BYTECODE_CACHE,
    }
    start_s = time.perf_counter()
    with process([sys.executable, "-c", SERVE], folder, environment) as running:
        wait_until_ready(f"http://127.0.0.1:{port}/readyz", running)
        return time.perf_counter() - start_s


def _import(folder: Path) -> tuple[float, float]:
    """Return the import's wall time and CPU time; a large gap indicates background load."""
    start_s, processor_s = time.perf_counter(), _children_cpu_s()
    with process([sys.executable, "-c", IMPORT], folder, BYTECODE_CACHE) as running:
        if running.wait(60) != 0:
            raise RuntimeError("orchestrator.app cannot be imported without torch and flwr")
        return time.perf_counter() - start_s, _children_cpu_s() - processor_s


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
