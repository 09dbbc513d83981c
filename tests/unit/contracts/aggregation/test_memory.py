"""Aggregation allocates only the result and a few blocks, for any number of contributions."""

import tracemalloc
from typing import Any

import numpy as np
import pytest
from pydantic import TypeAdapter

from contracts.adapter.manifest import Tensors
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import AggregationRule

READER = TypeAdapter[AggregationRule](AggregationRule)
RESULT_BYTES = 4 << 20
BLOCKS_BYTES = 6 << 20
"""The largest working set of any rule: 16 float64 rows of one reduction block, 4 MiB."""
RULES: list[dict[str, Any]] = [
    {"rule": "mean"},
    {"rule": "weighted_mean"},
    {"rule": "coordinate_median"},
    {"rule": "trimmed_mean", "trim": 2},
    {"rule": "norm_clipped_mean", "max_norm_millionths": 1_000_000},
    {"rule": "krum", "byzantine": 2},
    {"rule": "multi_krum", "byzantine": 2, "keep": 3},
    {"rule": "geometric_median", "iterations": 1, "smoothing_millionths": 10},
]


@pytest.fixture(scope="module")
def contributions() -> list[Contribution]:
    """Sixteen adapters of 4 MiB each."""
    tensors: list[Tensors] = [
        {name: np.full((512, 1024), n + 0.5, dtype=np.float32) for name in ("a", "b")} for n in range(16)
    ]
    return [Contribution(f"0x{n + 1:040x}", f"digest {n}", each) for n, each in enumerate(tensors)]


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["rule"])
def test_extra_memory_is_limited_to_the_result_and_a_few_blocks(
    rule: dict[str, Any], contributions: list[Contribution]
) -> None:
    parsed = READER.validate_python(rule)
    tracemalloc.start()
    try:
        aggregate(parsed, contributions, parent=contributions[0].tensors)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert RESULT_BYTES <= peak_bytes <= RESULT_BYTES + BLOCKS_BYTES


@pytest.mark.parametrize("rule", ["mean", "krum"])
def test_update_space_holds_two_modules_in_memory_at_a_time(rule: str) -> None:
    """Their float64 factors take a quarter of the size of 16 contributions with 32 modules."""
    module_bytes, modules, count = 2 * 8 * 1024 * 4, 32, 16
    adapters = [
        {
            f"{module:02}.lora_{factor}.weight": np.full(shape, n + 0.5, dtype=np.float32)
            for module in range(modules)
            for factor, shape in (("A", (8, 1024)), ("B", (1024, 8)))
        }
        for n in range(count)
    ]
    contributions = [Contribution(f"0x{n + 1:040x}", f"digest {n}", each) for n, each in enumerate(adapters)]
    parameters = {"byzantine": 1} if rule == "krum" else {}
    parsed = READER.validate_python({"rule": rule, "space": "updates"} | parameters)
    tracemalloc.start()
    try:
        aggregate(parsed, contributions, parent=adapters[0])
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    in_float64 = 2 * (count + 1) * module_bytes
    assert peak_bytes <= modules * module_bytes + 2 * in_float64 + (2 << 20)
