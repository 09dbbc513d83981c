"""A site keeps the labels that it lacks, and its mix of labels stays out of the shared model."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

import collegium
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from deploy.demo import random_llama
from tests.support import kind_data
from tests.support.exports import run_onnx
from tests.support.kind_data import Rows, write_rows
from tests.support.local_policies import make_private
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tests.support.task_specs import task_spec
from tests.support.workers import assert_close, ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import Message, Record
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.evaluation.evaluator import Evaluator
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.objectives import NextTokenObjective
from tier_local.learning.kinds.model_card import CALIBRATION_FILE
from tier_local.learning.models import model_cache
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.label_offsets import MASKED, compute_offsets, with_offsets
from tier_local.learning.training.learner import Learner

pytestmark = pytest.mark.usefixtures("no_memory_limit")
THREE = {"labels": ["no", "yes", "absent"], "stratum_weights": "equal"}


class Site:
    def __init__(self, spec: TaskSpec, records: list[Record], model: Path | None = None) -> None:
        self.spec, self.records, self.kind = spec, records, load_kind(spec.data, model)
        self.learner, self.parent = (
            Learner(self.kind, spec, ComputeOptions(threads=1)),
            self.kind.create_initial_adapter(spec),
        )
        self.examples = self.kind.encode(records).examples

    def train(self, **options: Any) -> Tensors:
        return self.learner.train(self.parent, self.examples, "seed", 1, ignore, **options).tensors

    def compute_losses(self, adapter: Tensors, offsets: Any = None) -> Any:
        return self.learner.evaluate_per_example({"": adapter}, with_offsets(self.examples, offsets), ignore)[
            ""
        ]


def make_rows(survivors: int, deaths: int) -> Rows:
    ages = np.random.default_rng(survivors).normal(60, 15, survivors + deaths)
    return [
        {"age": round(age + 15 * (n < deaths), 4), "label": "yes" if n < deaths else "no"}
        for n, age in enumerate(ages.tolist())
    ]


def make_site(rows: Rows, steps: int = 10, **data: Any) -> Site:
    training = {"steps": steps, "batch_size": 200, "learning_rate": 0.1, "seed": 1}
    spec = task_spec(data=TABLE["data"] | data, adapter=TABLE["adapter"], training=training)
    return Site(spec, [Record((), spec.data.labels.index(row["label"]), None, row) for row in rows])


@pytest.mark.parametrize(
    ("kind", "rows", "data"),
    [
        ("tabular-classification", kind_data.make_table(40), THREE | {"stratum_weights": "examples"}),
        ("image-classification", kind_data.make_images(20), THREE | {"labels": ["normal", "pneumonia", "x"]}),
        ("embedding-classification", kind_data.make_sentences(20), THREE),
        ("text-classification", kind_data.make_sentences(20), THREE),
        (
            "token-classification",
            kind_data.make_sentences(20),
            {"options": {"tags": ["O", "B-Disease", "I-Disease", "B-Drug"]}},
        ),
    ],
)
def test_an_absent_labels_weights_do_not_move(kind: str, rows: Rows, data: Any, tmp_path: Path) -> None:
    model = kind_data.save_tiny_encoder(tmp_path / "bert") if "text" in rows[0] else None
    task = collegium.draft(
        rows, model, kind=kind, one_row_per_person=True, private=False, model_cache=tmp_path / "cache"
    ).update(data=data)
    spec = task.build(tmp_path / "task").spec
    folder = model_cache.find(spec.base_model, task.model_cache)
    site = Site(
        spec, load_records(load_kind(spec.data, folder), write_rows(tmp_path / "rows.jsonl", rows)), folder
    )
    trained, labels = site.train(), len(site.kind.count_labels(site.examples))
    (step,) = (
        each - site.parent[name] for name, each in trained.items() if each.ndim == 2 and len(each) == labels
    )
    assert step.any(axis=1).tolist() == [True] * (labels - 1) + [False]


def make_language_site(folder: Path, labels: list[str]) -> Site:
    random_llama.write(folder)
    data = {"kind": "choices", "template": "plain", "labels": labels, "max_tokens": 16}
    records = [Record((Message(role="user", content=text),), int(text == "y")) for text in "xyzw"]
    training = {"steps": 1, "batch_size": 4, "learning_rate": 0.1, "seed": 1}
    return Site(task_spec(data=data, training=training), records, folder)


def test_lora_trains_as_if_an_absent_label_were_not_in_the_task(tmp_path: Path) -> None:
    two, three = (make_language_site(tmp_path / labels, list(labels)) for labels in ("ab", "abc"))
    gradients = (
        each.learner.compute_gradient(two.parent, each.examples, [0, 1], ignore) for each in (two, three)
    )
    assert_close(*(each.tensors for each in gradients), None)


@pytest.mark.parametrize("labels", [["a", "b", "c"], ["aa", "ab", "ca"]])
def test_a_language_model_applies_offsets_to_whole_labels(labels: list[str], tmp_path: Path) -> None:
    site, offsets = make_language_site(tmp_path / "model", labels), np.array([1.0, -2.0, 0.5])
    trained = site.train()
    plain = site.learner.model.classify(trained, site.examples, ignore)
    expected = torch.from_numpy(plain + offsets).log_softmax(dim=1)[range(4), [0, 1, 0, 0]]
    assert site.compute_losses(trained, offsets) == pytest.approx(-expected.numpy())
    (folder := tmp_path / "export").mkdir()
    site.kind.export(site.spec, trained, ExportOptions(label_offsets=offsets, logit_scale=2), folder)
    assert json.loads((folder / CALIBRATION_FILE).read_text()) == {"scale": 2, "offsets": offsets.tolist()}
    scaled = site.learner.model.classify(trained, with_offsets(site.examples, offsets, 2), ignore)
    assert scaled == pytest.approx(torch.from_numpy(2 * plain + offsets).log_softmax(dim=1).numpy())


def test_long_labels_are_adjusted_where_they_branch() -> None:
    tokens, offsets = [(1, 2), (1, 3), (1, 4), (5, 2), (6, 2)], np.array([0.5, -1, MASKED, 2, MASKED])
    objective = NextTokenObjective(tokens)

    def adjust(label: int) -> torch.Tensor:
        row = objective.training_row(Example(np.array([7, 7]), np.zeros(2, bool), label, offsets))
        return objective.adjust(torch.zeros(2, 8), [row, row], [1, 2])

    assert (adjust(0) == MASKED).nonzero().tolist() == [[0, 6], [1, 4]]
    constants = [float(adjust(label)[[0, 1], tokens[label]].sum()) - offsets[label] for label in (0, 1, 3)]
    assert np.ptp(constants) < 1e-6


def test_a_site_with_one_label_changes_nothing_and_can_score_the_other() -> None:
    site, others = make_site(make_rows(50, 0)), make_site(make_rows(0, 5))
    np.testing.assert_equal(site.train(), site.parent)
    losses = others.compute_losses(site.parent, compute_offsets(site.kind, site.examples))
    assert losses == pytest.approx(-np.log(0.5 / 51))


def test_the_shared_model_has_the_stated_risks_and_a_sites_own_model_the_sites(tmp_path: Path) -> None:
    everyone, intensive_care = make_rows(920, 80), make_rows(240, 160)
    shares = collegium.draft(
        everyone, kind="tabular-classification", one_row_per_person=True, private=False
    ).spec.data.expected_shares
    site = make_site(intensive_care, steps=80, stratum_weights=shares)
    trained, own = site.train(), compute_offsets(site.kind, site.examples)
    for rows, offsets, rate in ((intensive_care, own, 0.4), (everyone, None, 0.08)):
        site.kind.export(site.spec, trained, ExportOptions(label_offsets=offsets), tmp_path)
        assert run_onnx(tmp_path, rows)[:, 1].mean() == pytest.approx(rate, rel=0.2)
    assert not (tmp_path / CALIBRATION_FILE).exists()
    evaluator = Evaluator(site.spec, site.kind, site.records, calibrations={"own": Calibration(offsets=own)})
    evaluation = evaluator.evaluate({"own": trained})
    assert evaluation.models["own"]["loss_nats"].value == pytest.approx(
        site.compute_losses(trained, own).mean(), abs=1e-3
    )


def test_a_vote_with_two_deaths_per_hospital_refuses_that_nobody_dies(tmp_path: Path) -> None:
    draft = TABLE | {"data": TABLE["data"] | {"stratum_weights": {"no": 0.95, "yes": 0.05}}}
    network = SimulatedNetwork(tmp_path, [make_rows(38, 2), make_rows(39, 2)], draft, steps=40)
    network.permit(min_group_records=5)
    nobody = {
        name: np.float32([5, -5]) if each.ndim == 1 else 0 * each for name, each in network.train().items()
    }
    (file := tmp_path / "nobody").write_bytes(network.spec.manifest.encode(nobody))
    vote = network.evaluate(trained=network.trained, nobody=file)
    assert vote.records == 81
    assert vote.losses_nats["trained"] < vote.losses_nats["nobody"] - 0.1


def test_a_vote_allows_for_the_hospitals_mix_of_labels(tmp_path: Path) -> None:
    loss_nats = SimulatedNetwork(tmp_path, [make_rows(90, 10)]).evaluate().losses_nats["parent"]
    assert loss_nats == pytest.approx(-0.9 * np.log(0.9) - 0.1 * np.log(0.1), abs=0.005)


def test_one_patient_moves_a_private_step_by_at_most_the_clip_norm(monkeypatch: pytest.MonkeyPatch) -> None:
    sums, plain = [], make_site(make_rows(40, 1), steps=1)
    monkeypatch.setattr(
        dp_sgd,
        "add_noise",
        lambda weights, _: sums.append(torch.cat([each.grad.flatten() for each in weights])),
    )
    for records in (plain.records, plain.records[1:]):
        site = Site(make_private(plain.spec, sample_rate=1), records)
        site.train(patients=[[index] for index in range(len(records))])
    assert 0 < (sums[0] - sums[1]).norm() <= 1.001 * plain.spec.training.max_grad_norm
