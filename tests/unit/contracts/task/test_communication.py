"""The bytes on a hospital's link."""

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest
from contracts.task.communication import count_hospital_bytes
from contracts.task.draft import Draft


def test_a_private_step_of_an_8b_models_last_layer_moves_only_b():
    shapes = {"last.lora_A.weight": (256, 14_336), "last.lora_B.weight": (4096, 256)}
    manifest = Manifest.from_tensors({name: np.zeros(shape, np.float32) for name, shape in shapes.items()})
    data = {"kind": "choices", "labels": ["no", "yes"], "prompt": "{text}", "max_tokens": 64}
    settings = {"name": "notes", "model": "folder:base", "hospital_size": 2000, "data": data}
    settings |= {"privacy": {"epsilon": 8, "unit": "patient"}, "adapter": {"freeze_a": True}}
    spec = Draft.parse(settings | {"training": {"learning_rate": 0.01}}).to_spec()
    spec = spec.model_copy(update={"manifest": manifest})
    assert count_hospital_bytes(spec, 0) == pytest.approx((2 * spec.training.steps - 1) * 4 * 2**20, rel=0.01)
