"""Bounds on what a site's process takes of the machine, kept by the kernel and by torch's allocator."""

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from tier_local.errors import PolicyRefusalError, is_out_of_memory
from tier_local.policy.schema import ResourceLimits
from tier_local.rules import Rule

_FREE_MEMORY_FRACTION = 0.95
"""The kernel and others need some too."""
_UNRECLAIMABLE_FIELDS = ("AnonPages", "Shmem", "SUnreclaim", "KernelStack", "PageTables", "Hugetlb")
"""What the kernel can give to nobody else, by its names in /proc/meminfo."""
_CGROUP_ROOT = Path("/sys/fs/cgroup")
_NVIDIA_FOLDER = Path("/proc/driver/nvidia/gpus")


def hide_gpus(limits: ResourceLimits) -> None:
    """Hide all GPUs from this process where none is permitted. Call it before torch looks for one."""
    if limits.gpu_memory_fraction is None:
        os.environ["CUDA_VISIBLE_DEVICES"] = ""


def limit_memory(limits: ResourceLimits) -> None:
    """Bound this process's memory for good, and hide all GPUs where none is permitted.

    Call it before torch looks for a GPU. RLIMIT_DATA counts what a process can write to, shared libraries'
    and the allocator's pages among it, and not the base model's file, which is mapped to be read.

    Raises:
        Refused: the process has more already.
    """
    hide_gpus(limits)
    if limits.max_memory_bytes is None:
        return
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit = limits.max_memory_bytes if hard == resource.RLIM_INFINITY else min(limits.max_memory_bytes, hard)
    try:
        resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
    except (ValueError, OSError) as error:
        raise PolicyRefusalError(Rule.MEMORY, f"the limit of {limit} bytes cannot be set: {error}") from error


def count_gpus() -> int:
    """How many GPUs the machine has, whether or not this process may use them."""
    return len(list(_NVIDIA_FOLDER.iterdir())) if _NVIDIA_FOLDER.is_dir() else 0


def limit_to_free_memory() -> None:
    """Bound this process's memory by what the machine has free now.

    Past it, an allocation fails, and the work can say so; else the kernel kills the process without a word.
    Not where there is a GPU: its driver takes memory in ways of its own.
    """
    if count_gpus():
        return
    own = psutil.Process().memory_info()
    # What this process reads of files, above all of the base model's, has to stay in memory beside.
    limit = own.data + int(_FREE_MEMORY_FRACTION * min(_free_bytes())) - own.shared
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    soft = max(0, limit) if hard == resource.RLIM_INFINITY else max(0, min(limit, hard))
    resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def _free_bytes() -> Iterator[int]:
    """What nobody has written to: of the machine, and of the groups of processes that this one is in."""
    lines = (line.split() for line in Path("/proc/meminfo").read_text().splitlines())
    kilobytes = {name.rstrip(":"): int(amount) for name, amount, *_ in lines}
    # Not the kernel's own "MemAvailable": it takes the caches of some file systems for used.
    yield (
        kilobytes["MemTotal"]
        + kilobytes["SwapFree"]
        - sum(kilobytes.get(used, 0) for used in _UNRECLAIMABLE_FIELDS)
    ) << 10
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    group = _CGROUP_ROOT / own
    for folder in (group, *group.parents[: len(Path(own).parts)]):
        with suppress(OSError, ValueError):
            limit = int((folder / "memory.max").read_text())
            yield limit - int((folder / "memory.stat").read_text().split()[1])


def limit_gpu(limits: ResourceLimits) -> None:
    """Bound torch's share of the GPU's memory, where there is one. Imports torch."""
    import torch

    if limits.gpu_memory_fraction is not None and torch.cuda.is_available():
        torch.cuda.set_per_process_memory_fraction(limits.gpu_memory_fraction)


def uses_gpu() -> bool:
    """Whether this process has taken a GPU. Imports torch."""
    import torch

    return bool(torch.cuda.is_initialized())  # type: ignore[no-untyped-call]


def to_memory_refusal(error: Exception) -> PolicyRefusalError | None:
    """The refusal that an error means which came of one of these bounds; None for any other error."""
    if not is_out_of_memory(error):
        return None
    if type(error).__name__ == "OutOfMemoryError":
        return PolicyRefusalError(Rule.GPU, "the process reached its share of the GPU's memory")
    return PolicyRefusalError(Rule.MEMORY, "the process reached its memory limit")
