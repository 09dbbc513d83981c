"""Aggregates are bit-identical across SIMD extensions, BLAS kernels and thread counts.

Each setting runs in its own process, because NumPy selects its kernels at import. The expected digests are
committed, so other machines and NumPy versions must reproduce them.
"""

import contextlib
import json
import os
import subprocess
import sys
from dataclasses import replace
from hashlib import sha256
from typing import Any

import numpy as np
import pytest
from pydantic import TypeAdapter

from contracts.adapter.manifest import Tensors
from contracts.aggregation import Contribution, aggregate, inner_products, refit
from contracts.aggregation.spec import AggregationRule

EXPECTED = {
    "mean": "c15f83a6d8d5d476b3900e5cf3294b3b94f1d783444d23fbe62e97437b981fd8",
    "weighted_mean": "982a0474e14353d032b1641741b85cf12229bbe32f356aa7fddee266137566fe",
    "coordinate_median": "f4a0b92e3b2f40d7f757fb4d51c54f5341e7f16363cc056c6be58dbd4be8e2fa",
    "trimmed_mean": "17cbeb66bc1e0be3a67a8113a08c8adb4dd3c7a0c6b03bdd84a360be8f4faba8",
    "norm_clipped_mean": "0c4e59edc154693e04bfb8969137bbfc1f88b38415ab4f1b07b871b14207bb5d",
    "krum": "372c6ee60b314f1d1d2a91d972e4956647d97659ba6f10b64e505ed86f556f89",
    "multi_krum": "7b966056a14f41d8f292c5ab4dedabf3fa9ce9c7410548a8f568d35010014c7c",
    "geometric_median": "0247ece7b3b6f41de5adfa6886cf69da0ee1d4098d8d6b2edc3cc46409529a8f",
    "mean of updates": "8a181a72265d0809d4c7d7f7e6d0a796538d8f51e6120b406ba960764c78256c",
    "weighted_mean of updates": "bd76ce40342bae502a7089427898699f3f156f5355431b11b32bcecd968dd802",
    "norm_clipped_mean of updates": "edc7b5581209abe459aa4a128bd5635174cae69fa905ad77440ded9e3ea3e0e7",
    "krum of updates": "84fb7bd57ec23c68b8d0fdb886385d7efc0dc8a0a3f760d80b58068fc50437eb",
    "multi_krum of updates": "f4c23a1212acc01681c2f04900f882475ed1169042f6696db15bfe9a72e8a3e4",
    "geometric_median of updates": "66c72e9988115f370795a02bbeb40b7720d11988feed0426b55b71b87d6b21aa",
}

READER = TypeAdapter[AggregationRule](AggregationRule)
RULES: list[dict[str, Any]] = [
    {"rule": "mean"},
    {"rule": "weighted_mean"},
    {"rule": "coordinate_median"},
    {"rule": "trimmed_mean", "trim": 2},
    {"rule": "norm_clipped_mean", "max_norm_millionths": 20_000_000},
    {"rule": "krum", "byzantine": 2},
    {"rule": "multi_krum", "byzantine": 2, "keep": 3, "weights": "size"},
    {"rule": "geometric_median", "iterations": 3, "smoothing_millionths": 10},
]
SHAPES = {"a": ((17, 4001), np.float32), "b": ((33,), np.float16), "c": ((1,), np.float32)}
"""One tensor larger than a block with an odd size, one smaller than a SIMD register, one of one element."""
FACTORS = {
    "x.lora_A.weight": ((5, 9001), np.float32),
    "x.lora_B.weight": ((333, 5), np.float32),
    "y.lora_A.weight": ((5, 64), np.float16),
    "y.lora_B.weight": ((9001, 5), np.float16),
}
"""More columns than fit in one exact sum, and large enough for BLAS to use threads."""
KERNELS = {"all": "Prescott", "all but the first": "Sandybridge", "none": ""}
"""OpenBLAS kernels: without wide registers or FMA, without FMA, and the best available."""


def make_adapter(seed: str, shapes: dict[str, Any] = SHAPES) -> Tensors:
    """Return a deterministic, hash-derived adapter whose values span many orders of magnitude."""
    tensors = {}
    for name, (shape, dtype) in shapes.items():
        size = int(np.prod(shape))
        blocks = range(-(-size * 4 // 32))
        stream = b"".join(sha256(f"{seed}/{name}/{block}".encode()).digest() for block in blocks)
        integers = np.frombuffer(stream, dtype="<i4", count=size)
        # Integers times powers of two are exact on every platform.
        values = np.ldexp((integers >> 8).astype(np.float64), -24 - (integers & 15))
        tensors[name] = values.astype(dtype).reshape(shape)
    return tensors


def digests() -> dict[str, str]:
    """Return the digest of each rule's and optimiser's result for the same seven adapters."""
    parent = make_adapter("parent")
    contributions = [
        Contribution(f"0x{n + 1:040x}", f"digest {n}", make_adapter(f"node {n}"), 1000 * n) for n in range(7)
    ]
    results: dict[str, Tensors] = {}
    for rule in RULES:
        parsed = READER.validate_python(rule)
        results[rule["rule"]] = aggregate(parsed, contributions, parent=parent)
    factors = [
        replace(contribution, tensors=make_adapter(f"node {n}", FACTORS))
        for n, contribution in enumerate(contributions)
    ]
    for rule in RULES:
        if rule["rule"] not in ("coordinate_median", "trimmed_mean"):
            parsed = TypeAdapter[AggregationRule](AggregationRule).validate_python(
                rule | {"space": "updates"}
            )
            results[f"{rule['rule']} of updates"] = aggregate(
                parsed, factors, parent=make_adapter("parent", FACTORS)
            )
    return {
        name: sha256(b"".join(tensors[key].tobytes() for key in sorted(tensors))).hexdigest()
        for name, tensors in results.items()
    }


def let_blas_start_threads() -> None:
    """Simulate a process whose BLAS cannot be limited to one thread."""
    for module in (inner_products, refit):
        setattr(module, "single_threaded_blas", contextlib.nullcontext)  # noqa: B010 # mypy knows no such name


def available_simd_extensions() -> str:
    """Return the SIMD extensions that both this NumPy build and this CPU support."""
    from numpy._core import _multiarray_umath as umath

    return " ".join(name for name in umath.__cpu_dispatch__ if umath.__cpu_features__.get(name))


def test_this_process_gets_the_committed_digests() -> None:
    assert digests() == EXPECTED


@pytest.mark.parametrize(
    ("disabled", "threads"),
    [("all", "1"), ("all but the first", "2"), ("none", "7")],
)
@pytest.mark.slow
def test_simd_extensions_and_threads_do_not_change_the_digests(disabled: str, threads: str) -> None:
    dispatch = available_simd_extensions()
    features = {"all": dispatch, "all but the first": dispatch.partition(" ")[2], "none": ""}[disabled]
    environment = os.environ | {"OPENBLAS_NUM_THREADS": threads, "OMP_NUM_THREADS": threads}
    if KERNELS[disabled]:
        environment["OPENBLAS_CORETYPE"] = KERNELS[disabled]
    if features:
        environment["NPY_DISABLE_CPU_FEATURES"] = features
    script = (
        f"import json, runpy; m = runpy.run_path({__file__!r}); m['let_blas_start_threads'](); "
        "print(json.dumps([m['available_simd_extensions'](), m['digests']()]))"
    )
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", script],
        env=environment,
        capture_output=True,
        check=True,
        timeout=120,
    )
    enabled, found = json.loads(done.stdout)
    assert found == EXPECTED
    assert set(enabled.split()) == set(dispatch.split()) - set(features.split())
