"""Runs a model of billions of parameters on the simulated GPU in seconds, by leaving out the arithmetic.

Large floating-point results are allocated but never written, so they take none of the machine's memory.
Memory and host synchronisations are counted as in a full run. Values are meaningless, mostly zero: patch code
that decides by them. Small tensors and integers, such as token ids, are computed as usual.

Example:
    ```python
    def measure(folder: Path) -> int:
        write_hollow_llama(folder, LLAMA_8B)
        with without_arithmetic():
            Learner(load_kind(spec.data, folder), spec, ComputeOptions(torch.device("cuda:0"), 1)).train(...)
        return torch.cuda.max_memory_allocated()


    peak_bytes = simulated_cuda.run(measure, folder)
    ```
"""

import ctypes
import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from transformers import LlamaConfig, LlamaForCausalLM

from deploy.demo import random_llama
from tests.support import simulated_cuda
from tier_local.learning.models.model_files import INDEX_FILE, WEIGHTS_FILE

LLAMA_8B = {
    "vocab_size": 128_256,
    "hidden_size": 4096,
    "intermediate_size": 14_336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "max_position_embeddings": 131_072,
}
"""From Grattafiori et al. 2024, arXiv:2407.21783."""
_SHARDS = 8
_MAX_COMPUTED_VALUES = 4096
_M_MMAP_THRESHOLD, _UNTOUCHED_BYTES = -3, 1 << 16


def write_hollow_llama(folder: Path, shape: Mapping[str, int]) -> None:
    """Write a bfloat16 Llama whose weights are holes in sparse files, with a byte-level tokenizer."""
    random_llama.write(folder)
    (folder / WEIGHTS_FILE).unlink()
    config = LlamaConfig(**shape, architectures=["LlamaForCausalLM"], dtype="bfloat16")
    config.save_pretrained(folder)
    with torch.device("meta"):
        weights = list(LlamaForCausalLM(config).state_dict().items())
    weight_map = {}
    for shard in range(_SHARDS):
        header, end, file = {}, 0, folder / f"model-{shard + 1:05}-of-{_SHARDS:05}.safetensors"
        for name, weight in weights[shard::_SHARDS]:
            start, end = end, end + 2 * weight.numel()
            header[name] = {"dtype": "BF16", "shape": weight.shape, "data_offsets": [start, end]}
            weight_map[name] = file.name
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % 8)
        file.write_bytes(len(text).to_bytes(8, "little") + text)
        os.truncate(file, 8 + len(text) + end)
    (folder / INDEX_FILE).write_text(json.dumps({"metadata": {}, "weight_map": weight_map}))


@contextmanager
def without_arithmetic() -> Iterator[None]:
    """Skip the large computations that this thread and its backward passes run on the simulated GPU.

    From then on the process allocates more slowly, so use it with `simulated_cuda.run`.
    """
    # glibc then takes every large block fresh from the kernel, as zero pages that use no memory.
    ctypes.CDLL(None).mallopt(_M_MMAP_THRESHOLD, _UNTOUCHED_BYTES)
    fills = torch.utils.deterministic.fill_uninitialized_memory
    torch.utils.deterministic.fill_uninitialized_memory = False
    try:
        # Transformers would load the weights in other threads.
        with patch.dict(os.environ, HF_DEACTIVATE_ASYNC_LOAD="1"), _ShapesOnly():
            yield
    finally:
        torch.utils.deterministic.fill_uninitialized_memory = fills


class _ShapesOnly(TorchDispatchMode):
    def __init__(self) -> None:
        super().__init__()
        self._meta_results: dict[object, Any] = {}

    def __torch_dispatch__(self, op: Any, _types: object, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        # In inference mode, composite operators arrive whole, which would hide their intermediate results.
        if torch.is_inference_mode_enabled():
            with self:
                if (result := op.decompose(*args, **kwargs)) is not NotImplemented:
                    return result
        inputs: list[Tensor] = []
        _map_tensors(inputs.append, (args, list(kwargs.values())))
        device = torch.device(kwargs.get("device") or (inputs[0].device if inputs else "cpu"))
        is_on_gpu = device.type == "cuda" or any(each.is_cuda for each in inputs)
        if not (is_on_gpu and _computes(op) and any(map(_is_large, inputs))):
            return op(*args, **kwargs)
        if any(each.dim() and each.device.type != device.type for each in inputs):
            is_non_blocking = kwargs.get("non_blocking") or (op._opname == "copy_" and any(args[2:]))
            if not is_non_blocking:
                simulated_cuda.load_library().count_sync(b"upload" if device.type == "cuda" else b"download")
        if op._schema.is_mutable:
            return kwargs.get("out", args[0]) if op._schema.returns else None
        return _map_tensors(lambda like: _allocate(like, device), self._run_on_meta(op, args, kwargs))

    def _run_on_meta(self, op: Any, args: Any, kwargs: dict[str, Any]) -> Any:
        """Return the results' shapes. They are cached, because many meta kernels are slow Python."""
        key = op, _map_tensors(lambda t: (t.shape, t.stride(), t.dtype), (args, list(kwargs.items())))
        if key not in self._meta_results:
            options = {k: "meta" if k == "device" else _map_tensors(_to_meta, v) for k, v in kwargs.items()}
            self._meta_results[key] = op(*_map_tensors(_to_meta, args), **options)
        return self._meta_results[key]


def _map_tensors(function: Callable[[Tensor], Any], value: Any) -> Any:
    if isinstance(value, list | tuple) and not isinstance(value, torch.Size):
        return tuple(_map_tensors(function, each) for each in value)
    return function(value) if isinstance(value, Tensor) else value


def _computes(op: Any) -> bool:
    name = op._opname
    return not (
        op.is_view or name == "_unsafe_view" or "empty" in name or name.startswith(("set_", "_record"))
    )


def _is_large(tensor: Tensor) -> bool:
    # Weights in 4 bits are stored as uint8.
    return tensor.numel() > _MAX_COMPUTED_VALUES and (
        tensor.is_floating_point() or tensor.dtype == torch.uint8
    )


def _to_meta(tensor: Tensor) -> Tensor:
    return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device="meta")


def _allocate(like: Tensor, device: torch.device) -> Tensor:
    tensor = torch.empty_strided(like.shape, like.stride(), dtype=like.dtype, device=device)
    return tensor.zero_() if tensor.nbytes < _UNTOUCHED_BYTES else tensor
