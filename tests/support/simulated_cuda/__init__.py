"""A simulated CUDA device for PyTorch's CPU build: it computes on the CPU, and fails as CUDA does.

Its tensors really are on `cuda:N`, so Collegium, Transformers, PEFT and bitsandbytes take their CUDA branches
unchanged. `docs/how-to/gpus.md` lists what is simulated and what is not.

It must be enabled before torch is imported, and then also is in all subprocesses, sandboxed or not.
`tests/gpu/conftest.py` does that for its folder, unless the machine has a real GPU. A benchmark calls
`run(measure)`, which leaves its own process as it is.

Example:
    ```python
    with simulated_cuda.memory_size(24 << 30):  # a smaller GPU; more raises torch.OutOfMemoryError
        torch.cuda.reset_peak_memory_stats()
        simulated_cuda.take_counts()  # forget the earlier calls
        learner.train(...)
        peak_bytes = torch.cuda.max_memory_allocated()
        syncs = simulated_cuda.take_counts().syncs.total()
    ```

For a model of billions of parameters, see `shapes_only`.
"""

import ctypes
import fcntl
import hashlib
import multiprocessing
import os
import shutil
import subprocess
import sys
import sysconfig
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple, TypeVar
from unittest.mock import patch

# Sandboxes pass on the variables that start with CUDA_.
_GPUS_VARIABLE, _BYTES_VARIABLE = "CUDA_SIMULATED_GPUS", "CUDA_SIMULATED_BYTES"
_SOURCES = Path(__file__).parent
_SITE_PACKAGES = Path(sysconfig.get_path("purelib"))
_INSTALLED = _SITE_PACKAGES / "simulated-cuda"
"""A sandboxed process can read the virtual environment, but not the tests."""
_MODULE = "simulated_cuda_runtime"
_T = TypeVar("_T")

PATH_FILE = _SITE_PACKAGES / "simulated-cuda.pth"
"""Enables the device when Python starts. Copy it into another environment to have the device there too."""


class UnavailableError(Exception):
    """The device cannot be simulated in this environment."""


class Counts(NamedTuple):
    """What ran on the simulated device.

    Attributes:
        operators: Calls by operator, such as `mm`.
        syncs: The times that the host would have waited for a GPU, by cause. Blocking copies count too.
    """

    operators: Counter[str]
    syncs: Counter[str]


def enable(gpus: int = 1) -> None:
    """Give this process and its subprocesses up to 8 simulated GPUs of 80 GiB. Does not import torch.

    Raises:
        UnavailableError: torch is already imported or is built with CUDA, or g++ is missing.
    """
    if "torch" in sys.modules and not is_enabled():
        raise UnavailableError("enable the simulated GPU before torch is imported, or use `run`")
    _install()
    os.environ[_GPUS_VARIABLE] = str(gpus)
    sys.path.append(str(_INSTALLED))
    __import__(_MODULE)


def is_enabled() -> bool:
    """Return whether this process's GPUs are simulated."""
    return _MODULE in sys.modules


def run(function: Callable[..., _T], *arguments: object) -> _T:
    """Call a module-level function in a new process that has a simulated GPU, and return its result."""
    _install()
    with (
        patch.dict(os.environ, {_GPUS_VARIABLE: "1"}),
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process,
    ):
        return process.submit(function, *arguments).result()


@contextmanager
def memory_size(total_bytes: int) -> Iterator[None]:
    """Give each GPU this much memory, also in the subprocesses that the block starts.

    Tensors that already exist count towards it. Those of other processes do not.
    """
    library = load_library()
    before = library.get_total_bytes()
    library.set_total_bytes(total_bytes)
    os.environ[_BYTES_VARIABLE] = str(total_bytes)
    try:
        yield
    finally:
        library.set_total_bytes(before)
        os.environ[_BYTES_VARIABLE] = str(before)


def take_counts() -> Counts:
    """Return what this process ran on the device since the last call."""
    counts = Counts(Counter(), Counter())
    for line in load_library().take_counts().decode().splitlines():
        field, name, calls = line.split("\t")
        getattr(counts, field)[name] = int(calls)
    return counts


def load_library() -> ctypes.CDLL:
    """Return `device.cpp`'s functions."""
    if not is_enabled():
        raise UnavailableError("this process has no simulated GPU: call `enable` or use `run`")
    import torch  # noqa: F401

    return sys.modules[_MODULE].library


def _install() -> None:
    """Put the device into the virtual environment, where it does nothing unless its variable is set."""
    torch = Path(PathFinder.find_spec("torch").origin).parent
    if (torch / "lib/libtorch_cuda.so").exists():
        raise UnavailableError(
            "a simulated GPU needs PyTorch's CPU build: delete .venv, and run `make setup` where it "
            "can reach PyTorch's index, or with PIP_EXTRA_INDEX_URL set to another that has it"
        )
    inputs = (_SOURCES / "device.cpp", torch / "version.py")
    digest = hashlib.sha256(b"".join([bytes(torch), *(each.read_bytes() for each in inputs)])).hexdigest()
    _INSTALLED.mkdir(exist_ok=True)
    with (_INSTALLED / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (stamp := _INSTALLED / "device.sha256").exists() or stamp.read_text() != digest:
            _compile(torch)
            stamp.write_text(digest)
        # Stand-ins for /dev and for the driver's list of GPUs.
        for name in ("dev/nvidiactl", "dev/nvidia-uvm", "gpus/0"):
            _write(_INSTALLED / name, "")
        _write(_INSTALLED / f"{_MODULE}.py", (_SOURCES / "runtime.py").read_text())
        start = f"(sys.path.append({str(_INSTALLED)!r}), __import__({_MODULE!r}))"
        _write(PATH_FILE, f"import os, sys; {_GPUS_VARIABLE!r} in os.environ and {start}\n")


def _compile(torch: Path) -> None:
    if shutil.which("g++") is None:
        raise UnavailableError("a simulated GPU needs g++: run `sudo make setup SYSTEM=1`")
    command = ["g++", "-std=c++20", "-shared", "-fPIC", "-DNDEBUG", _SOURCES / "device.cpp"]
    command += [f"-I{torch}/include", f"-L{torch}/lib", f"-Wl,-rpath,{torch}/lib", "-lc10", "-ltorch_cpu"]
    subprocess.run([*command, "-o", _INSTALLED / "device.partial"], check=True, timeout=600)
    (_INSTALLED / "device.partial").replace(_INSTALLED / "device.so")


def _write(file: Path, text: str) -> None:
    if not file.exists() or file.read_text() != text:
        file.parent.mkdir(exist_ok=True)
        (partial := file.with_suffix(".partial")).write_text(text)
        partial.replace(file)
