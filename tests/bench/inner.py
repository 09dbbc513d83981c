"""Measures inner rounds in a real deployment: overhead, the cost of a failed site, and server memory.

Three federations are provisioned and started in turn, with real server and site processes over TLS on this
machine. Each round is started as a node starts it, with ``python -m tier_local train``.
"""

import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest
from contracts.digests import sha256_digest
from contracts.task.base_model import parse_source
from deploy.demo import icd10
from deploy.demo.custom_data import DEMO_MODEL
from tests.bench import _adapters
from tests.bench._inner_monitors import MemoryWatch, RoundWatch
from tests.bench._rows import Row
from tests.support.federation import Federation, provision
from tests.support.local_world import REPOSITORY, LocalWorld, make_world, start, write_records
from tests.support.local_world import run as run_command
from tier_local.runners.participant import get_running_pid
from tier_local.training import model_cache

MAX_OVERHEAD_S = 15.0
MAX_MODEL_LOAD_S = 2.0
MAX_ADAPTERS = 3.0
MAX_OVER_DEADLINE_S = 5.0

ROUNDS = 3
MEMORY_SITES = 16
FAILURE_SITES = 4
REPLY_TIMEOUT_S = 60.0
"""Long enough for the healthy sites, which share two cores, to start, train and reply."""
MODEL_CACHE = Path("var/models")
_NETWORKS = ("aurora", "boreas", "cygnus", "draco")
_READY_S = 180.0
_ADAPTER_BYTES = 2 * _adapters.PAIRS * _adapters.RANK * _adapters.WIDTH * 4


def run() -> Iterator[Row]:
    """Yield the rows of ``inner``."""
    for measure in (_overhead, _frozen_site, _server_memory):
        with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
            yield from measure(Path(folder))


# --- overhead ----------------------------------------------------------------------------------------


def _overhead(folder: Path) -> list[Row]:
    """Compare rounds of the demo's task at two hospitals with the same steps in a single process."""
    world = _demo_world(folder)
    baselines = [_run_baseline(world) for _ in range(ROUNDS)]
    with _running(world, ("hospital-1", "hospital-2")) as federation:
        # The first round warms up bytecode and the page cache.
        rounds = [_watched_round(federation, f"overhead-{number}") for number in range(ROUNDS + 1)][1:]
    steps_s = min(sum(each.steps_s) for each in baselines)
    training = world.spec.training
    model_s = min(each.model_s for each in baselines)
    fastest = min(rounds, key=lambda each: each.wall_s)
    parts = ", ".join(f"{name} {seconds:.2f}" for name, seconds in fastest.parts_s.items())
    summary = ", ".join(f"{each.wall_s:.1f}" for each in rounds)
    how = (
        f"best of {ROUNDS} rounds of the demo's task (SmolLM2-135M, {training.steps} steps of "
        f"{training.batch_size} records) at two single-threaded sites, {fastest.wall_s:.1f} s, "
        f"minus the pure training time, which is the lower of {steps_s:.1f} s (both sites' steps in one "
        f"process with two threads, best of {ROUNDS}) and {fastest.steps_s:.1f} s (that round's slowest "
        f"site); all rounds: {summary} s; stages of the best round, in s: {parts}"
    )
    return [
        Row.at_most(
            "inner.overhead_s", fastest.wall_s - min(steps_s, fastest.steps_s), "s", MAX_OVERHEAD_S, how
        ),
        Row.at_most(
            "inner.model_load_s",
            model_s,
            "s",
            MAX_MODEL_LOAD_S,
            f"SmolLM2-135M from the cache, with tokenizer and adapter, ready to train, best of {ROUNDS} new "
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
    done = run_command(
        *("init-adapter", "--draft", str(task), "--model-cache", str(world.model_cache)),
        *("--out", str(world.spec_file.parent)),
    )
    _require(done.returncode == 0, done.stderr)
    return world


@dataclass(frozen=True)
class _Baseline:
    """Durations in a single process without a federation."""

    imports_s: float
    model_s: float
    steps_s: list[float]


def _run_baseline(world: LocalWorld) -> _Baseline:
    files = [str(world.spec_file), str(world.initial_adapter_file), str(world.model_cache), "2"]
    folders = [str(world.hospital(number)) for number in (1, 2)]
    done = subprocess.run(
        [sys.executable, "-m", "tests.bench._baseline_steps", *files, *folders],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        check=False,
    )
    _require(done.returncode == 0, done.stderr)
    return _Baseline(**json.loads(done.stdout))


@dataclass(frozen=True)
class _Round:
    """Timings of one round."""

    wall_s: float
    steps_s: float
    """Duration of all steps at the slowest site."""
    parts_s: dict[str, float]


def _watched_round(federation: Federation, purpose: str) -> _Round:
    with RoundWatch(federation) as watch:
        command = _start_round(federation, purpose, federation.network_file("network.json"))
        _require(command.wait() == 0, command)
        watch.ended()
    steps = federation.world.spec.training.steps
    # The first step cannot be timed from outside, so extrapolate from the others.
    return _Round(watch.wall_s, watch.steps_s * steps / (steps - 1), watch.parts_s())


# --- frozen and killed sites -------------------------------------------------------------------------


def _frozen_site(folder: Path) -> list[Row]:
    """Run rounds in which one of four sites is frozen mid-job, frozen beforehand, or killed mid-job."""
    world = make_world(folder)
    _write_site_data(world, FAILURE_SITES)
    sites = tuple(f"hospital-{number}" for number in range(1, FAILURE_SITES + 1))
    frozen, killed = sites[2], sites[3]
    over_s: dict[str, float] = {}
    with _running(world, sites) as federation:
        network = federation.network_file(
            "with-timeout.json", min_sites=FAILURE_SITES - 1, reply_timeout_seconds=REPLY_TIMEOUT_S
        )

        def measure(what: str, site: str, act: Callable[[], object] | None) -> None:
            progress_file = federation.site_file(site).progress_file
            progress_file.unlink(missing_ok=True)
            start_s = time.monotonic()
            command = _start_round(federation, what.replace(" ", "-"), network)
            if act is not None:
                _wait_for(progress_file.exists, f"{site} works")
                act()
            _require(command.wait() == 0, command)
            over_s[what] = time.monotonic() - start_s - REPLY_TIMEOUT_S
            _require(_left_out(federation, what) == {site: "no reply"}, f"{site} is the one left out")

        measure("frozen mid-job", frozen, lambda: federation.freeze(frozen))
        measure("frozen before", frozen, None)
        federation.freeze(frozen, signal.SIGCONT)
        measure("killed mid-job", killed, lambda: federation.freeze(killed, signal.SIGKILL))
        # The kit's supervisor survives and restarts the site.
        _wait_for(lambda: federation.connection_count(killed) > 1, f"{killed} is back")
        again = _start_round(federation, "all-are-back", federation.network_file("all.json"))
        _require(again.wait() == 0, again)
    summary = ", ".join(f"{what} {seconds:+.1f} s" for what, seconds in over_s.items())
    how = (
        f"one of {FAILURE_SITES} sites fails and {FAILURE_SITES - 1} must reply within "
        f"{REPLY_TIMEOUT_S:.0f} s; duration of the node's command minus that timeout: {summary}; "
        "the report names the failed site, which takes part again after it recovers"
    )
    return [
        Row.at_most("inner.frozen_site_over_deadline_s", max(over_s.values()), "s", MAX_OVER_DEADLINE_S, how)
    ]


def _left_out(federation: Federation, what: str) -> dict[str, str]:
    report = json.loads((_out(federation, what.replace(" ", "-")) / "report.json").read_bytes())
    found: dict[str, str] = report["sites_left_out"]
    return found


# --- memory ------------------------------------------------------------------------------------------


def _server_memory(folder: Path) -> list[Row]:
    """Measure the server's peak memory with 16 large adapters, above its peak with tiny ones."""
    world = make_world(folder)
    _write_site_data(world, MEMORY_SITES)
    sites = tuple(f"hospital-{number}" for number in range(1, MEMORY_SITES + 1))
    with _running(world, sites, prepared=True) as federation:
        peaks: dict[str, MemoryWatch] = {}
        tiny = {f"layer.lora_{factor}.weight": np.eye(11, dtype=np.float32) for factor in "AB"}
        # The first round warms up whatever the server loads once.
        for name, adapter in (("first", tiny), ("tiny", tiny), ("large", _adapters.adapter(0))):
            _set_adapter(world, adapter)
            with MemoryWatch(federation) as peaks[name]:
                command = _start_round(federation, name, federation.network_file("network.json"))
                _require(command.wait() == 0, command)
    large, low = peaks["large"], peaks["tiny"]
    adapters = (large.peak_while_aggregating_bytes - low.peak_while_aggregating_bytes) / _ADAPTER_BYTES
    at_any_time = (large.peak_bytes - low.peak_bytes) / _ADAPTER_BYTES
    how = (
        "peak resident memory of all server processes from sending the task to the end "
        f"of aggregation ({large.peak_while_aggregating_bytes / 1e6:.0f} MB), minus that with 1 kB adapters "
        f"({low.peak_while_aggregating_bytes / 1e6:.0f} MB), in adapters of {_ADAPTER_BYTES / 1e6:.1f} MB; "
        f"over the whole round, including job submission and result packaging, {at_any_time:.1f}; "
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
            resources = federation.kits[site].folder / "local" / "resources.json"
            # A sandboxed site cannot read the tests, but NVFlare imports from this folder of its kit.
            (custom := resources.with_name("custom")).mkdir(exist_ok=True)
            shutil.copy(Path(__file__).with_name("_prepared_site.py"), custom)
            fields = json.loads(resources.read_bytes())
            for component in fields["components"]:
                if component["id"] == "process_launcher":
                    component["path"] = "_prepared_site.Launcher"
            resources.write_text(json.dumps(fields))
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


def _start_round(federation: Federation, purpose: str, network_file: Path) -> "subprocess.Popen[str]":
    """Start a training round as a node does."""
    arguments = federation.world.job("train", _out(federation, purpose), "--purpose", purpose)
    arguments[arguments.index("--network") + 1] = str(network_file)
    return start(arguments)


def _out(federation: Federation, purpose: str) -> Path:
    return federation.world.folder / "out" / purpose


def _wait_for(condition: Callable[[], object], what: str) -> None:
    deadline_s = time.monotonic() + _READY_S
    while not condition():
        _require(time.monotonic() < deadline_s, f"not within {_READY_S:.0f} s: {what}")
        time.sleep(0.02)


def _require(condition: bool, what: "str | subprocess.Popen[str]") -> None:
    """Raise unless the condition holds, because a broken scenario gives meaningless results."""
    if not condition:
        raise RuntimeError(
            what if isinstance(what, str) else (what.stderr and what.stderr.read()) or "it failed"
        )
