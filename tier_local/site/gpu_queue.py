"""The queue for a site's GPUs, which hold one task's model at a time.

Its two file locks are in the site's state folder, and the kernel releases them however a process dies.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from collegium.common.system.files import try_lock
from tier_local.common.devices import DeviceSetting, may_use_gpu
from tier_local.site.idle import evict_idle_models, open_lock
from tier_local.site.policy.schema import ResourceLimits

_GPU_LOCK = "gpu.lock"
"""Held by the process whose model is on the GPUs."""
_NEXT_LOCK = "gpu-next.lock"
"""Held by the process that is next, so that one which has just made room cannot overtake it."""
_POLL_SECONDS = 0.2


class GpuLease:
    """The right to use a site's GPUs. A CPU needs none, because the kernel shares it out."""

    def __init__(self) -> None:
        self._held: ExitStack | None = None

    def acquire(
        self,
        state_folder: Path,
        device: DeviceSetting,
        limits: ResourceLimits,
        check_cancelled: Callable[[], None],
        log: Callable[[str], None],
    ) -> None:
        """Wait until no other work of the site uses its GPUs, and make idle models leave.

        Call this before CUDA starts, which fails on a full GPU.

        Args:
            state_folder: The site's state folder.
            device: The device on which the work will run.
            limits: The policy's limits, which may forbid GPUs.
            check_cancelled: Called while waiting. It must raise when the work is no longer wanted.
            log: Gets one message if there is a wait.
        """
        if self._held is not None or limits.gpu_memory_fraction is None or not may_use_gpu(device):
            return
        state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with ExitStack() as held, open_lock(state_folder / _NEXT_LOCK) as next_lock:
            gpu_lock, has_waited = held.enter_context(open_lock(state_folder / _GPU_LOCK)), False
            while not (try_lock(next_lock) and try_lock(gpu_lock)):
                if not has_waited:
                    log("waiting for the GPU, which other work of this site is using")
                has_waited = True
                check_cancelled()
                evict_idle_models(state_folder)
                time.sleep(_POLL_SECONDS)
            self._held = held.pop_all()

    def close(self) -> None:
        """Let the next process in. Free the model's memory first. Idempotent."""
        if self._held is not None:
            self._held.close()
            self._held = None


def is_gpu_in_use(state_folder: Path) -> bool:
    """Return whether a `GpuLease` of the site is held."""
    if not (state_folder / _GPU_LOCK).exists():
        return False
    with open_lock(state_folder / _GPU_LOCK) as lock:
        return not try_lock(lock)
