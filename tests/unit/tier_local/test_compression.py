"""Quantized differences between a server and its sites: which tasks use them, and error feedback."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.adapter import slices
from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import InvalidAdapterError
from contracts.task import TaskSpec
from contracts.task.communication import get_inner_format
from tests.support.local_policies import make_private, make_spec
from tests.support.task_specs import changed, task_spec
from tier_local.compression import DeltaEncoder, require_delta_format

A, B = "layer.lora_A.weight", "layer.lora_B.weight"
COMPRESSION = {"method": "quantized_delta"}
START: Tensors = {
    A: np.random.default_rng(0).standard_normal((16, 200), np.float32),
    B: np.zeros((300, 16), np.float32),
}


def build_spec(bits: int) -> TaskSpec:
    return task_spec(Manifest.from_tensors(START), compression=COMPRESSION | {"bits": bits})


@pytest.mark.parametrize("bits", [1, 2, 4, 8])
def test_errors_of_many_inner_rounds_do_not_add_up(
    bits: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slices, "SLICE_VALUES", 1024)
    spec, step = build_spec(bits), np.random.default_rng(1).laplace(size=START[B].shape).astype(np.float32)
    encoder, received, errors = DeltaEncoder(spec, tmp_path), START, []
    for number in range(1, 31):
        delta = encoder.encode(received, {A: received[A], B: received[B] + step})
        received = dict(require_delta_format(spec).decode(received, delta))
        errors.append(np.linalg.norm(received[B] - number * step))

    # Without feedback, the same error would be made 30 times.
    assert errors[-1] < 6 * errors[0]
    corrected = spec.manifest.decode(b"".join(encoder.add_residual(received)))
    np.testing.assert_allclose(corrected[B], 30 * step, atol=1e-3)
    assert np.array_equal(corrected[A], START[A]), "a frozen tensor must stay exact"
    assert len(delta) < (bits + 0.2) / 32 * spec.manifest.file_bytes


@pytest.mark.parametrize("wrong", [np.full((300, 16), np.nan, np.float32), np.zeros(16, np.float32)])
def test_invalid_adapter_is_not_encoded(wrong: Any, tmp_path: Path) -> None:
    encoder = DeltaEncoder(build_spec(4), tmp_path)
    for _ in ("without a residual", "with one"):
        with pytest.raises(InvalidAdapterError):
            encoder.encode(START, {**START, B: wrong})
        encoder.encode(START, START)


@pytest.mark.parametrize(
    "spec",
    [
        make_private(make_spec()),
        make_spec(secure_aggregation=True),
        make_spec(gradient_averaging=True),
        make_spec(workflow="cyclic"),
        make_spec(workflow="swarm"),
    ],
)
def test_inner_rounds_are_exact_unless_the_server_averages_plain_adapters(spec: TaskSpec) -> None:
    assert get_inner_format(changed(spec, compression=COMPRESSION)) == spec.manifest
