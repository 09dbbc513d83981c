"""The simulated device's `torch.cuda` and driver. Importing a copy of this file enables the device.

That happens when Python starts, so it imports only the standard library, and patches other modules as they
are imported.
"""

import ctypes
import os
import socket
import sys
import threading
import uuid
import warnings
from collections.abc import Callable
from ctypes import c_char_p, c_double, c_int64
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder
from itertools import pairwise
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

_FOLDER = Path(__file__).parent
_SIGNATURES = {
    "register_kernels": (None,),
    "take_counts": (c_char_p,),
    "count_sync": (None, c_char_p),
    "get_device": (c_int64,),
    "set_device": (None, c_int64),
    "get_total_bytes": (c_int64,),
    "set_total_bytes": (None, c_int64),
    "get_fraction": (c_double, c_int64),
    "set_fraction": (None, c_int64, c_double),
    "get_live_bytes": (c_int64, c_int64),
    "get_peak_bytes": (c_int64, c_int64),
    "reset_peak": (None, c_int64),
}
"""The result's and the arguments' types of `device.cpp`'s functions."""
_LOAD_CUDA_LIBRARIES = ("bitsandbytes", "torch._dynamo", "torch._inductor")
"""Packages that are told that there is no GPU. They still accept its tensors."""

library: ctypes.CDLL


class _Driver:
    """CUDA's state in a process: once started, it ignores `CUDA_VISIBLE_DEVICES` and survives no fork."""

    def __init__(self) -> None:
        self.started_in: int | None = None
        self._visible: list[int] = []

    def list_visible(self) -> list[int]:
        if self.started_in is not None:
            return self._visible
        present = range(int(os.environ.get("CUDA_SIMULATED_GPUS", 1)))
        if (chosen := os.environ.get("CUDA_VISIBLE_DEVICES")) is None:
            return list(present)
        return [int(each) for each in chosen.split(",") if each.isdigit() and int(each) in present]

    def start(self) -> None:
        if self.started_in == os.getpid():
            return
        if self.started_in is not None:
            raise RuntimeError("Cannot re-initialize CUDA in forked subprocess")
        if not (visible := self.list_visible()):
            raise RuntimeError("No CUDA GPUs are available")
        try:
            self._make_system_calls()
        except OSError as error:
            raise RuntimeError(f"CUDA error 304: OS call failed ({error})") from error
        self.started_in, self._visible = os.getpid(), visible

    def exchange_device(self, index: int) -> int:
        if index < 0:
            return -1
        self.start()
        if index >= len(self._visible):
            raise RuntimeError("CUDA error: invalid device ordinal")
        before = library.get_device()
        library.set_device(index)
        return before

    @staticmethod
    def _make_system_calls() -> None:
        """Make the calls without which, according to public traces, NVIDIA's driver fails in `cuInit`."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as own:
            own.bind(f"\0cuda-uvmfd-simulated-{os.getpid()}")
            own.listen()
        os.close(os.memfd_create("cuda"))
        thread_name = f"/proc/self/task/{threading.get_native_id()}/comm"
        os.close(os.open(thread_name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o666))


def _load_library() -> None:
    global library
    library = ctypes.CDLL(str(_FOLDER / "device.so"))
    for name, (result, *arguments) in _SIGNATURES.items():
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    if total_bytes := os.environ.get("CUDA_SIMULATED_BYTES"):
        library.set_total_bytes(int(total_bytes))


def _returning(value: object) -> Callable[..., Any]:
    return lambda *_, **__: value


def _patch_torch(torch: Any) -> None:
    library.register_kernels()
    _patch_devices(torch)
    _patch_memory(torch)
    _patch_attention(torch)
    _add_variable_length_attention(torch)
    _add_mixed_products(torch)
    torch.version.cuda = "13.0"


def _patch_devices(torch: Any) -> None:
    cuda, driver = torch.cuda, _Driver()

    def is_available() -> bool:
        caller = sys._getframe(1).f_globals.get("__name__", "")
        return bool(driver.list_visible()) and not caller.startswith(_LOAD_CUDA_LIBRARIES)

    def get_device_properties(device: object = None) -> SimpleNamespace:
        driver.start()
        return SimpleNamespace(
            name="Simulated GPU",
            uuid=uuid.UUID(int=driver.list_visible()[cuda._get_device_index(device, optional=True)]),
            total_memory=library.get_total_bytes(),
            major=8,
            minor=0,
        )

    vars(cuda).update(
        is_available=is_available,
        device_count=lambda: len(driver.list_visible()),
        is_initialized=lambda: driver.started_in == os.getpid(),
        _lazy_init=driver.start,
        _lazy_call=_returning(None),
        _exchange_device=driver.exchange_device,
        _maybe_exchange_device=driver.exchange_device,
        set_device=lambda device: driver.exchange_device(cuda._get_device_index(device)),
        current_device=lambda: library.get_device(),
        get_device_properties=get_device_properties,
        is_bf16_supported=_returning(True),
        is_current_stream_capturing=_returning(False),
        synchronize=lambda device=None: library.count_sync(b"synchronize"),
        # The device draws from the CPU's default generator.
        manual_seed_all=_returning(None),
        get_rng_state=lambda device=None: torch.get_rng_state(),
        set_rng_state=_returning(None),
    )
    # Transformers' checkpoints call them by these names.
    vars(cuda.random).update(get_rng_state=cuda.get_rng_state, set_rng_state=cuda.set_rng_state)


def _patch_memory(torch: Any) -> None:
    def per_device(function: Callable[[int], Any]) -> Callable[..., Any]:
        return lambda device=None: function(torch.cuda._get_device_index(device, optional=True))

    def set_fraction(fraction: float, device: object = None) -> None:
        library.set_fraction(torch.cuda._get_device_index(device, optional=True), fraction)

    def get_free_and_total(index: int) -> tuple[int, int]:
        return library.get_total_bytes() - library.get_live_bytes(index), library.get_total_bytes()

    # Freed memory is not cached, so no more is reserved than is allocated.
    vars(torch.cuda).update(
        memory_allocated=per_device(library.get_live_bytes),
        memory_reserved=per_device(library.get_live_bytes),
        max_memory_allocated=per_device(library.get_peak_bytes),
        max_memory_reserved=per_device(library.get_peak_bytes),
        reset_peak_memory_stats=per_device(library.reset_peak),
        mem_get_info=per_device(get_free_and_total),
        get_per_process_memory_fraction=per_device(library.get_fraction),
        set_per_process_memory_fraction=set_fraction,
        empty_cache=_returning(None),
    )
    torch._C._cuda_clearCublasWorkspaces = _returning(None)
    # `deepcopy` constructs a storage directly, which the CPU build cannot do for CUDA.
    torch.UntypedStorage.clone = lambda own: (
        torch.empty(own.nbytes(), dtype=torch.uint8, device=own.device).untyped_storage().copy_(own)
    )


def _patch_attention(torch: Any) -> None:
    """Use a fused kernel, as CUDA does. The CPU build would choose one that stores all attention weights."""
    unfused = torch.nn.functional.scaled_dot_product_attention

    def attend(query, key, value, attn_mask=None, dropout_p=0.0, is_causal=False, **options):
        is_fused = query.is_cuda and query.ndim == 4 and not dropout_p and key.shape == value.shape
        if not is_fused or getattr(attn_mask, "requires_grad", False):
            return unfused(query, key, value, attn_mask, dropout_p, is_causal, **options)
        is_boolean = attn_mask is not None and attn_mask.dtype == torch.bool
        if torch.is_autocast_enabled("cuda"):
            query, key, value = (each.to(torch.get_autocast_dtype("cuda")) for each in (query, key, value))
            if attn_mask is not None and not is_boolean:
                attn_mask = attn_mask.to(query.dtype)
        if is_boolean:
            attn_mask = query.new_zeros(attn_mask.shape).masked_fill_(~attn_mask, -torch.inf)
        return torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(
            query, key, value, 0.0, is_causal, attn_mask=attn_mask, scale=options.get("scale")
        )[0]

    torch.nn.functional.scaled_dot_product_attention = attend


def _add_variable_length_attention(torch: Any) -> None:
    """Register CUDA's two kernels for sequences without padding, as one fused call for each sequence."""

    def attend(query, key, value, offsets, max_length, scale, window):
        assert offsets.is_cuda
        assert offsets.dtype == torch.int32
        # A kernel reads them without making the host wait.
        bounds = list((ctypes.c_int32 * len(offsets)).from_address(offsets.data_ptr()))
        lengths = [stop - start for start, stop in pairwise(bounds)]
        assert max(lengths) <= max_length
        outputs = []
        for parts in zip(*(each.split(lengths) for each in (query, key, value)), strict=True):
            if length := len(parts[0]):
                inputs = [each.transpose(0, 1)[None] for each in parts]
                is_windowed = window is not None and window < length
                mask = query.new_full((length, length), -torch.inf).tril(-window) if is_windowed else None
                fused = torch.ops.aten._scaled_dot_product_flash_attention_for_cpu
                outputs.append(fused(*inputs, 0.0, True, attn_mask=mask, scale=scale)[0][0].transpose(0, 1))
        return torch.cat(outputs)

    def flash(query, key, value, offsets, _keys, max_length, *_, scale=None, window_size_left=None, **__):
        assert query.dtype != torch.float32
        window = None if window_size_left is None else window_size_left + 1
        return attend(query, key, value, offsets, max_length, scale, window), *[torch.empty(0)] * 4

    def efficient(query, key, value, _bias, offsets, _keys, max_length, *_, scale=None):
        assert query.shape == key.shape
        assert max_length <= query.shape[1]
        output = attend(query[0], key[0], value[0], offsets, max_length, scale, None)
        return output[None], *[torch.empty(0)] * 3, max_length, max_length

    with warnings.catch_warnings(action="ignore"):
        for key in ("AutogradCUDA", "CUDA"):
            torch.library.impl("aten::_flash_attention_forward", key, flash)
            torch.library.impl("aten::_efficient_attention_forward", key, efficient)


def _add_mixed_products(torch: Any) -> None:
    """Register the matrix products with an `out_dtype`, which only CUDA has. TRL's loss uses them."""

    def multiply(product, *arguments, out=None, **options):
        *tensors, out_dtype = arguments
        with torch.autocast("cuda", enabled=False):
            result = product(*(each.to(out_dtype) for each in tensors), **options)
        return result if out is None else out.resize_(result.shape).copy_(result)

    for name in ("mm", "addmm", "bmm", "baddbmm"):
        for overload in ("dtype", "dtype_out"):
            torch.library.impl(f"aten::{name}.{overload}", "cuda", partial(multiply, getattr(torch, name)))


def _show_device_files(devices: Any) -> None:
    devices._DEVICE_FOLDER, devices._DRIVER_FOLDER = _FOLDER / "dev", _FOLDER / "gpus"


_PATCHES: dict[str, Callable[[Any], None]] = {
    "torch": _patch_torch,
    "bitsandbytes": lambda _: library.register_kernels(),
    "tier_local.common.devices": _show_device_files,
}


class _PatchingFinder:
    """Applies each of `_PATCHES` right after its module's import."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name not in _PATCHES or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        execute = spec.loader.exec_module

        def exec_module(module: ModuleType) -> None:
            if name == "torch":
                # PyTorch looks for CUDA's hooks only once.
                _load_library()
            execute(module)
            _PATCHES[name](module)

        spec.loader.exec_module = exec_module
        return spec


sys.meta_path.insert(0, _PatchingFinder)
if "tier_local.common.devices" in sys.modules:
    _show_device_files(sys.modules["tier_local.common.devices"])
