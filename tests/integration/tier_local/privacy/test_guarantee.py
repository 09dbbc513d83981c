"""A server's request runs the mechanism that the accountant assumes: its sampling, its unit and its noise.

All records here are nearly the same, so their clipped gradients point the same way. Without noise, the norm
of a step's gradient is then the clip norm times the number of units that the step included.
"""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch.optim.optimizer import register_optimizer_step_pre_hook

from tests.support.local_policies import with_privacy
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tier_local.learning.training import dp_sgd

pytestmark = pytest.mark.usefixtures("no_memory_limit")
PATIENTS, RECORDS_PER_PATIENT, STEPS = 20, 3, 30
CLIP_NORM, NOISE_MULTIPLIER = 0.01, 8.0


@pytest.fixture
def no_noise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dp_sgd, "sample_gaussian", lambda count, _std: np.zeros(count))


def observe_gradients(folder: Path, draft: dict[str, Any] = TABLE, **privacy: Any) -> torch.Tensor:
    """Request a round from one hospital; return each step's gradient in clip norms, `(steps, weights)`."""
    rows = [
        {"patient": f"{number % PATIENTS:032x}", "fields": {"age": 70 + number / 1000, "label": "yes"}}
        for number in range(PATIENTS * RECORDS_PER_PATIENT)
    ]
    draft = with_privacy(draft, noise_multiplier=NOISE_MULTIPLIER, vote_noise_multiplier=8.0, **privacy)
    network = SimulatedNetwork(
        folder, [rows], draft, steps=STEPS, max_grad_norm=CLIP_NORM, learning_rate=1e-3
    )
    gradients = []

    def record(optimizer: torch.optim.Optimizer, *_: object) -> None:
        parameters = [each for group in optimizer.param_groups for each in group["params"]]
        gradients.append(torch.cat([each.grad.flatten() for each in parameters]))

    with register_optimizer_step_pre_hook(record):
        network.train()
    assert len(gradients) == STEPS
    return torch.stack(gradients) / CLIP_NORM


@pytest.mark.usefixtures("no_noise")
@pytest.mark.parametrize(
    ("unit", "units"), [("patient", PATIENTS), ("record", PATIENTS * RECORDS_PER_PATIENT)]
)
def test_each_unit_contributes_one_clip_norm(tmp_path: Path, unit: str, units: int) -> None:
    counts = observe_gradients(tmp_path, unit=unit, sample_rate=1.0).norm(dim=1)
    np.testing.assert_allclose(counts, units, rtol=1e-3)


@pytest.mark.usefixtures("no_noise")
def test_each_step_samples_patients_anew_at_the_tasks_rate(tmp_path: Path) -> None:
    counts = observe_gradients(tmp_path, unit="patient", sample_rate=0.25).norm(dim=1).round()
    assert float(counts.mean()) / PATIENTS == pytest.approx(0.25, abs=0.1)  # 5.6 standard errors
    assert len(counts.unique()) > 2


def test_each_step_has_fresh_noise_of_the_tasks_size(tmp_path: Path) -> None:
    data = TABLE["data"] | {"options": TABLE["data"]["options"] | {"hidden_sizes": [128]}}
    gradients = observe_gradients(tmp_path, TABLE | {"data": data}, unit="patient", sample_rate=0.05)
    assert float(gradients.var(dim=0).mean().sqrt()) == pytest.approx(NOISE_MULTIPLIER, rel=0.05)
