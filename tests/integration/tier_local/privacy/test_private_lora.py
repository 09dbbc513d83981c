"""The default draft of a language model: it learns without a waiver, and keeps a rare label's probability."""

import random
from pathlib import Path
from statistics import fmean

import numpy as np
import pytest
import torch

import collegium
from contracts.task.communication import count_hospital_bytes
from deploy.demo import random_llama
from tests.support.kind_data import Rows
from tests.support.transfers import record_transfers
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.initial_adapter import LORA_A
from tier_local.learning.training.label_prior import apply_shift
from tier_local.learning.training.learner import Learner
from tier_local.site.policy.schema import read_policy

pytestmark = pytest.mark.usefixtures("no_memory_limit")
RARE_SHARE = 0.1


def make_rows(count: int, seed: int) -> Rows:
    generator, rows = random.Random(seed), []
    for at in range(count):
        is_rare = at % round(1 / RARE_SHARE) == 0
        text = "".join(generator.choices("mnopqr", k=5)) + "xy"[is_rare] * 8
        rows.append({"text": text, "label": "ab"[is_rare], "patient_id": f"P{seed}-{at}"})
    return rows


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> collegium.Task:
    random_llama.write(model := tmp_path_factory.mktemp("lora") / "model")
    drafted = collegium.draft(make_rows(200, 0), model, rounds=1, model_cache=model.with_name("cache"))
    # The random model reads little but the last tokens.
    return drafted.update(data={"template": "plain", "prompt": "{text}"})


@pytest.fixture(scope="module")
def start(task: collegium.Task) -> collegium.Run:
    return collegium.Run.load(task.build(task.model_cache.with_name("start")).folder, task.model_cache)


def predict_rare(run: collegium.Run, rows: Rows, adapter: str = "federated") -> list[float]:
    return [each["probability_b"] for each in run.predict(rows, adapter=adapter)]


def test_the_initial_adapter_favors_no_label_until_a_site_shifts_it(task: collegium.Task) -> None:
    # As in a draft, most of the prompt is alike for all texts.
    task = task.update(data={"template": "raw", "prompt": 'This text: "{text}" means in one word: "'})
    spec, kind = task.spec, task.load_kind()
    initial = kind.initialize_from_texts(spec, kind.create_initial_adapter(spec), None)
    learner, examples = (
        Learner(kind, spec, ComputeOptions(threads=1)),
        kind.encode(task.check(make_rows(50, 1)).records).examples,
    )
    shifted = apply_shift(initial, learner.fit_label_prior(initial, [1 - RARE_SHARE, RARE_SHARE]))
    found = [
        np.exp(learner.model.classify(each, examples, lambda *_: None))[:, 1].mean()
        for each in (initial, shifted)
    ]
    assert found == pytest.approx([0.5, RARE_SHARE], rel=0.35)
    trained = {
        name: each + (np.arange(each.shape[1]) > 0) * ("lora_B" in name) for name, each in shifted.items()
    }
    held = learner.read_label_prior({name: np.float32(each) for name, each in trained.items()})
    assert np.exp(held[1]) == pytest.approx(RARE_SHARE, rel=0.35)


@pytest.mark.parametrize("micro_batch_size", [1, 4])
def test_a_patients_gradient_is_as_long_as_their_error(
    task: collegium.Task, start: collegium.Run, micro_batch_size: int
) -> None:
    task, rows = task.update(training={"micro_batch_size": micro_batch_size}), make_rows(2, 1)
    learner = Learner(kind := task.load_kind(), task.spec, ComputeOptions(threads=1))
    learner.with_adapter(start.load_adapter("federated"))
    examples = kind.encode(task.check(rows).records).examples
    rare, common = predict_rare(start, rows)
    for example, error in zip(
        learner.model.prepare_training(examples, [0, 1], 20), (1 - rare, common), strict=True
    ):
        dp_sgd.sum_clipped_gradients(
            learner.model, [[example]] * 3, 1, micro_batch_size, lambda: None, ErrorBoundary(is_strict=True)
        )
        gradients = [each.grad for each in learner.model.adapter.list_trainable()]
        assert float(torch.nn.utils.get_total_norm(gradients)) == pytest.approx(3 * error, rel=1e-3)


@pytest.mark.slow
def test_hospitals_with_default_policies_share_the_noise_and_learn(
    task: collegium.Task, start: collegium.Run, tmp_path: Path
) -> None:
    rows, test = make_rows(400, 2), make_rows(100, 3)
    with record_transfers() as sizes_bytes:
        run = collegium.simulate(task, rows, networks=2, hospitals=2, validate=False, out=tmp_path / "run")
    assert sum(sizes_bytes) / 4 == count_hospital_bytes(run.spec, 2) + run.spec.manifest.file_bytes
    assert not [each for each in run.relaxed_rules if each.startswith("policy")]
    policies = list(map(read_policy, run.folder.rglob("policy.json")))
    assert [len(each.grants[run.spec.digest].relies_on) for each in policies] == [1] * 4
    assert not any(dataset.privacy_waived for each in policies for dataset in each.datasets.values())
    before, after = start.load_adapter("federated"), run.load_adapter("federated")
    for name in before:
        assert np.allclose(before[name], after[name]) == name.endswith(LORA_A)
    first, last = (abs(fmean(predict_rare(each, test)) - RARE_SHARE) for each in (start, run))
    assert last < 0.9 * first
