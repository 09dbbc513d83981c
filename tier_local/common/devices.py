"""A site's device and attention settings, and their resolution to a torch device.

Importing this module does not import torch, which a node does not have.
"""

import os
import shutil
import sysconfig
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import StringConstraints

from tier_local.common.compile_cache import configure_compilation
from tier_local.common.errors import DeviceUnavailableError

if TYPE_CHECKING:
    import torch
    from numpy.typing import NDArray

DeviceSetting = Annotated[str, StringConstraints(pattern=r"^(auto|cpu|cuda(:[1-9]?[0-9])?)$")]
"""`auto`, `cpu`, `cuda` (the first GPU) or `cuda:N`."""
DeviceType = Literal["cpu", "cuda"]
AttnImplementation = Literal["eager", "sdpa", "flash_attention_2"]
"""Values of Transformers' `attn_implementation`, without those that download or compile kernels."""

_DEVICE_FOLDER = Path("/dev")
_DRIVER_FOLDER = Path("/proc/driver/nvidia/gpus")


def count_gpus() -> int:
    """Return the number of NVIDIA GPUs in the machine, including those hidden from this process."""
    return len(list(_DRIVER_FOLDER.iterdir())) if _DRIVER_FOLDER.is_dir() else 0


def requires_gpu(setting: DeviceSetting) -> bool:
    """Return whether a `device` setting is `cuda` or `cuda:N`, so that work must not run on the CPU."""
    return setting.startswith("cuda")


def may_use_gpu(setting: DeviceSetting) -> bool:
    """Return whether a `device` setting is `cuda` or `cuda:N`, or is `auto` and an NVIDIA GPU is present."""
    return requires_gpu(setting) or (setting == "auto" and (_DEVICE_FOLDER / "nvidiactl").exists())


def require_device_files() -> None:
    """Raise `DeviceUnavailableError` unless the device files that CUDA opens exist."""
    for name in ("nvidiactl", "nvidia-uvm"):
        if not (_DEVICE_FOLDER / name).exists():
            raise DeviceUnavailableError(
                f"CUDA needs {_DEVICE_FOLDER / name}, which is missing: install NVIDIA's driver and run "
                '`nvidia-modprobe -u -c 0` as root, give the container a GPU, or set device = "cpu"'
            )


def select_device(setting: DeviceSetting) -> "torch.device":
    """Resolve `auto`, `cpu`, `cuda` or `cuda:N` to a torch device. A GPU is tested and made current.

    `auto` is the first GPU if there is one, torch is built with CUDA, and `CUDA_VISIBLE_DEVICES` does not
    hide all GPUs. A GPU that does not work is an error under `auto` too. With a GPU, the process also gets
    a cache for the kernels that it compiles.

    Raises:
        DeviceUnavailableError: The GPU cannot be used.
    """
    import torch

    is_built = torch.version.cuda is not None
    if setting == "auto":
        is_hidden = os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1")
        has_gpu = is_built and not is_hidden and (may_use_gpu(setting) or torch.cuda.is_available())
        setting = "cuda" if has_gpu else "cpu"
    if setting == "cpu":
        return torch.device("cpu")
    if not is_built:
        raise DeviceUnavailableError(
            f"the device is {setting}, but PyTorch {torch.__version__} is built without CUDA: install its "
            'CUDA build, or set device = "cpu"'
        )
    device = torch.device("cuda", torch.device(setting).index or 0)
    try:
        torch.cuda.set_device(device)
        # Run a kernel: a GPU that is too old for this build of torch fails only then.
        torch.ones(1, device=device).item()
    except (RuntimeError, torch.cuda.DeferredCudaCallError) as error:
        require_device_files()
        cause = str(error).strip().partition("\n")[0]
        raise DeviceUnavailableError(
            f"the device {device} cannot be used ({cause}): check `nvidia-smi`, and do not run a site as "
            'root; to use the CPU, set device = "cpu" or, for a single command, CUDA_VISIBLE_DEVICES=""'
        ) from error
    configure_compilation()
    return device


def has_bfloat16(device: "torch.device") -> bool:
    """Return False for a GPU that is older than Ampere, such as the T4, and would only emulate it."""
    import torch

    return device.type != "cuda" or torch.cuda.get_device_properties(device).major >= 8


def configure_determinism(device: "torch.device") -> None:
    """Make this process prefer deterministic kernels on a CPU, and the fastest ones on a GPU."""
    import torch

    torch.set_deterministic_debug_mode("warn" if device.type == "cpu" else "default")


def list_missing_build_tools() -> list[str]:
    """Return what this machine lacks for Triton, which compiles a Python module at its first use of a GPU."""
    has_compiler = shutil.which("gcc") or shutil.which("clang")
    has_headers = Path(sysconfig.get_path("include", "posix_prefix"), "Python.h").exists()
    return [name for name, found in (("gcc", has_compiler), ("Python's headers", has_headers)) if not found]


def require_attention(attn_implementation: AttnImplementation | None, device: "torch.device") -> None:
    """Raise `DeviceUnavailableError` if this attention implementation cannot run on the device."""
    if attn_implementation == "flash_attention_2" and not (device.type == "cuda" and find_spec("flash_attn")):
        raise DeviceUnavailableError(
            f"flash_attention_2 needs a GPU and the package flash-attn, and the device is {device}: provide "
            "both, or choose another attn_implementation"
        )


def upload(values: "NDArray[Any] | torch.Tensor", device: "torch.device") -> "torch.Tensor":
    """Copy values to a device, without waiting until a GPU has finished its earlier work."""
    import torch

    tensor = torch.as_tensor(values)
    if tensor.is_cpu and device.type == "cuda":
        return tensor.pin_memory().to(device, non_blocking=True)
    return tensor.to(device)


def measure_peak_bytes(device: "torch.device") -> int:
    """Return this process's peak so far: of its tensors on a GPU, or else of its resident memory."""
    import torch

    if device.type == "cuda":
        return torch.cuda.max_memory_allocated(device)
    # `getrusage` would include the peak of the process that started this one.
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) << 10


def measure_free_gpu_bytes(device: "torch.device") -> int:
    """Return how much more this process can allocate on a GPU, within its share of the memory."""
    import torch

    free_bytes, total_bytes = torch.cuda.mem_get_info(device)
    share_bytes = int(torch.cuda.get_per_process_memory_fraction(device.index) * total_bytes)
    return min(free_bytes + torch.cuda.memory_reserved(device), share_bytes) - torch.cuda.memory_allocated(
        device
    )


def describe_device(device: "torch.device") -> str:
    """Return `cpu`, or a GPU's index, model and memory, such as `cuda:0 (NVIDIA L4, 22 GiB)`."""
    import torch

    if device.type == "cpu":
        return "cpu"
    properties = torch.cuda.get_device_properties(device)
    return f"{device} ({properties.name}, {properties.total_memory / (1 << 30):.0f} GiB)"
