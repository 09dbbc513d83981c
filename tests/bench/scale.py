"""Measures memory, traffic and time with large adapters and models. ``PARTS`` lists the scenarios.

The part ``hub`` measures the hub in a round of 4 proposers and 8 voters with 336 MB adapters. The hub's API,
the worker, Anvil, the SuperLink with its coordinator, and eight nodes all run as real processes. The
adapter is float32 LoRA of rank 32 on all linear layers of Mistral 7B. Nothing is trained: each network's
inner tier is ``_scale_network``. The benchmark needs about 30 GB of disk.

Memory is peak resident memory (VmHWM), including mapped files. The coordinator is forked, so its idle memory
is that of its parent process. Traffic is counted by a TCP proxy between each node and the hub's two ports.
"""

import math
import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import psutil

from contracts.adapter.manifest import Manifest, TensorSpec
from contracts.task import TaskSpec
from tests.bench import _large_model, _large_update
from tests.bench._hub import peak_resident_bytes, resident_bytes
from tests.bench._outer_tier import build_coordinator_environment, start_hub, upload_adapter, write_node
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench.chain import Consortium, submit_task
from tests.support.flower_rig import START_TIMEOUT_S, SUPERLINK, FlowerRig, until
from tests.support.task_specs import task_spec

PROPOSERS, VOTERS = (2, 3) if TINY else (4, 8)
MAX_MEMORY_MB = 300
DEADLINE_S = 1_800.0
RANK, BLOCKS = (4, 1) if TINY else (32, 32)
WIDTHS = {
    "q_proj": (4096, 4096),
    "k_proj": (4096, 1024),
    "v_proj": (4096, 1024),
    "o_proj": (4096, 4096),
    "gate_proj": (4096, 14336),
    "up_proj": (4096, 14336),
    "down_proj": (14336, 4096),
}
"""Inputs and outputs of a block's linear layers (Jiang et al. 2023, arXiv:2310.06825)."""
_MB = 1e6


@dataclass
class CountingProxy:
    """A TCP proxy's URL and its byte counters."""

    url: str
    in_bytes: int = 0
    out_bytes: int = 0


def run() -> Iterator[Row]:
    """Yield the rows of ``scale``."""
    for part in PARTS.values():
        yield from part()


def _measure_hub() -> list[Row]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="collegium-bench-")))
        hub = start_hub(stack, folder, VOTERS)
        api_port = hub.session.base_url.port or 0
        coordinator_proxy = stack.enter_context(_counting_proxy(api_port))
        rig = stack.enter_context(
            FlowerRig.running(
                folder / "flower", build_coordinator_environment(hub, folder, coordinator_proxy.url)
            )
        )
        to_api = {node: stack.enter_context(_counting_proxy(api_port)) for node in hub.networks}
        to_link = {node: stack.enter_context(_counting_proxy(rig.port)) for node in hub.networks}
        for node, network in hub.networks.items():
            config = write_node(
                hub,
                folder,
                network,
                inner_backend="tests.bench._scale_network:ScaleBackend",
                network={"step": 0.1 + network.value / 1e6},
            )
            rig.start_node(node, config, hub_url=to_api[node].url, superlink_url=to_link[node].url)
        until(lambda: all(map(rig.message_handler_pids, hub.networks)), 4 * START_TIMEOUT_S, "the nodes")

        starter = rig.daemons[SUPERLINK].pid
        (superlink,) = psutil.Process(starter).children()
        idle = {name: resident_bytes(pid) for name, pid in (hub.pids | {"coordinator": starter}).items()}
        idle_link_bytes = resident_bytes(superlink.pid)
        spec = _store_task(hub, folder)
        start_s = time.monotonic()
        submit_task(hub, 1, spec, rounds=1, proposers=PROPOSERS, voters=VOTERS)
        coordinator_bytes, proposers = _watch(hub, rig)
        elapsed_s = time.monotonic() - start_s
        peaks = {name: peak_resident_bytes(pid) for name, pid in hub.pids.items()} | {
            "coordinator": coordinator_bytes
        }
        link_bytes = peak_resident_bytes(superlink.pid)

    above_mb = {name: (peaks[name] - idle[name]) / _MB for name in peaks}
    adapter_bytes = spec.manifest.file_bytes
    # A network needs the parent, and every proposal that is not its own.
    copies = [
        max(proxy.in_bytes, proxy.out_bytes / (1 + PROPOSERS - (node in proposers))) / adapter_bytes
        for node, proxy in to_api.items()
    ]
    return [
        Row.at_most(
            "scale.hub_memory_mb",
            sum(above_mb.values()),
            "MB",
            MAX_MEMORY_MB,
            "sum of peaks above idle: " + ", ".join(f"{name} {mb:.0f}" for name, mb in above_mb.items()),
        ),
        Row.at_most(
            "scale.superlink_memory_mb",
            link_bytes / _MB,
            "MB",
            MAX_MEMORY_MB,
            f"peak; idle {idle_link_bytes / _MB:.0f}; traffic {_traffic(*to_link.values())}",
        ),
        Row.at_most(
            "scale.bytes_through_hub",
            round(max(copies), 2),
            "",
            1,
            "transfers per adapter that a network uploads or needs, for the worst network; "
            f"an adapter has {adapter_bytes / _MB:.0f} MB; all networks {_traffic(*to_api.values())}; "
            f"coordinator (local) {_traffic(coordinator_proxy)}; the round took {elapsed_s:.0f} s",
        ),
    ]


PARTS = {"hub": _measure_hub, "large_update": _large_update.rows, "large_model": _large_model.rows}


def _traffic(*proxies: CountingProxy) -> str:
    in_mb, out_mb = (
        sum(each.in_bytes for each in proxies) / _MB,
        sum(each.out_bytes for each in proxies) / _MB,
    )
    return f"{in_mb:,.1f} MB in, {out_mb:,.1f} MB out"


def _watch(hub: Consortium, rig: FlowerRig) -> tuple[int, list[str]]:
    """Wait until the round is final and complete; return the coordinator's peak memory and the proposers."""
    peak_bytes, deadline_s = 0, time.monotonic() + DEADLINE_S
    while (state := hub.get("/v1/tasks/1/rounds/1")) is None or state["phase"] not in (
        "final",
        "rejected",
        "aborted",
    ):
        for pid in rig.coordinator_pids():
            with suppress(OSError, RuntimeError):
                peak_bytes = max(peak_bytes, peak_resident_bytes(pid))
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"the round did not finish in time:\n{rig.read_log(SUPERLINK)[-4000:]}")
        time.sleep(0.5)
    accepted = sum(proposal["standing"] == "accepted" for proposal in state["proposals"])
    revealed = sum(vote["revealed"] for vote in state["votes"])
    is_stored = hub.session.head(f"/v1/artifacts/{state['aggregate_digest']}").is_success
    if (state["phase"], accepted, revealed, is_stored) != ("final", PROPOSERS, VOTERS, True):
        raise RuntimeError(f"the round is incomplete: {state}")
    return peak_bytes, state["proposers"]


def _store_task(hub: Consortium, folder: Path) -> TaskSpec:
    shapes = {
        f"layers.{block}.{module}.lora_{factor}.weight": shape
        for block in range(BLOCKS)
        for module, (inputs, outputs) in WIDTHS.items()
        for factor, shape in (("A", (RANK, inputs)), ("B", (outputs, RANK)))
    }
    manifest = Manifest(
        tensors=tuple(TensorSpec(name=name, dtype="F32", shape=shapes[name]) for name in sorted(shapes))
    )
    random = np.random.default_rng(1)
    tensors = ((name, random.random(shape, np.float32) / math.sqrt(4096)) for name, shape in shapes.items())
    digest = upload_adapter(hub, folder, manifest, tensors)
    return task_spec(manifest, purpose="Measures the hub.", initial_adapter_digest=digest)


@contextmanager
def _counting_proxy(to_port: int) -> Iterator[CountingProxy]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        proxy, counting = CountingProxy(f"http://127.0.0.1:{server.getsockname()[1]}"), threading.Lock()

        def forward(source: socket.socket, target: socket.socket, counter: str) -> None:
            with suppress(OSError):
                while data := source.recv(1 << 20):
                    with counting:
                        setattr(proxy, counter, getattr(proxy, counter) + len(data))
                    target.sendall(data)
            with suppress(OSError):
                target.shutdown(socket.SHUT_RDWR)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    near, _ = server.accept()
                    far = socket.create_connection(("127.0.0.1", to_port))
                    for way in ((near, far, "in_bytes"), (far, near, "out_bytes")):
                        way[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        threading.Thread(target=forward, args=way, daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        yield proxy
