"""Small images share the passes of DP-SGD, and none changes a bit of another's gradient."""

import numpy as np
import pytest
import torch

import collegium
from tests.support.seeded_noise import seed_noise
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.learner import Learner


@pytest.fixture(scope="module")
def trial(tmp_path_factory):
    images = np.random.default_rng(0).integers(0, 255, (60, 8, 8), dtype=np.uint8)
    rows = [
        {"patient_id": f"P{at}", "pixels": each.tobytes().hex(), "label": "ab"[at % 2]}
        for at, each in enumerate(images)
    ]
    cache = tmp_path_factory.mktemp("images")
    task = collegium.draft(rows, kind="image-classification", invented=True, model_cache=cache)
    model = Learner(kind := task.load_kind(), task.spec, ComputeOptions(threads=1)).model
    generator = torch.Generator().manual_seed(0)
    for each in model.adapter.list_trainable():
        each.data += 0.05 * torch.randn(each.shape, generator=generator)
    return model, kind.encode(task.check(rows).records).examples


def test_a_step_equals_one_with_a_pass_for_each_image(trial):
    (model, examples), sums, passes = trial, [], []
    for layers in ((), model.per_example_layers):
        model.per_example_layers, boundary = layers, ErrorBoundary(is_strict=True)
        model.adapter.module.zero_grad()
        passes.append(own := [])
        patients = [[each] for each in examples]
        dp_sgd.sum_clipped_gradients(model, patients, 1, 60, lambda own=own: own.append(1), boundary)
        sums.append(torch.cat([each.grad.flatten() for each in model.adapter.list_trainable()]))
    assert (sums[0] - sums[1]).norm() < 1e-4 * sums[0].norm()
    assert 4 * len(passes[1]) < len(passes[0])


def test_an_images_gradient_depends_on_no_other(trial):
    (model, examples), found = trial, []
    for others in (examples[1:20], examples[20:39]):
        with seed_noise(0):
            gradients = dp_sgd._compute_in_random_rows(model, [examples[0], *others], 32, lambda: None)
        found.append(
            {row.numpy().tobytes() for row in torch.cat([each.flatten(1) for each in gradients.tensors], 1)}
        )
    assert len(found[0] & found[1]) == 1
