"""The server's AdamW on tensors of several slices, and on extreme gradients."""

from io import BytesIO

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest, Tensors
from contracts.adapter.slices import SLICE_VALUES
from tests.support.task_specs import task_spec
from tier_local.server.optimizer import ServerAdamW


@pytest.mark.parametrize("magnitude", [1.0, float(np.finfo(np.float32).max)])
def test_constant_gradient_moves_every_value_by_the_learning_rate(magnitude: float) -> None:
    random, shapes = np.random.default_rng(1), {"large": (3, SLICE_VALUES // 2), "small": (2, 3)}
    signs = {name: random.choice([-1, 1], shape).astype(np.float32) for name, shape in shapes.items()}
    gradient: Tensors = {name: np.multiply(each, magnitude) for name, each in signs.items()}
    adapter: Tensors = {name: np.zeros_like(each) for name, each in signs.items()}
    manifest = Manifest.from_tensors(adapter)
    optimizer = ServerAdamW(task_spec(manifest), BytesIO())
    for _ in range(3):
        adapter = manifest.decode(b"".join(optimizer.step(adapter, [gradient] * 2, [10_000, 1], 0.1)))
    for name, each in signs.items():
        np.testing.assert_allclose(adapter[name], -0.3 * each, rtol=1e-4)


@pytest.mark.parametrize(("kind", "step"), [("choices", 4), ("text-classification", 0.1)])
def test_only_a_language_models_first_column_of_b_trains_faster(kind, step):
    shapes = {"last.lora_A.weight": (3, 2), "last.lora_B.weight": (SLICE_VALUES // 2, 3)}
    adapter = {name: np.zeros(shape, np.float32) for name, shape in shapes.items()}
    spec = task_spec(manifest := Manifest.from_tensors(adapter))
    spec = spec.model_copy(update={"training": spec.training.model_copy(update={"pools_intercepts": True})})
    spec = spec.model_copy(update={"data": spec.data.model_copy(update={"kind": kind})})
    gradient = {name: each - 1 for name, each in adapter.items()}
    found = manifest.decode(b"".join(ServerAdamW(spec, BytesIO()).step(adapter, [gradient], [1], 0.1)))
    assert np.allclose(found["last.lora_A.weight"], 0.1, rtol=1e-4)
    assert np.allclose(found["last.lora_B.weight"], [step, 0.1, 0.1], rtol=1e-4)
