"""Compares an API read with an empty FastAPI endpoint, both served by uvicorn with the same settings.

The read is an authenticated request for a final round of four nodes, from the hub's API on SQLite;
the response has a few kilobytes. The baseline returns ``{}`` and has no middleware, authentication or
database. 64 keep-alive clients send requests back to back. The two servers are measured alternately, and the
fastest time slice of each counts.
"""

import sys
import tempfile
from pathlib import Path

from deploy.consortium.deployed.ports import reserve_port
from tests.bench import _empty_app
from tests.bench._http_load import LoadResult, generate_load
from tests.bench._hub import process, served_hub, wait_until_ready
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.orchestrator_double_rig import Rig

CLIENTS = 64
SLICES = 1 if TINY else 5
SLICE_S = 0.2 if TINY else 2.0
ROUND = "/v1/tasks/1/rounds/1"
# All clients share one token, and the rate limit is not what is being measured.
NO_LIMIT = "1000000/second"
MAX_SPREAD = 5.0


def run() -> list[Row]:
    """Return the rows of ``api``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        return _measure(Path(folder))


def _measure(folder: Path) -> list[Row]:
    rig = Rig(folder)
    rig.start_task()
    rig.play_round()
    rig.close()
    port = reserve_port()
    empty = [sys.executable, _empty_app.__file__, str(port)]
    with served_hub(folder, COLLEGIUM_RATE_LIMIT=NO_LIMIT) as hub, process(empty, folder) as running:
        wait_until_ready(f"http://127.0.0.1:{port}/empty", running)
        ours, theirs = list[LoadResult](), list[LoadResult]()
        for _ in range(SLICES + 1):
            theirs.append(generate_load(port, "/empty", {}, CLIENTS, SLICE_S))
            ours.append(generate_load(hub.port, ROUND, hub.headers, CLIENTS, SLICE_S))
    # The first slice of each warms up.
    best = max(ours[1:], key=lambda load: load.per_s)
    baseline = max(theirs[1:], key=lambda load: load.per_s)
    how = (
        f"{best.per_s:.0f} round reads/s, {baseline.per_s:.0f} empty responses/s; "
        f"{CLIENTS} clients, fastest of {SLICES} slices of {SLICE_S:g} s"
    )
    spread = best.p99_s / best.median_s
    latency = f"p99 {1000 * best.p99_s:.1f} ms, median {1000 * best.median_s:.1f} ms in the same slice"
    return [
        Row.without_target("api.read.vs_empty", best.per_s / baseline.per_s, "ratio", how),
        Row.at_most("api.read.p99_over_median", spread, "ratio", MAX_SPREAD, latency),
    ]
