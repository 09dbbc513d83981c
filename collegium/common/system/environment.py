"""The environment variables that a sandboxed process inherits. Any other may hold a credential."""

import os
from fnmatch import fnmatchcase

from collegium.common.system.processes import MARK_VARIABLE
from collegium.common.system.sandbox import NO_SANDBOX_VARIABLE

_ALWAYS = (
    *("PATH", "LD_LIBRARY_PATH", "GLIBC_TUNABLES", "LANG", "LC_ALL", "LC_CTYPE", "TZ"),
    *("CUDA_*", "CUBLAS_*", "NCCL_*", "GLOO_*", "PYTORCH_*", "TORCH_*", "OMP_*", "MKL_*", "OPENBLAS_*"),
    # A cluster's interconnect, which Slurm may configure for each job.
    *("FI_*", "UCX_*", "SLINGSHOT_*"),
    # Not the prefix, which would include NVIDIA_API_KEY.
    *("NVIDIA_VISIBLE_DEVICES", "NVIDIA_DRIVER_CAPABILITIES", "NVIDIA_TF32_OVERRIDE"),
    # Where Triton finds the driver and the assembler, if not in their usual places.
    *("TRITON_LIBCUDA_PATH", "TRITON_PTXAS_PATH"),
    *(MARK_VARIABLE, NO_SANDBOX_VARIABLE),
)


def inherit_environment(*patterns: str) -> dict[str, str]:
    """Return this process's variables for search paths, the locale, devices, threads and the sandbox.

    Args:
        patterns: Further names to include, in which `*` is a wildcard.
    """
    allowed = (*_ALWAYS, *patterns)
    return {
        name: value for name, value in os.environ.items() if any(fnmatchcase(name, each) for each in allowed)
    }
