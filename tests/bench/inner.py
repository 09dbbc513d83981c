"""Measures inner rounds in a real deployment: overhead, the cost of a failed site, and server memory.

Three federations are provisioned and started in turn, with real server and site processes over TLS on this
machine. Each round is started as a node starts it, through the inner tier's Python API.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import numpy as np

import collegium
from collegium.common.system import forking
from contracts.adapter.manifest import FloatArray, Manifest
from contracts.digests import sha256_digest
from contracts.task.base_model import parse_source
from deploy.demo import icd10
from deploy.demo.run import DEMO_MODEL
from tests.bench import _adapters, _idle, _prepared_site
from tests.bench._inner_monitors import MemoryWatch
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.federation import Federation, provision
from tests.support.local_world import LocalWorld, make_world, write_records
from tests.support.paths import REPOSITORY
from tier_local.common.files import read_spec
from tier_local.common.network import Network
from tier_local.common.report import TrainReport
from tier_local.learning.models import model_cache
from tier_local.nvflare.runners.environment import SITE_ENVIRONMENT
from tier_local.nvflare.runners.participant import get_running_pid
from tier_local.runners import commands

MAX_OVERHEAD_S = 3.0
MAX_MODEL_LOAD_S = 2.0
MAX_ADAPTERS = 3.0
MAX_OVER_DEADLINE_S = 5.0

ROUNDS = 2 if TINY else 4
MEMORY_SITES = 2 if TINY else 16
FAILURE_SITES = 2 if TINY else 4
REPLY_TIMEOUT_S = 45.0 if TINY else 120.0
"""Long enough for the healthy sites to start, train and reply, even while CI runs another benchmark."""
MODEL_CACHE = Path("var/models")
_NETWORKS = ("aurora", "boreas", "cygnus", "draco")
_READY_S = 180.0
_ROUND_TIMEOUT_S = 600.0
_BASELINE_TIMEOUT_S = ROUNDS * _ROUND_TIMEOUT_S
_ADAPTER_BYTES = 2 * _adapters.PAIRS * _adapters.RANK * _adapters.WIDTH * 4


def run() -> Iterator[Row]:
    """Yield the rows of ``inner``."""
    for part in PARTS.values():
        yield from part()


def _in_temporary_folder(measure: Callable[[Path], list[Row]]) -> list[Row]:
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        return measure(Path(folder))


PARTS = {
    "overhead": lambda: _in_temporary_folder(_overhead),
    "frozen_site": lambda: _in_temporary_folder(_frozen_site),
    "server_memory": lambda: _in_temporary_folder(_server_memory),
    "idle": _idle.run,
}


# --- overhead ----------------------------------------------------------------------------------------


def _overhead(folder: Path) -> list[Row]:
    """Compare rounds of the demo's task at two hospitals with the same steps outside a federation."""
    world = make_world(folder) if TINY else _demo_world(folder)
    with ThreadPoolExecutor() as pool:
        baselines = list(pool.map(lambda number: _run_baseline(world, number), (1, 2)))
    steps_s = [max(times) for times in zip(*(each.steps_s for each in baselines), strict=True)]
    walls_s = []
    with _running(world, ("hospital-1", "hospital-2")) as federation:
        network = federation.network_file("network.json")
        for number in range(1, ROUNDS + 1):
            start_s = time.monotonic()
            _train(federation, network, number)
            walls_s.append(time.monotonic() - start_s)
    first_s, *later_s = (wall - steps for wall, steps in zip(walls_s, steps_s, strict=True))
    training = world.spec.training
    summary = ", ".join(f"{wall:.1f} - {steps:.1f}" for wall, steps in zip(walls_s, steps_s, strict=True))
    how = (
        f"median from round 2 of {world.spec.name} ({training.steps} steps of {training.batch_size} "
        f"records in {training.inner_rounds} inner rounds) at two single-threaded sites: the time from the "
        f"node's request to its result, minus that of the same steps in two plain processes: {summary} s"
    )
    return [
        Row.at_most("inner.overhead_s", median(later_s), "s", MAX_OVERHEAD_S, how),
        Row.without_target(
            "inner.first_overhead_s", first_s, "s", "the same for round 1, which starts the standing job"
        ),
        Row.at_most(
            "inner.model_load_s",
            min(each.model_s for each in baselines),
            "s",
            MAX_MODEL_LOAD_S,
            "the base model from the cache, with tokenizer and adapter, ready to train, best of two new "
            f"processes; preceding imports {min(each.imports_s for each in baselines):.1f} s",
        ),
    ]


def _demo_world(folder: Path) -> LocalWorld:
    """Set up the task, the model and the hospitals' records of the demo's first network."""
    MODEL_CACHE.mkdir(parents=True, exist_ok=True)
    world = LocalWorld(folder)
    world.model_cache.symlink_to(MODEL_CACHE.resolve())
    icd10.build(1, folder / "partitions", _NETWORKS, hospitals_per_network=2)
    shutil.copytree(folder / "partitions" / _NETWORKS[0], folder / "data")
    model_cache.add(parse_source(DEMO_MODEL), MODEL_CACHE)
    task = Path(icd10.__file__).with_name("icd10_task.json")
    collegium.Task.load(task, world.model_cache).build(world.spec_file.parent)
    return world


@dataclass(frozen=True)
class _Baseline:
    """Durations in a single process without a federation."""

    imports_s: float
    model_s: float
    steps_s: list[float]


def _run_baseline(world: LocalWorld, hospital: int) -> _Baseline:
    files = [str(world.spec_file), str(world.initial_adapter_file), str(world.model_cache)]
    done = forking.run(
        [
            sys.executable,
            "-m",
            "tests.bench._baseline_steps",
            *files,
            str(world.hospital(hospital)),
            str(ROUNDS),
        ],
        _BASELINE_TIMEOUT_S,
        env=os.environ | SITE_ENVIRONMENT | {"PYTHONPATH": str(REPOSITORY)},
        stderr=subprocess.PIPE,
    )
    _require(done.returncode == 0, done.stderr.decode())
    return _Baseline(**json.loads(done.stdout))


# --- frozen and killed sites -------------------------------------------------------------------------


def _frozen_site(folder: Path) -> list[Row]:
    """Run rounds in which one site is frozen mid-job, frozen beforehand, or killed mid-job."""
    world = make_world(folder)
    _write_site_data(world, FAILURE_SITES)
    sites = tuple(f"hospital-{number}" for number in range(1, FAILURE_SITES + 1))
    site = sites[-1]
    over_s: dict[str, float] = {}
    with _running(world, sites) as federation:
        network = federation.network_file(
            "with-timeout.json", min_sites=FAILURE_SITES - 1, reply_timeout_seconds=REPLY_TIMEOUT_S
        )

        def run_round(what: str, interrupt: signal.Signals | None) -> None:
            progress_file = federation.site_file(site).progress_file
            progress_file.unlink(missing_ok=True)
            start_s = time.monotonic()
            with ThreadPoolExecutor() as pool:
                report = pool.submit(_train, federation, network, len(over_s) + 1)
                if interrupt is not None:
                    _wait_for(progress_file.exists, f"{site} works")
                    federation.freeze(site, interrupt)
            over_s[what] = time.monotonic() - start_s - REPLY_TIMEOUT_S
            _require(report.result().sites_left_out == {site: "no reply"}, f"{site} is the one left out")

        run_round("killed mid-job", signal.SIGKILL)
        # The kit's supervisor survives and restarts the site.
        _wait_for(lambda: federation.connection_count(site) > 1, f"{site} is back")
        if not TINY:
            run_round("frozen mid-job", signal.SIGSTOP)
            run_round("frozen before", None)
            federation.freeze(site, signal.SIGCONT)
        _train(federation, federation.network_file("all.json"), len(over_s) + 1)
    summary = ", ".join(f"{what} {seconds:+.1f} s" for what, seconds in over_s.items())
    how = (
        f"one of {FAILURE_SITES} sites fails and {FAILURE_SITES - 1} must reply within "
        f"{REPLY_TIMEOUT_S:.0f} s; duration of the node's request minus that timeout: {summary}; "
        "the report names the failed site, which takes part again after it recovers"
    )
    return [
        Row.at_most("inner.frozen_site_over_deadline_s", max(over_s.values()), "s", MAX_OVER_DEADLINE_S, how)
    ]


# --- memory ------------------------------------------------------------------------------------------


def _server_memory(folder: Path) -> list[Row]:
    """Measure the server's peak memory with many large adapters, above its memory with tiny ones."""
    world = make_world(folder)
    _write_site_data(world, MEMORY_SITES)
    sites = tuple(f"hospital-{number}" for number in range(1, MEMORY_SITES + 1))
    with _running(world, sites, prepared=True) as federation:
        # The first standing job must be gone before the second one is measured.
        network = federation.network_file("network.json", standing_job_timeout_seconds=1)
        idle_processes, peaks_bytes = len(federation.find_processes("server")), []
        tiny = {f"layer.lora_{factor}.weight": np.eye(11, dtype=np.float32) for factor in "AB"}
        for adapter in (tiny, _adapters.adapter(0)):
            _wait_for(lambda: len(federation.find_processes("server")) == idle_processes, "no job runs")
            _set_adapter(world, adapter)
            with MemoryWatch(federation) as watch:
                _train(federation, network, 1)
            peaks_bytes.append(watch.peak_bytes)
    low, large = peaks_bytes
    adapters = (large - low) / _ADAPTER_BYTES
    how = (
        f"peak resident memory of all server processes during a round ({large / 1e6:.0f} MB), minus that "
        f"with 1 kB adapters ({low / 1e6:.0f} MB), in adapters of {_ADAPTER_BYTES / 1e6:.1f} MB; "
        f"{MEMORY_SITES} sites reply simultaneously over TLS with random adapters and no "
        "model; the adapters take the real path through NVFlare, the controller and the disk"
    )
    return [Row.at_most("inner.server_memory_adapters", adapters, "", MAX_ADAPTERS, how)]


def _set_adapter(world: LocalWorld, adapter: dict[str, FloatArray]) -> None:
    """Make the adapter the task's initial adapter."""
    manifest = Manifest.from_tensors(adapter)
    data = manifest.encode(adapter)
    world.initial_adapter_file.write_bytes(data)
    fields = json.loads(world.spec_file.read_bytes())
    fields |= {"manifest": manifest.model_dump(mode="json"), "initial_adapter_digest": sha256_digest(data)}
    world.spec_file.write_text(json.dumps(fields))


# --- helpers -----------------------------------------------------------------------------------------


@contextmanager
def _running(world: LocalWorld, sites: tuple[str, ...], *, prepared: bool = False) -> Iterator[Federation]:
    """Run a federation and wait for all sites to connect; ``prepared`` sites reply without a model."""
    federation = provision(world, sites)
    if prepared:
        for site in sites:
            _prepared_site.install(federation.kits[site].folder)
    try:
        for name in ("server", *sites):
            federation.start(name)
        _wait_for(lambda: get_running_pid(federation.kits["server"]) is not None, "the server runs")
        _wait_for(federation.all_sites_connected, "all sites are in")
        yield federation
    finally:
        for site in federation.processes:
            federation.freeze(site, signal.SIGCONT)
        federation.stop()


def _write_site_data(world: LocalWorld, sites: int) -> None:
    """Write records for the hospitals beyond the first two."""
    draw = random.Random(6)
    for number in range(3, sites + 1):
        write_records(world.hospital(number) / "train.jsonl", 24, draw)
        write_records(world.hospital(number) / "heldout.jsonl", 8, draw)


def _train(federation: Federation, network_file: Path, round_number: int) -> TrainReport:
    """Run a training round. Each needs its own number, or the sites would reuse their checkpoints."""
    world = federation.world
    job, files = commands.describe_job(
        "train",
        read_spec(world.spec_file),
        world.initial_adapter_file,
        round_number=round_number,
        deadline_unix_s=time.time() + _ROUND_TIMEOUT_S,
        purpose="benchmark",
    )
    return commands.train(Network.read(network_file), job, files, world.folder / "out")


def _wait_for(condition: Callable[[], object], what: str) -> None:
    deadline_s = time.monotonic() + _READY_S
    while not condition():
        _require(time.monotonic() < deadline_s, f"not within {_READY_S:.0f} s: {what}")
        time.sleep(0.02)


def _require(condition: bool, what: str) -> None:
    """Raise unless the condition holds, because a broken scenario gives meaningless results."""
    if not condition:
        raise RuntimeError(what)
