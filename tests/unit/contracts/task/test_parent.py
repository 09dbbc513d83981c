"""Tests for the parent artifact: an adapter plus the outer optimiser's momentum."""

from typing import Any

import numpy as np
import pytest

from contracts.adapter.manifest import MOMENTUM_PREFIX
from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.errors import InvalidAdapterError, InvalidTaskSpecError
from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter, next_parent, read_parent
from tests.support.errors import raises_invalid_adapter
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, SPEC, make_adapter
from tests.support.task_specs import changed

OUTER = {"name": "nesterov", "momentum_millionths": 900_000, "learning_rate_millionths": 700_000}
INITIAL_ADAPTER_DIGEST = sha256_digest(INITIAL_ADAPTER)


def make_spec(**changes: Any) -> TaskSpec:
    return changed(SPEC, **changes)


def contributions(seeds: range) -> list[Contribution]:
    adapters = [(seed, make_adapter(seed)) for seed in seeds]
    return [
        Contribution(f"0x{seed:040x}", sha256_digest(data), MANIFEST.decode(data)) for seed, data in adapters
    ]


def test_without_an_outer_optimiser_a_parent_is_an_adapter() -> None:
    result = next_parent(
        SPEC, read_parent(SPEC, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(1, 2))
    )
    assert result.data == make_adapter(1)
    assert result.momentum is None
    assert SPEC.parent_manifest == SPEC.manifest
    assert read_parent(SPEC, result.digest, result.data).digest == result.digest


def test_with_an_outer_optimiser_later_parents_carry_momentum() -> None:
    spec = make_spec(outer_optimiser=OUTER)
    first = read_parent(spec, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER)
    assert first.momentum is None
    second = next_parent(spec, first, contributions(range(1, 4)))
    assert len(second.data) == spec.parent_manifest.file_bytes > spec.manifest.file_bytes
    again = read_parent(spec, second.digest, second.data)
    assert again.momentum is not None
    assert again.momentum.keys() == again.adapter.keys() == first.adapter.keys()
    assert {tensor.dtype for tensor in again.momentum.values()} == {np.dtype(np.float32)}
    # From zero momentum, Nesterov's first step is 0.7 · (1 + 0.9) of the way to the mean.
    mean = next_parent(SPEC, first, contributions(range(1, 4))).adapter
    for name, before in first.adapter.items():
        way = (mean[name].astype(np.float64) - before) * 0.7 * 1.9
        np.testing.assert_allclose(again.adapter[name], before + way, rtol=2e-3, atol=2e-3)


def test_the_next_round_follows_from_the_stored_artifact_alone() -> None:
    spec = make_spec(outer_optimiser=OUTER)
    result = next_parent(
        spec, read_parent(spec, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(1, 4))
    )
    stored = read_parent(spec, result.digest, result.data)
    once, again = (next_parent(spec, parent, contributions(range(4, 6))) for parent in (result, stored))
    assert once.data == again.data
    forgetful = next_parent(
        spec, read_parent(spec, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(4, 6))
    )
    assert once.digest != forgetful.digest


def test_unexpected_or_missing_momentum_is_rejected() -> None:
    spec = make_spec(outer_optimiser=OUTER)
    result = next_parent(
        spec, read_parent(spec, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(1, 4))
    )
    with pytest.raises(InvalidAdapterError):
        spec.manifest.decode(result.data)
    with pytest.raises(InvalidAdapterError):
        read_parent(SPEC, result.digest, result.data)
    proposal = make_adapter(1)
    with pytest.raises(InvalidAdapterError):
        read_parent(spec, sha256_digest(proposal), proposal)
    with raises_invalid_adapter("digest_mismatch"):
        read_parent(spec, sha256_digest(proposal), result.data)


def test_adapter_can_be_extracted_from_every_artifact() -> None:
    spec = make_spec(outer_optimiser=OUTER)
    result = next_parent(
        spec, read_parent(spec, INITIAL_ADAPTER_DIGEST, INITIAL_ADAPTER), contributions(range(1, 4))
    )
    assert spec.manifest.encode(extract_adapter(spec, result.data)) == spec.manifest.encode(result.adapter)
    assert spec.manifest.encode(extract_adapter(spec, INITIAL_ADAPTER)) == INITIAL_ADAPTER
    with pytest.raises(InvalidAdapterError):
        extract_adapter(SPEC, result.data)


@pytest.mark.parametrize(
    ("name", "expected"),
    [(MOMENTUM_PREFIX + "w", "reserved"), ("w" * 250, "outer_momentum|match pattern")],
)
def test_tensor_names_leave_room_for_the_momentum(name: str, expected: str) -> None:
    manifest = {"tensors": [{"name": name, "dtype": "F32", "shape": [1]}]}
    with pytest.raises(InvalidTaskSpecError, match=expected):
        changed(SPEC, manifest=manifest, outer_optimiser=OUTER)
