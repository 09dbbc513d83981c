"""Conversion between adapters and FLock's parameters, which are state dicts written by `torch.save`.

That format is a pickle, and other participants are not trusted. It is therefore opened only with
`weights_only=True`, in a child process without access to the node's files or the network. The caller
validates what the child returns, and never imports PyTorch.
"""

import io
import os
import pickle
import resource
from contextlib import closing
from functools import partial
from typing import Literal

import numpy as np

from collegium.common.system.isolation import IsolatedCallError, IsolatedWorker, Spawn
from collegium.common.system.processes import MARK_VARIABLE
from collegium.common.system.sandbox import NO_SANDBOX_VARIABLE, Sandbox
from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from tier_local.common.errors import InvalidInputError

_TIMEOUT_S = 300
_BASE_MEMORY_BYTES = 4 << 30
_COPIES = 8
"""Of the parameters in the child, which include those of its reply as base64 in JSON."""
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
    environment = inherited | {"OMP_NUM_THREADS": "1", "PYTHONNOUSERSITE": "1"}
    with open(os.devnull, "wb") as output:
        process = Spawn("FLock's parameters", environment, Sandbox(isolated=True), output)
        max_reply_bytes = 2 * compute_max_bytes(manifest)
        with closing(IsolatedWorker(partial(_prepare_child, manifest), process, max_reply_bytes)) as worker:
            try:
                return worker.call(partial(_convert, action, data=data), bytes, _TIMEOUT_S)
            except IsolatedCallError as error:
                raise InvalidInputError(
                    f"cannot {action} the parameters: {sanitize_excerpt(str(error))}"
                ) from None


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
        raise IsolatedCallError(
            "they are not a file of torch.save that holds only tensors", "invalid_input"
        ) from None
    tensors = {name: each for name, each in loaded.items() if not name.endswith(_BATCH_NORM_COUNTER)}
    return manifest.encode(
        {name: np.atleast_1d(each.detach().float().numpy()) for name, each in tensors.items()}
    )


def _prepare_child(manifest: Manifest) -> Manifest:
    """Limit the child's resources, and move it to the only folder that it may access."""
    os.chdir(os.environ["TMPDIR"])
    max_bytes = compute_max_bytes(manifest)
    limits = {
        resource.RLIMIT_DATA: _BASE_MEMORY_BYTES + _COPIES * max_bytes,
        resource.RLIMIT_FSIZE: max_bytes,
        resource.RLIMIT_CORE: 0,
    }
    for name, limit in limits.items():
        resource.setrlimit(name, (limit, limit))
    return manifest
