"""The training loop on modules that have recurrent layers, batch normalization or unusual shapes."""

from collections.abc import Callable

import numpy as np
import pytest
import torch
from torch import Tensor, nn

from contracts.adapter.manifest import Manifest
from contracts.digests import ZERO_DIGEST
from tests.support.task_specs import task_spec
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.module import Classifier, Fields
from tier_local.learning.training.learner import Learner


class Recurrent(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.lstm, self.head = nn.LSTM(1, 8, 2, batch_first=True, dropout=0.5), nn.Linear(8, 2)
        self.temperature = nn.Parameter(torch.tensor(1.0))

    def forward(self, inputs: Tensor) -> Tensor:
        return self.head(self.lstm(inputs[..., None])[0][:, -1]) * self.temperature


def build_volumetric() -> nn.Module:
    layers = nn.Conv3d(1, 4, 2), nn.BatchNorm3d(4), nn.Dropout(), nn.Flatten(), nn.Linear(4, 2)
    return nn.Sequential(nn.Unflatten(1, (1, 2, 2, 2)), *layers)


class Experiment:
    def __init__(self, build: Callable[[], nn.Module], prevalence: float, weights: str = "equal") -> None:
        class Kind(Classifier):
            build_model = staticmethod(build)

            def parse(self, fields: Fields) -> tuple[list[float], int]:
                return list(map(float, fields["x"])), self.parse_label(fields)

        data = {
            "kind": "own",
            "inputs": ["x"],
            "target": "y",
            "labels": ["0", "1"],
        }
        spec = task_spec(
            data=data | {"stratum_weights": weights},
            plugin=ZERO_DIGEST,
            adapter={"method": "full"},
            training={"steps": 125, "batch_size": 16, "learning_rate": 0.02, "seed": 1},
        )
        random, labels = np.random.default_rng(1), [int(n < 1000 * prevalence) for n in range(1000)]
        records = [Record((), y, None, {"x": random.normal(y / 2, 1, 8), "y": y}) for y in labels]
        self.kind, self.weights = Kind(spec.data, None), weights
        self.examples, self.learner = (
            self.kind.encode(records).examples,
            Learner(self.kind, spec, ComputeOptions(threads=1)),
        )
        self.parent = self.kind.create_initial_adapter(spec)

    def train(self) -> dict[str, np.ndarray]:
        return self.learner.train(self.parent, self.examples, "seed", 1, ignore).tensors

    def vote(self, adapter: dict[str, np.ndarray], weights: str) -> float:
        return self.learner.evaluate({"": adapter}, self.examples, ignore)[""].loss_nats(1, weights)


@pytest.mark.parametrize("build", [Recurrent, build_volumetric])
def test_the_adapter_is_the_whole_state(build: Callable[[], nn.Module]) -> None:
    one, other = Experiment(build, 0.5), Experiment(build, 0.5)
    manifest, trained = Manifest.from_tensors(one.parent), one.train()
    assert manifest.encode(trained) == manifest.encode(one.train())
    assert one.vote(trained, "equal") == other.vote(trained, "equal") < 0.6
    assert not any(np.array_equal(trained[name], one.parent[name]) for name in trained if "running" in name)


def test_the_task_decides_whether_the_model_takes_labels_as_equally_frequent() -> None:
    equal, plain = (Experiment(lambda: nn.Linear(8, 2), 0.03, each) for each in ("equal", "examples"))
    balanced, calibrated = equal.train(), plain.train()
    assert equal.vote(balanced, "equal") < equal.vote(equal.parent, "equal") < equal.vote(calibrated, "equal")
    assert plain.vote(calibrated, "examples") < plain.vote(balanced, "examples") / 2


def test_an_error_in_a_kind_does_not_quote_the_record() -> None:
    reasons: list[str] = []
    record = Record((), 0, None, {"x": ["Secret"], "y": 0})
    assert not Experiment(Recurrent, 0.5).kind.encode([record], on_unusable=reasons.append).examples
    assert len(reasons) == 1
    assert "Secret" not in reasons[0]
