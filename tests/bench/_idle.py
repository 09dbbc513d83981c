"""Measures the CPU use of the demo's consortium while it has no task.

The base model does not matter, because no site loads it. The tiny form has one network instead of four.
"""

import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil
from rich.console import Console

from collegium.common.system.processes import ProcessTree
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.demo import profile
from deploy.demo.cli import new_run_folder
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.consortium import create_demo_consortium

MAX_CORES = 0.05
NETWORKS = profile.NETWORK_NAMES[:1] if TINY else profile.NETWORK_NAMES
SETTLE_S = 0 if TINY else 150
"""Time for the hub to anchor the enrolments' audit rows, and for the nodes to report their sites."""
WINDOW_S = 2 if TINY else 120


def run() -> Iterator[Row]:
    """Yield the row ``inner.idle_cpu_share``."""
    with (
        tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder,
        new_run_folder(Path(folder, "run")) as layout,
        ProcessTree(grace_seconds=5) as tree,
    ):
        tree.mark_children()
        demo = LocalDeployment(layout, console=Console(quiet=True))
        try:
            tiny = replace(profile.TINY, networks=NETWORKS)
            demo.start(create_demo_consortium(tiny, layout, Path(folder, "models")))
            time.sleep(SETTLE_S)
            cores = _measure_cores(demo.hub.supervisor.processes())
            demo.hub.supervisor.check()
        finally:
            demo.hub.close()
    how = (
        f"CPU time of all processes over {WINDOW_S} s: chain, hub and {len(NETWORKS)} nodes, "
        f"each with an NVFlare server and {profile.HOSPITALS_PER_NETWORK} sites; in millicores: "
        + ", ".join(f"{name} {1000 * share:.1f}" for name, share in cores.items())
    )
    yield Row.at_most("inner.idle_cpu_share", sum(cores.values()), "cores", MAX_CORES, how)


def _measure_cores(daemons: Mapping[str, int]) -> dict[str, float]:
    start_s = time.monotonic()
    before_s = {name: _read_tree_cpu_s(pid) for name, pid in daemons.items()}
    time.sleep(WINDOW_S)
    elapsed_s = time.monotonic() - start_s
    return {name: (_read_tree_cpu_s(pid) - before_s[name]) / elapsed_s for name, pid in daemons.items()}


def _read_tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have exited."""
    root, total_s = psutil.Process(pid), 0.0
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s
