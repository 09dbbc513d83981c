"""A hospital's disk, memory, GPUs, privacy budget and clock, for its status and its metrics."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal

import psutil
from pydantic import BaseModel

from collegium.common.system.checks import MIN_FREE_BYTES
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S
from tier_local.common.devices import may_use_gpu
from tier_local.common.errors import PolicyRefusalError
from tier_local.hospital.hospital import Hospital
from tier_local.site.offers import InboxState

_MIN_FREE_MEMORY_SHARE = 0.05
_MIN_FREE_BUDGET_SHARE = 0.1
_GPU_QUERY = ("nvidia-smi", "--query-gpu=name,memory.free,memory.total", "--format=csv,noheader,nounits")
_GPU_TIMEOUT_S = 5
_GIB = 1 << 30

WarningCode = Literal[
    "low_disk", "low_memory", "gpu_unknown", "low_privacy_budget", "privacy_budget_unknown", "wrong_clock"
]


class Capacity(BaseModel):
    """The free and the total size of a disk or a memory."""

    free_bytes: int
    total_bytes: int

    def __str__(self) -> str:
        return f"{self.free_bytes / _GIB:.1f} of {self.total_bytes / _GIB:.1f} GiB free"


class Gpu(Capacity):
    """A GPU and its memory."""

    name: str


class BudgetUse(BaseModel):
    """The most that all tasks have spent of one patient's ε, and the policy's limit."""

    spent: float
    limit: float


class Resources(BaseModel):
    """What a site can run out of, on its own machine. Remote workers are not included.

    `disk` is the fullest one that the site writes to. `gpus` is null if the site uses a GPU, but `nvidia-smi`
    cannot describe it. `epsilon` is null if the policy or the egress log is unusable or out of date.
    `clock_ahead_s` is relative to the consortium's time at the last contact, and null before the first.
    """

    disk: Capacity
    memory: Capacity
    gpus: list[Gpu] | None
    epsilon: BudgetUse | None
    clock_ahead_s: int | None

    def list_warnings(self) -> list[WarningCode]:
        """Return what needs attention, although the site may still work."""
        memory, epsilon = self.memory, self.epsilon
        found: dict[WarningCode, bool] = {
            "low_disk": self.disk.free_bytes < MIN_FREE_BYTES,
            "low_memory": memory.free_bytes < _MIN_FREE_MEMORY_SHARE * memory.total_bytes,
            "gpu_unknown": self.gpus is None,
            "low_privacy_budget": bool(
                epsilon and epsilon.spent > (1 - _MIN_FREE_BUDGET_SHARE) * epsilon.limit
            ),
            "privacy_budget_unknown": epsilon is None,
            "wrong_clock": abs(self.clock_ahead_s or 0) > CLOCK_SKEW_WARNING_S,
        }
        return [code for code, applies in found.items() if applies]

    def describe(self) -> Iterator[str]:
        """Yield lines for a terminal."""
        yield f"disk: {self.disk}; memory: {self.memory}"
        yield from (f"GPU {each.name}: {each}" for each in self.gpus or ())
        if self.epsilon is not None:
            yield f"privacy budget: ε {self.epsilon.spent:.2f} of {self.epsilon.limit:g} spent"
        if self.clock_ahead_s is not None:
            yield f"clock: {self.clock_ahead_s:+} s from the consortium's time"


def measure_resources(hospital: Hospital) -> Resources:
    """Measure a site's resources. This verifies the egress log, and may run `nvidia-smi`."""
    settings, memory = hospital.settings, psutil.virtual_memory()
    folders = (hospital.file.parent, settings.state_folder, settings.kit, settings.model_cache)
    disk = min((shutil.disk_usage(each) for each in folders if each.exists()), key=lambda each: each.free)
    return Resources(
        disk=Capacity(free_bytes=disk.free, total_bytes=disk.total),
        memory=Capacity(free_bytes=memory.available, total_bytes=memory.total),
        gpus=_query_gpus() if may_use_gpu(settings.site_file().local_device) else [],
        epsilon=_read_epsilon(hospital),
        clock_ahead_s=InboxState.read(settings.state_folder).clock_ahead_s,
    )


def _query_gpus() -> list[Gpu] | None:
    # PyTorch would take GPU memory from the site's work.
    with suppress(OSError, subprocess.SubprocessError, ValueError):
        output = subprocess.check_output(_GPU_QUERY, text=True, timeout=_GPU_TIMEOUT_S)
        return [
            Gpu(name=name, free_bytes=int(free_mib) << 20, total_bytes=int(total_mib) << 20)
            for name, free_mib, total_mib in (line.rsplit(",", 2) for line in output.splitlines())
        ] or None
    return None


def _read_epsilon(hospital: Hospital) -> BudgetUse | None:
    with suppress(PolicyRefusalError):
        report, limits = hospital.read_privacy_budget(), hospital.read_policy().privacy
        if not report.needs_recovery:
            return BudgetUse(
                spent=report.total.epsilon if report.total else 0, limit=limits.max_total_epsilon
            )
    return None
