"""Worker processes in which simulated sites work in parallel, each with its own cores and GPU memory.

A site keeps its worker, which holds its state between requests. A job reserves its sites' workers until it
ends, so a worker serves what a single process would, without the other workers' sites. No result therefore
depends on the number of workers, except for a GPU's rounding, which changes with the size of a pass.

Workers run this module. Unlike those of `multiprocessing`, they never import the caller's script.
"""

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext, suppress
from multiprocessing.connection import Connection, wait
from pathlib import Path

from collegium.common.system import forking
from collegium.common.system.garbage_collection import reduce_full_collections
from collegium.common.system.processes import die_with_parent, kill_group
from tier_local.common.compile_cache import IN_PROCESS_COMPILATION
from tier_local.common.devices import count_gpus
from tier_local.common.errors import PROCESS_KILLED_MESSAGE, JobFailedError
from tier_local.common.parallel import count_cores
from tier_local.common.report import Progress
from tier_local.messages import Meta
from tier_local.nvflare.runners.environment import SITE_ENVIRONMENT
from tier_local.runners.in_process import Cancelled, SiteCall
from tier_local.site.cache import SiteCache
from tier_local.site.policy.resources import GPU_SHARE_VARIABLE, VISIBLE_GPUS, measure_free_bytes
from tier_local.site.settings import SiteFile

_PROCESS_BYTES = 2 << 30
"""A worker's memory beside its model and a step: libraries, records and cached activations."""
_CUDA_PROCESS_BYTES = 4 << 30
"""The host's memory for a worker on a GPU, with CUDA's libraries and the compiler."""
_CUDA_CONTEXT_BYTES = 1 << 30
"""A process's GPU memory outside PyTorch's allocator: its context and kernels."""
_ALLOCATOR_OVERHEAD = 1.25
"""The ratio of reserved to allocated GPU memory that a worker must be able to afford."""
_EXIT_TIMEOUT_S = 10.0
_DEADLINE_GRACE_S = 60.0
"""A worker checks the deadline itself, but only between two steps."""


def plan_workers(
    sites: int, threads: int, model_bytes: int, gpu_bytes: int | None = None
) -> list[dict[str, str]]:
    """Return the environment variables of each worker that fits this machine. There is at least one.

    Args:
        sites: The number of sites, beyond which workers would be idle.
        threads: The CPU threads of one worker.
        model_bytes: The memory that the model and a training step take on a CPU.
        gpu_bytes: The same on a GPU, which as many workers share as fit. None gives each worker its own GPU.
    """
    import torch

    count, variables = min(sites, count_cores() // threads), {"OMP_NUM_THREADS": str(threads)}
    if gpus := torch.cuda.device_count():
        names = os.environ[VISIBLE_GPUS].split(",") if VISIBLE_GPUS in os.environ else range(gpus)
        own = [variables | {VISIBLE_GPUS: str(name)} for name in names[: max(1, min(count, gpus))]]
        count = min(count, measure_free_bytes() // _CUDA_PROCESS_BYTES)
        return own if gpu_bytes is None or count <= gpus else _share_gpus(own, count, gpu_bytes)
    return [variables] * max(1, min(count, measure_free_bytes() // (_PROCESS_BYTES + model_bytes)))


def _share_gpus(gpus: Sequence[dict[str, str]], max_workers: int, gpu_bytes: int) -> list[dict[str, str]]:
    """Spread workers over GPUs, given by their variables, and divide each one's free memory evenly."""
    import torch

    try:
        torch.cuda.empty_cache()
        memories = [torch.cuda.mem_get_info(index) for index in range(len(gpus))]
    except RuntimeError:
        # The GPU is full or broken, which the site that gets it will explain.
        return list(gpus)
    worker_bytes = int(_ALLOCATOR_OVERHEAD * gpu_bytes) + _CUDA_CONTEXT_BYTES
    capacities = [max(1, free_bytes // worker_bytes) for free_bytes, _ in memories]
    places = sorted((turn, index) for index, capacity in enumerate(capacities) for turn in range(capacity))
    indices, workers = [index for _, index in places[:max_workers]], []
    for index in indices:
        (free_bytes, total_bytes), sharers = memories[index], indices.count(index)
        share = (free_bytes / sharers - _CUDA_CONTEXT_BYTES) / total_bytes
        # Each would otherwise start a compiling process for every core.
        limits = {GPU_SHARE_VARIABLE: str(share), **IN_PROCESS_COMPILATION} if sharers > 1 else {}
        workers.append(gpus[index] | limits)
    return workers


def preload_workers(threads: int) -> AbstractContextManager[None]:
    """Import the workers' libraries on a spare core, so that a `SitePool` in this context starts at once.

    Args:
        threads: The CPU threads of one worker.
    """
    # On a GPU, some of these libraries initialize CUDA, which a fork then cannot use.
    if count_gpus() or count_cores() < 2 * threads:
        return nullcontext()
    environment = _build_environment({"OMP_NUM_THREADS": str(threads)})
    return forking.fork_server([__name__, "tier_local.learning.training.learner"], environment)


class SitePool:
    """`SiteHost` with worker processes, each of which loads the model. Thread-safe.

    The workers end when the pool is closed, or with the thread that created it.

    Args:
        workers: Each worker's additional environment variables.
    """

    def __init__(self, workers: Sequence[Mapping[str, str]]) -> None:
        self._workers = [_Worker(each) for each in workers]
        self._assigned: dict[Path, _Worker] = {}
        self._assignment_lock = threading.Lock()

    @contextmanager
    def reserve(self, sites: Iterable[SiteFile]) -> Iterator[None]:
        """Wait until no other job uses these sites' workers, and keep others out during the block."""
        with self._assignment_lock:
            needed = {self._select_worker(site) for site in sites}
        with ExitStack() as locks:
            # In a fixed order, so that no two jobs wait for each other.
            for worker in filter(needed.__contains__, self._workers):
                locks.enter_context(worker.lock)
            yield

    def serve(
        self, calls: Sequence[SiteCall], on_progress: Callable[[str, Progress], None]
    ) -> Iterator[Meta]:
        """Have reserved sites work at the same time, and yield their responses once all have finished.

        Raises:
            JobFailedError: A worker has died.
            Cancelled: The deadline passed.
        """
        queues, results = defaultdict[Connection, list[SiteCall]](list), dict[str, Meta | Cancelled]()
        for call in calls:
            queues[self._select_worker(call.site).connection].append(call)
        for connection, queue in queues.items():
            # A dead worker is reported below.
            with suppress(ConnectionError):
                connection.send(queue)
        while busy := [connection for connection, queue in queues.items() if queue]:
            ready = wait(busy, _DEADLINE_GRACE_S)
            if not ready and time.time() > calls[0].deadline_unix_s:
                self.close()
                raise Cancelled("the deadline has passed, and a worker does not respond")
            for connection in filter(ready.__contains__, busy):
                site = queues[connection][0].site.site
                try:
                    message = connection.recv()
                except (EOFError, OSError):
                    raise JobFailedError(f"site {site}: {PROCESS_KILLED_MESSAGE}") from None
                if isinstance(message, Progress):
                    on_progress(site, message)
                else:
                    results[site] = message
                    del queues[connection][0]
        for call in calls:
            if isinstance(result := results[call.site.site], Cancelled):
                raise result
            yield result

    def close(self) -> None:
        """End the workers, which makes running jobs fail. Idempotent."""
        for worker in self._workers:
            worker.process.terminate()
        for worker in self._workers:
            try:
                worker.process.wait(_EXIT_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                kill_group(worker.process)

    def _select_worker(self, site: SiteFile) -> "_Worker":
        next_worker = self._workers[len(self._assigned) % len(self._workers)]
        return self._assigned.setdefault(site.state_folder, next_worker)


class _Worker:
    def __init__(self, variables: Mapping[str, str]) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            self.process = forking.popen(
                [sys.executable, "-P", "-m", __name__, str(os.getpid())],
                env=_build_environment(variables),
                stdin=theirs.fileno(),
                # Ctrl-C then reaches only the caller, which closes the pool.
                start_new_session=True,
            )
        self.connection, self.lock = Connection(ours.detach()), threading.Lock()


def _build_environment(variables: Mapping[str, str]) -> dict[str, str]:
    return {**SITE_ENVIRONMENT, **os.environ, **variables}


def _run_worker(parent_pid: int) -> None:
    # Exit through `SystemExit`, so that the cache deletes plugin trainers' copies of the records.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    die_with_parent(parent_pid)
    reduce_full_collections()
    # A plugin's process must not inherit the connection.
    connection = Connection(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    with closing(SiteCache()) as cache, suppress(EOFError, ConnectionError):
        while True:
            for call in connection.recv():
                try:
                    connection.send(call.serve(cache, connection.send))
                except Cancelled as cancelled:
                    connection.send(cancelled)


if __name__ == "__main__":
    _run_worker(int(sys.argv[1]))
