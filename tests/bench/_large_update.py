"""Measures the memory of every server process in a round of full fine-tuning with a 2.5 GB update.

Two networks, with two hospitals and with one, propose compressed updates, vote and attest. The hub's API and
worker, Anvil, the SuperLink with its coordinator, the nodes, the NVFlare servers and the sites are real
processes. The sites download and aggregate as usual, but have no model (``_prepared_site``). A quarter of the
update is one tensor, like the embedding matrix of Qwen3-0.6B.

Memory is each process's peak resident set (VmHWM), which includes the pages of mapped files but not the rest
of the page cache. It is read ten times per second. A process that ran before the task counts above what it
had then; one that started later, such as a fork, counts in full. Sites and Anvil are not counted.

``COLLEGIUM_BENCH_UPDATE_MB`` sets another size. The temporary folder needs room for 24 times the size.
"""

import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import numpy as np
import psutil

from contracts.adapter.manifest import Manifest, TensorSpec
from contracts.task import TaskSpec
from tests.bench import _prepared_site
from tests.bench._hub import peak_resident_bytes, resident_bytes
from tests.bench._outer_tier import build_coordinator_environment, start_hub, upload_adapter, write_node
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench.chain import PHASE_S, Consortium, submit_task
from tests.support.federation import SITES, Federation, provision
from tests.support.flower_rig import START_TIMEOUT_S, SUPERLINK, FlowerRig, until
from tests.support.local_world import LocalWorld
from tests.support.task_specs import task_spec
from tier_local.common.network import Network
from tier_local.site.policy.network_policy import build_network_policy

UPDATE_MB = int(os.environ.get("COLLEGIUM_BENCH_UPDATE_MB", 1 if TINY else 2_500))
MAX_MEMORY_MB = 500
SITES_BY_NETWORK = (1, 1) if TINY else (2, 1)
_WIDTH, _LAYERS = 1024, 3 if TINY else 150
_COPIES_ON_DISK = 24
_ROUND = "/v1/tasks/1/rounds/1"
_MB = 1_000_000


class _MemoryPeaks:
    """The highest peak above idle of any one process, for each group of process trees."""

    def __init__(self, roots: Mapping[str, Sequence[int]]) -> None:
        self._roots = {name: [psutil.Process(pid) for pid in pids] for name, pids in roots.items()}
        self._idle_bytes: dict[int, int] = {}
        for _, pid in self._iter_processes():
            with suppress(OSError):
                self._idle_bytes[pid] = resident_bytes(pid)
        self.above_idle_mb = dict.fromkeys(roots, 0.0)

    def sample_for_a_second(self) -> None:
        # Listing the processes costs far more than reading their memory.
        processes = list(self._iter_processes())
        for _ in range(10):
            time.sleep(0.1)
            for name, pid in processes:
                with suppress(OSError, RuntimeError):  # The process has exited.
                    above_mb = (peak_resident_bytes(pid) - self._idle_bytes.get(pid, 0)) / _MB
                    self.above_idle_mb[name] = max(self.above_idle_mb[name], above_mb)

    def _iter_processes(self) -> Iterator[tuple[str, int]]:
        for name, roots in self._roots.items():
            for root in roots:
                yield from ((name, each.pid) for each in (root, *root.children(recursive=True)))


def rows() -> list[Row]:
    """Return the row ``scale.large_update_memory_mb``."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="collegium-bench-")))
        if shutil.disk_usage(folder).free < (needed_mb := _COPIES_ON_DISK * UPDATE_MB) * _MB:
            raise RuntimeError(f"{folder} needs {needed_mb} MB of free space; set TMPDIR to a larger disk")
        hub, rig, federations = _start(stack, folder)
        memory = _MemoryPeaks(
            {
                "hub API": [hub.pids["serve"]],
                "hub worker": [hub.pids["worker"]],
                "SuperLink and coordinator": [rig.daemons[SUPERLINK].pid],
                "nodes": [rig.daemons[node].pid for node in hub.networks],
                "NVFlare servers": [each.processes["server"].pid for each in federations],
            }
        )
        spec, start_s = _store_task(hub, folder), time.monotonic()
        submit_task(hub, 1, spec, rounds=1, proposers=2, voters=3)
        state = _watch(hub, rig, memory)
        elapsed_s, reports = time.monotonic() - start_s, hub.get(f"{_ROUND}/reports")["items"]
        is_stored = hub.session.head(f"/v1/artifacts/{state['aggregate_digest']}").is_success
    standings = [each["standing"] for each in state["proposals"]]
    updates = sum(each["report"]["sites"] for each in reports)
    if (state["phase"], standings, is_stored, updates) != (
        "final",
        ["accepted"] * 2,
        True,
        sum(SITES_BY_NETWORK),
    ):
        raise RuntimeError(f"the round is incomplete: {state}, {reports}")
    peaks = ", ".join(f"{name} {mb:.0f}" for name, mb in memory.above_idle_mb.items())
    how = (
        f"highest peak resident memory above idle of one process, with mapped files: {peaks}; an update has "
        f"{spec.manifest.file_bytes / _MB:,.0f} MB, a quarter in one tensor; the round took "
        f"{elapsed_s:.0f} s, with two networks of sites without a model"
    )
    return [
        Row.at_most(
            "scale.large_update_memory_mb", max(memory.above_idle_mb.values()), "MB", MAX_MEMORY_MB, how
        )
    ]


def _start(stack: ExitStack, folder: Path) -> tuple[Consortium, FlowerRig, list[Federation]]:
    hub = start_hub(stack, folder, len(SITES_BY_NETWORK))
    environment = build_coordinator_environment(hub, folder, str(hub.session.base_url).rstrip("/"))
    federations = [
        _start_federation(stack, LocalWorld(folder / f"network-{number}"), sites)
        for number, sites in enumerate(SITES_BY_NETWORK)
    ]
    rig = stack.enter_context(FlowerRig.running(folder / "flower", environment))
    for (node, member), federation in zip(hub.networks.items(), federations, strict=True):
        file = federation.network_file("network.json")
        hub.policy_digests[node] = build_network_policy(Network.read(file)).digest
        rig.start_node(node, write_node(hub, folder, member, network=json.loads(file.read_bytes())))
    until(lambda: all(each.all_sites_connected() for each in federations), 2 * START_TIMEOUT_S, "the sites")
    until(lambda: all(map(rig.message_handler_pids, hub.networks)), 2 * START_TIMEOUT_S, "the nodes")
    return hub, rig, federations


def _start_federation(stack: ExitStack, world: LocalWorld, sites: int) -> Federation:
    for folder in (world.model_cache, *map(world.hospital, range(1, sites + 1))):
        folder.mkdir(parents=True)
    federation = provision(world, SITES[:sites])
    stack.callback(federation.stop)
    federation.start("server")
    for site in federation.sites:
        _prepared_site.install(federation.kits[site].folder)
        federation.start(site)
    return federation


def _store_task(hub: Consortium, folder: Path) -> TaskSpec:
    total_rows = UPDATE_MB * _MB // (4 * _WIDTH)
    layer_rows = total_rows * 3 // 4 // _LAYERS
    heights = {"embedding": total_rows - _LAYERS * layer_rows} | {
        f"layer.{n:03}": layer_rows for n in range(_LAYERS)
    }
    manifest = Manifest(
        tensors=tuple(TensorSpec(name=name, dtype="F32", shape=(n, _WIDTH)) for name, n in heights.items())
    )
    zeros = ((tensor.name, np.zeros(tensor.shape, np.float32)) for tensor in manifest.tensors)
    return task_spec(
        manifest,
        purpose="Measures the memory for a large update.",
        initial_adapter_digest=upload_adapter(hub, folder, manifest, zeros),
        adapter={"method": "full"},
        compression={"method": "quantized_delta"},
    )


def _watch(hub: Consortium, rig: FlowerRig, memory: _MemoryPeaks) -> Any:
    """Sample memory until the round closes, and return it. Raises as soon as a node's work has failed."""
    deadline_s = time.monotonic() + PHASE_S
    while (state := hub.get(_ROUND)) is None or state["phase"] not in ("final", "rejected", "aborted"):
        absences = hub.get(f"{_ROUND}/absences")["items"] if state else []
        if any(each["cause"] != "not_connected" for each in absences) or time.monotonic() > deadline_s:
            logs = "\n".join(rig.read_log(name)[-3000:] for name in rig.daemons)
            raise RuntimeError(f"the round failed or did not finish in time: {absences}\n{logs}")
        memory.sample_for_a_second()
    return state
