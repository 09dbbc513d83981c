"""Runs `collegium demo`, and reports its memory, CPU time, process launches and the accuracy of its model."""

import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from deploy.consortium.deployed.report import DeploymentReport
from tests.bench._engines import run_demo
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, make_scratch_folder
from tier_local.learning.evaluation.results import FEDERATED
from tier_local.learning.run_file import RUN_FILE

_MEMORY_INTERVAL_S = 10.0 if TINY else 2.0
_LAUNCH_INTERVAL_S = 0.2 if TINY else 0.02
_HOSPITALS = "site_jobs"
_KINDS = {
    _HOSPITALS: r"nvflare\.job_process .*/federation/hospital",
    "server_jobs": r"nvflare\.job_process",
    "site_parents": r"nvflare\.main_process .*/federation/hospital|hospital start",
    "servers": r"nvflare\.main_process|tier_local serve",
    "node_workers": r"supernode\.message_process",
    "reporters": r"report-status|system\.spawned .*node\.toml",
    "signers": r"tier_global\.daemon signer",
    "supernodes": r"supernode\.daemon",
    "superlink": r"superlink\.daemon",
    "coordinators": r"tier_global\.flower\.superlink",
    "hub_worker": r"hub start --only worker",
    "hub_api": r"hub start --only api",
    "chain": r"/anvil ",
    "fork_servers": r"fork server",
    "demo": r"(collegium|_small_demo) demo",
    "others": "",
}
"""Each kind of process, and a pattern of its command line. The first match counts."""


@dataclass
class _Usage:
    """What this process's descendants have used."""

    launches: list[Counter[str]] = field(default_factory=lambda: [Counter()])
    """By kind: until the first round's end, in each further round, and afterwards."""
    cpu_s: dict[str, float] = field(default_factory=dict)
    """By kind, until the last round's end."""


def run() -> Iterator[Row]:
    """Yield the rows of one run."""
    folder, rounds = make_scratch_folder() / "demo", PROFILE.terms["rounds"]
    with ThreadPoolExecutor() as pool:
        demo = pool.submit(run_demo, folder)
        memory = pool.submit(_watch_memory, demo)
        usage = _watch_rounds(demo, folder / RUN_FILE)
    test_set, peak_mb = demo.result().test_set, memory.result()
    how = f"peak sum of PSS, sampled every {_MEMORY_INTERVAL_S:g} s; in MB: {dict(peak_mb.most_common())}"
    yield Row.at_most("demo.memory_gb", peak_mb.total() / 1e3, "GB", 7, how)
    accuracy = test_set.models[FEDERATED]["accuracy"]
    how = f"{test_set.records} test records; 95% interval {accuracy.low:.3f} to {accuracy.high:.3f}"
    yield Row.at_least("demo.accuracy", accuracy.value, "share", 0.74, how)
    # The first round starts what stays. The tiny form has no other.
    launches = max(usage.launches[1:rounds] or usage.launches, key=Counter.total)
    how = f"the most after round 1, sampled every {_LAUNCH_INTERVAL_S:g} s: {dict(launches)}"
    yield Row.at_most("demo.launches_per_round", launches.total(), "", 10, how)
    total_s = sum(usage.cpu_s.values())
    how = f"all but the sites' job processes, of {total_s:.0f} CPU-s from the start until round {rounds} ends"
    yield Row.at_most("demo.overhead_share", 1 - usage.cpu_s[_HOSPITALS] / total_s, "share", 0.30, how)
    for kind, cpu_s in usage.cpu_s.items():
        yield Row.without_target(f"demo.cpu_s.{kind}", cpu_s, "s", "with its children that have ended")


def _watch_rounds(demo: Future[DeploymentReport], run_file: Path) -> _Usage:
    """Follow this process's descendants until the demo ends. It records each round in `run_file`."""
    usage, known = _Usage(), set(psutil.pids())
    while not demo.done():
        earlier, known = known, set(psutil.pids())
        for pid in known - earlier:
            with suppress(psutil.NoSuchProcess):
                if psutil.Process() in (process := psutil.Process(pid)).parents():
                    usage.launches[-1][_classify(process)] += 1
        if run_file.exists() and len(json.loads(run_file.read_bytes())["rounds"]) >= len(usage.launches):
            usage.launches.append(Counter())
            usage.cpu_s = _measure_cpu_s()
        time.sleep(_LAUNCH_INTERVAL_S)
    return usage


def _classify(process: psutil.Process) -> str:
    command = " ".join(process.cmdline())
    return next(kind for kind, pattern in _KINDS.items() if re.search(pattern, command))


def _measure_cpu_s() -> dict[str, float]:
    """Return the CPU time of this process's descendants by kind. An ended one counts for its parent."""
    cpu_s = dict.fromkeys(_KINDS, 0.0)
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            cpu_s[_classify(process)] += (
                times.user + times.system + times.children_user + times.children_system
            )
    return cpu_s


def _watch_memory(demo: Future[DeploymentReport]) -> Counter[str]:
    """Return the proportional set size of this process's descendants at its peak, in MB by kind."""
    peak = Counter[str]()
    while wait([demo], _MEMORY_INTERVAL_S).not_done:
        sizes = Counter[str]()
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                sizes[_classify(process)] += round(process.memory_full_info().pss / 1e6)
        peak = max(peak, sizes, key=Counter.total)
    return peak
