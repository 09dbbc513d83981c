"""Conversion between adapters and FLock's parameters, which are state dicts written by `torch.save`.

That format is a pickle, and other participants are not trusted. It is therefore opened only with
`weights_only=True`, in a child process without access to the node's files or the network. The caller
validates what the child returns, and never imports PyTorch.
"""

import io
import os
import pickle
import resource
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Literal

import numpy as np

from collegium.common.system.processes import MARK_VARIABLE, kill_group
from collegium.common.system.sandbox import NO_SANDBOX_VARIABLE, Sandbox
from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from tier_local.common.errors import InvalidInputError

_TIMEOUT_S = 300
_BASE_MEMORY_BYTES = 4 << 30
_COPIES = 4
_BATCH_NORM_COUNTER = "num_batches_tracked"


def compute_max_bytes(manifest: Manifest) -> int:
    """Return a size limit for parameters with these tensors. It leaves room for float64 and for metadata."""
    return 2 * manifest.file_bytes + 1024 * len(manifest.tensors) + (1 << 16)


def load_parameters(manifest: Manifest, parameters: bytes) -> Tensors:
    """Convert another participant's parameters to an adapter.

    Raises:
        InvalidInputError: They are not a state dict of finite tensors with the manifest's names and shapes.
    """
    if len(parameters) > compute_max_bytes(manifest):
        raise InvalidInputError("the parameters are too large for the task's tensors")
    try:
        return manifest.decode(_run_child("load", manifest, parameters))
    except ProtocolError as error:
        raise InvalidInputError(f"the parameters do not fit the task: {error}") from error


def save_parameters(manifest: Manifest, adapter: bytes) -> bytes:
    """Convert an adapter's safetensors file to parameters. Raises `InvalidInputError`."""
    return _run_child("save", manifest, adapter)


def _run_child(action: Literal["load", "save"], manifest: Manifest, data: bytes) -> bytes:
    inherited = {
        name: os.environ[name] for name in (NO_SANDBOX_VARIABLE, MARK_VARIABLE) if name in os.environ
    }
    # Files, because the child's limit on file sizes does not apply to pipes.
    with (
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
        tempfile.TemporaryDirectory() as scratch,
    ):
        sandbox = Sandbox(write=(Path(scratch),), isolated=True)
        child = subprocess.Popen(
            sandbox.command([sys.executable, "-I", "-m", __name__, action]),
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=errors,
            env=inherited | {"OMP_NUM_THREADS": "1"},
            cwd=scratch,
            start_new_session=True,
        )
        try:
            with suppress(subprocess.TimeoutExpired):
                child.communicate(manifest.model_dump_json().encode() + b"\n" + data, _TIMEOUT_S)
        finally:
            kill_group(child)
        if child.returncode:
            errors.seek(0)
            cause = (
                errors.read().decode(errors="replace").strip().rpartition("\n")[2] or "timed out or crashed"
            )
            raise InvalidInputError(f"cannot {action} the parameters: {sanitize_excerpt(cause)}")
        output.seek(0)
        return output.read()


def _convert(action: str, manifest: Manifest, data: bytes) -> bytes:
    import torch

    if action == "save":
        torch.save(
            {name: torch.tensor(each) for name, each in manifest.decode(data).items()}, file := io.BytesIO()
        )
        return file.getvalue()
    try:
        loaded = torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)
    except pickle.UnpicklingError:
        sys.exit("they are not a file of torch.save that holds only tensors")
    tensors = {name: each for name, each in loaded.items() if not name.endswith(_BATCH_NORM_COUNTER)}
    return manifest.encode(
        {name: np.atleast_1d(each.detach().float().numpy()) for name, each in tensors.items()}
    )


def _main(action: str) -> None:
    manifest = Manifest.model_validate_json(sys.stdin.buffer.readline())
    max_bytes = compute_max_bytes(manifest)
    limits = {
        resource.RLIMIT_DATA: _BASE_MEMORY_BYTES + _COPIES * max_bytes,
        resource.RLIMIT_FSIZE: max_bytes,
        resource.RLIMIT_CORE: 0,
    }
    for name, limit in limits.items():
        resource.setrlimit(name, (limit, limit))
    sys.stdout.buffer.write(_convert(action, manifest, sys.stdin.buffer.read()))


if __name__ == "__main__":
    _main(sys.argv[1])
