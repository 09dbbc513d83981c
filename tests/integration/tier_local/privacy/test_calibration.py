"""A private draft's risks are right for a rare outcome, and what makes them so keeps the sensitivity."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import transformers
from scipy.special import expit

import collegium
from contracts.aggregation import Contribution, aggregate
from contracts.errors import InvalidTaskSpecError
from deploy.consortium.poison import poison_adapter
from tests.integration.tier_local.learning.kinds.test_conformance import POISSON
from tests.integration.tier_local.privacy.test_dp_sgd import sum_gradients
from tests.support import kind_data
from tests.support.exports import run_onnx
from tests.support.kind_data import Rows
from tests.support.plugins import make_kind_wheel
from tests.support.task_specs import changed
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.kinds.module import ArrayExample, collate
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.learner import Learner

pytestmark = pytest.mark.usefixtures("no_memory_limit")
TABLE, SURVIVAL, REGRESSION = "tabular-classification", "tabular-survival", "tabular-regression"


def make_rows(count: int, seed: int) -> Rows:
    """Return patients of whom 9% die. Only `score` predicts that."""
    random = np.random.default_rng(seed)
    values = random.normal(size=(count, 3)).round(3)
    died = random.random(count) < expit(values[:, 0] - 2.7)
    return [
        {"patient_id": f"P{at}", "score": score, "a": a, "b": b, "label": "yes" if died[at] else "no"}
        for at, (score, a, b) in enumerate(values.tolist())
    ]


TABLES = {TABLE: make_rows(300, 1), SURVIVAL: kind_data.make_follow_up(300)}


@pytest.fixture(scope="module")
def task() -> collegium.Task:
    return collegium.draft(make_rows(1500, 1), kind=TABLE).update(hospital_size=500)


def load(task: collegium.Task, rows: Rows) -> tuple[Learner, Sequence[ArrayExample]]:
    kind = task.load_kind()
    return Learner(kind, task.spec, ComputeOptions(threads=1)), kind.encode(load_records(kind, rows)).examples


def test_the_exported_model_has_the_true_risks(task: collegium.Task, tmp_path: Path) -> None:
    run = collegium.simulate(task, make_rows(1500, 1), out=tmp_path / "run", threads=1)
    assert not run.relaxed_rules
    test = make_rows(2000, 2)
    risks = run_onnx(run.export(tmp_path / "model"), test)[:, 1]
    true = expit([row[task.spec.data.inputs[0]] - 2.7 for row in test])
    assert risks == pytest.approx([each["probability_yes"] for each in run.predict(test)], abs=1e-5)
    assert risks.mean() == pytest.approx(true.mean(), rel=0.3)
    # The untrained model has the right mean too.
    assert np.abs(risks - true).mean() < 0.6 * np.abs(true.mean() - true).mean()


@pytest.mark.parametrize("is_calibrated", [True, False])
def test_the_gradients_of_a_rare_and_a_common_label_cancel_at_the_right_risk(
    task: collegium.Task, is_calibrated: bool
) -> None:
    mix = {"no": 0.9, "yes": 0.1}
    task = task.update(data={"stratum_weights": mix})
    rows = [row | {"score": 1, "a": 2, "b": 0, "label": "no"} for row in make_rows(10, 1)]
    start = load(task, rows)[0].model.adapter.extract()
    rows[0]["label"] = "yes"
    learner, examples = load(task.update(privacy={"calibrated": is_calibrated}), rows)
    learner.with_adapter(start)
    total = sum_gradients(learner, [[each] for each in examples], clip_norm=0.1)
    assert (total.norm() < 0.001) == is_calibrated


@pytest.mark.parametrize("kind", ["text-classification", "embedding-classification", "image-classification"])
def test_they_also_cancel_in_a_pretrained_model(kind, tmp_path):
    if kind == "image-classification":
        base, rows = kind_data.save_tiny_image_model(tmp_path / "base", "vit"), kind_data.make_images(40)
    else:
        base, rows = kind_data.save_tiny_encoder(tmp_path / "base"), kind_data.make_sentences(40)
    options = {"private": True, "invented": True, "model_cache": tmp_path / "cache", "warn": ignore}
    task = collegium.draft(rows, base, kind=kind, one_row_per_person=True, **options)
    learner, examples = load(task, [rows[0], rows[0] | {"label": rows[1]["label"]}])
    learner.model.calibrated_bias.data = torch.tensor([0.0, -2.0])
    gradients = [sum_gradients(learner, [[each]], clip_norm=0.1) for each in examples]
    (risks,) = (
        task.load_kind().forward(learner.model.adapter.module, collate([examples[0].inputs])).softmax(-1)
    )
    mean = sum(risks[each.stratum] * gradient for each, gradient in zip(examples, gradients, strict=True))
    assert mean.norm() < 0.01 * min(each.norm() for each in gradients)


@pytest.mark.parametrize("bias", [0, 1])
def test_only_a_new_head_starts_at_the_hospitals_mix(bias, tmp_path):
    base, rows = kind_data.save_tiny_encoder(tmp_path / "base"), kind_data.make_sentences(40)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(base)
    model.classifier.bias.data[0] = bias
    model.save_pretrained(base)
    options = {"private": True, "invented": True, "model_cache": tmp_path / "cache", "warn": ignore}
    task = collegium.draft(rows, base, kind="text-classification", one_row_per_person=True, **options)
    learner, _ = load(task, rows)
    shift = learner.fit_label_prior(learner.model.adapter.extract(), [0.9, 0.1])
    assert list(shift.values()) == ([] if bias else [pytest.approx([np.log(3), -np.log(3)])])


@pytest.mark.parametrize("hazard", [0.01, 0.05])
def test_the_gradients_of_early_and_late_events_cancel_at_the_right_hazards(hazard: float) -> None:
    options = {"times": [30, 60, 90], "initial_hazards": [hazard] * 3}
    task = collegium.draft(rows := TABLES[SURVIVAL], kind=SURVIVAL, options=options)
    quantiles = -np.log((np.arange(len(rows)) + 0.5) / len(rows)) / hazard
    same = {"score": 0, "sex": "F", "event": 1}
    rows = [row | same | {"duration": days} for row, days in zip(rows, quantiles.tolist(), strict=True)]
    learner, examples = load(task, rows)
    assert sum_gradients(learner, [[each] for each in examples], clip_norm=1).norm() < 0.002 * len(rows)


def make_outcomes(count: int, seed: int, scale: float) -> Rows:
    """Return patients with exponential times, whose mean is `scale`. Follow-up ends at 1."""
    random = np.random.default_rng(seed)
    pairs = enumerate(zip(random.normal(size=count), random.exponential(scale, count), strict=True))
    return [
        {"patient_id": at, "score": score, "target": time, "duration": min(time, 1), "event": int(time < 1)}
        for at, (score, time) in pairs
    ]


@pytest.mark.parametrize(
    ("kind", "scale", "options"), [(SURVIVAL, 20, {"times": [0.5, 1]}), (REGRESSION, 3, {})]
)
def test_the_hospital_decides_the_mean_prediction_and_not_the_sample(
    kind: str, scale: float, options: dict[str, object]
) -> None:
    sample, rows = make_outcomes(300, 1, 1.4), make_outcomes(1000, 2, scale)
    task = collegium.draft(sample, kind=kind, inputs=["score"], options=options)
    task = task.update(data={"dictionary": None})
    learner, examples = load(task, rows)
    tensors, patients = learner.model.adapter.extract(), [[at] for at in range(len(examples))]
    for number in range(1, task.terms.rounds + 1):
        tensors = learner.train(tensors, examples, "", number, ignore, patients=patients).tensors
    predicted = task.load_kind().predict(learner.model, tensors, examples, ignore)
    observed = np.mean([row["event" if kind == SURVIVAL else "target"] for row in rows])
    assert np.mean([each["prediction"] for each in predicted]) == pytest.approx(observed, rel=0.18)


@pytest.mark.parametrize("is_calibrated", [True, False])
def test_the_intercepts_gradients_cancel_at_the_mean_of_a_skewed_target(is_calibrated):
    random = np.random.default_rng(1)
    rows = [
        {
            "patient_id": at,
            "target": random.lognormal(),
            **dict(zip("abcdefgh", random.normal(size=8), strict=True)),
        }
        for at in range(400)
    ]
    options = {"target_mean": float(np.mean([row["target"] for row in rows]))}
    task = collegium.draft(rows, kind=REGRESSION, options=options)
    learner, examples = load(task if is_calibrated else task.update(privacy={"calibrated": False}), rows)
    gradients = [sum_gradients(learner, [[each]], clip_norm=4)[-1] for each in examples]
    assert (abs(np.mean(gradients)) < 0.02 * np.std(gradients)) == is_calibrated


@pytest.mark.parametrize("scale", [1e-25, 0.1, 10, 1e10, 1e30])
@pytest.mark.parametrize("kind", [TABLE, SURVIVAL, REGRESSION, "image-classification"])
def test_no_parent_lets_a_patient_exceed_the_clip_norm(kind: str, scale: float) -> None:
    rows = make_outcomes(300, 1, 3) if kind == REGRESSION else TABLES.get(kind) or kind_data.make_images(60)
    rows = [row | {"patient_id": at} for at, row in enumerate(rows)]
    learner, examples = load(collegium.draft(rows, kind=kind), rows)
    assert (learner.model.intercept if kind == REGRESSION else learner.model.calibrated_bias) is not None
    random, tensors = np.random.default_rng(1), learner.model.adapter.extract()
    learner.with_adapter(
        {name: scale * random.standard_normal(each.shape, np.float32) for name, each in tensors.items()}
    )
    for patient in [*([each] for each in examples[:10]), examples[:8]]:
        assert sum_gradients(learner, [patient], clip_norm=0.1).norm() <= 0.1 * (1 + 1e-5)


@pytest.mark.parametrize("hidden_sizes", [[], [8]])
@pytest.mark.parametrize("kind", TABLES)
def test_shared_passes_have_one_size_and_give_each_patients_own_gradient(
    kind: str, hidden_sizes: list[int]
) -> None:
    task = collegium.draft(TABLES[kind], kind=kind, options={"hidden_sizes": hidden_sizes})
    learner, examples = load(task, TABLES[kind][:51])
    model, patients, sizes = learner.model, [[each] for each in examples], set()
    learner.with_adapter(learner.train(model.adapter.extract(), examples, "", 1, ignore, patients=[]).tensors)
    with model.adapter.module.register_forward_pre_hook(lambda _, args: sizes.add(len(args[0]))):
        together = sum_gradients(learner, patients, clip_norm=1)
    assert sizes == {model.shared_pass_rows}
    model.per_example_layers = ()
    torch.testing.assert_close(together, sum_gradients(learner, patients, clip_norm=1), atol=1e-5, rtol=0)


def test_a_plugins_model_needs_a_bias_for_its_logits(
    task: collegium.Task, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind, hidden, last = task.load_kind(), torch.nn.Linear(3, 2), torch.nn.Linear(2, 2)
    monkeypatch.setattr(kind, "build_model", lambda: torch.nn.Sequential(hidden, last))
    assert Learner(kind, task.spec, ComputeOptions(threads=1)).model.calibrated_bias is last.bias
    monkeypatch.setattr(kind, "build_model", lambda: torch.nn.Linear(3, 2, bias=False))
    with pytest.raises(InvalidInputError, match=r"privacy\.calibrated"):
        Learner(kind, task.spec, ComputeOptions(threads=1))
    Learner(kind, task.update(privacy={"calibrated": False}).spec, ComputeOptions(threads=1))


def make_jumps(count: int, readings: int, seed: int) -> Rows:
    """Return series that mostly stay level, and rise by 0.3 a step on average."""
    random, shape = np.random.default_rng(seed), (count, readings)
    series = np.cumsum(random.exponential(size=shape) * (random.random(shape) < 0.3), axis=1)
    return [{"patient_id": at, "values": values} for at, values in enumerate(series.round(3).tolist())]


def train(task: collegium.Task, kind: AnyKind, rows: Rows) -> list[float]:
    """Train at one hospital for all of the task's rounds, and return the first output for each row."""
    learner = Learner(kind, task.spec, ComputeOptions(threads=1))
    examples = kind.encode(load_records(kind, rows)).examples
    tensors, patients = learner.model.adapter.extract(), [[at] for at in range(len(examples))]
    for number in range(1, task.terms.rounds + 1):
        tensors = learner.train(tensors, examples, "", number, ignore, patients=patients).tensors
    outputs, _ = learner.model.collect_outputs(tensors, examples, ignore)
    return [float(each.flatten()[0]) for each in outputs]


def test_a_forecast_learns_the_mean_of_skewed_changes() -> None:
    task = collegium.draft(rows := make_jumps(500, 9, 1), kind="forecasting")
    last, target = np.array([row["values"][-2:] for row in rows]).T
    changes = train(task, task.load_kind(), rows) - last
    assert changes.mean() == pytest.approx((target - last).mean(), rel=0.3)


def test_long_series_have_gradients_as_long_as_short_ones() -> None:
    task = collegium.draft(make_jumps(100, 9, 1), kind="forecasting").update(data={"dictionary": None})
    random, spreads = np.random.default_rng(1), []
    for readings in (9, 108):
        walks = random.normal(size=(100, readings)).cumsum(axis=1).tolist()
        learner, examples = load(task, [{"patient_id": at, "values": each} for at, each in enumerate(walks)])
        spreads.append(np.std([sum_gradients(learner, [[each]], clip_norm=4)[-1] for each in examples]))
    assert spreads[1] == pytest.approx(spreads[0], rel=0.25)


def test_a_forecast_of_an_earlier_format_is_clipped_as_before() -> None:
    task = collegium.draft(kind_data.make_series(100), kind="forecasting")
    with pytest.raises(InvalidTaskSpecError, match=r"privacy\.calibrated"):
        changed(task.spec, schema="collegium.task/3")
    model = load(task.update(privacy={"calibrated": False}), kind_data.make_series(10))[0].model
    assert (model.intercept, model.training_loss, model.rate_factors) == (None, None, {})


def draft_plugin(code: str, rows: Rows, folder: Path) -> collegium.Task:
    (wheel := folder / "own.whl").write_bytes(make_kind_wheel(code.replace("PoissonRegression", "Kind")))
    return collegium.draft(rows, plugin=wheel, kind="own", model_cache=folder, warn=ignore)


def make_counts(count: int) -> Rows:
    """Return counts whose mean is 3.3, and whose median is 2."""
    random = np.random.default_rng(1)
    pairs = zip(random.normal(size=count), random.poisson(2 * random.lognormal(size=count)), strict=True)
    return [{"patient_id": at, "x": float(x), "target": int(y)} for at, (x, y) in enumerate(pairs)]


@pytest.mark.usefixtures("forked_kinds")
def test_a_plugins_regression_learns_the_mean_of_a_skewed_target(tmp_path: Path) -> None:
    task = draft_plugin(POISSON.read_text(), rows := make_counts(400), tmp_path)
    predicted = np.exp(train(task, task.load_own_kind(), rows)).mean()
    assert predicted == pytest.approx(np.mean([row["target"] for row in rows]), rel=0.25)
    model = load(task, rows[:10])[0].model
    assert model.intercept is model.adapter.parameters["0.bias"]
    assert model.rate_factors == {"0.bias": 20}


@pytest.mark.usefixtures("forked_kinds")
def test_a_plugin_without_an_intercept_is_clipped_to_one_length(tmp_path: Path) -> None:
    code = POISSON.read_text().replace("inputs), 1)", "inputs), 1, bias=False)")
    spec = draft_plugin(code, make_counts(100), tmp_path).spec
    assert (spec.is_calibrated, spec.training.max_grad_norm) == (False, 0.1)


def draft_tagger(rows: Rows, folder: Path, **options: Any) -> collegium.Task:
    base = kind_data.save_tiny_encoder(folder / "base")
    options = {"private": True, "one_row_per_person": True, "warn": ignore} | options
    return collegium.draft(rows, base, kind="token-classification", model_cache=folder / "cache", **options)


@pytest.mark.parametrize("is_calibrated", [True, False])
def test_a_few_missed_entities_outweigh_many_sentences_without_any(is_calibrated, tmp_path):
    task = draft_tagger(rows := kind_data.make_sentences(40), tmp_path, invented=True)
    learner, examples = load(task.update(privacy={"calibrated": is_calibrated}), [*rows[::2], *rows[1:6:2]])
    head = learner.model.adapter.module.classifier
    outside = torch.tensor([tag == "O" for tag in task.spec.data.options["tags"]])
    head.weight.data.zero_()
    head.bias.data = torch.where(outside, 0.96, 0.02).log()
    sum_gradients(learner, [[each] for each in examples], clip_norm=0.1)
    assert (head.bias.grad[outside] > 0) == is_calibrated


@pytest.mark.parametrize("tags", [None, ["B-Disease", "I-Disease", "O"]])
def test_a_private_tagger_needs_enough_patients_with_an_entity(tags, tmp_path):
    rows, options = kind_data.make_sentences(100), tags and {"tags": tags}
    if tags:
        rows = [row | {"tags": list(map(tags.index, row["tags"]))} for row in rows]
    with pytest.raises(InvalidInputError, match="2,000"):
        draft_tagger(rows, tmp_path, options=options)
    with pytest.raises(InvalidInputError, match="4,000"):
        draft_tagger(rows, tmp_path, options=options, patients=2000, epsilon=4)
    spec = draft_tagger(rows, tmp_path, options=options, patients=2000).spec
    assert (spec.training.steps, spec.privacy.sample_rate, spec.adapter.rank) == (40, 0.1, 4)
    assert draft_tagger(rows, tmp_path, options=options, private=False).spec.adapter.rank == 16


def test_a_poison_that_passes_beside_one_honest_update_cannot_reverse_it(task: collegium.Task) -> None:
    parent, honest = {"weight": np.zeros(2, np.float32)}, {"weight": np.array([1, 2], np.float32)}
    accepted = [Contribution("0x1", "a", honest), Contribution("0x2", "b", poison_adapter(parent, honest))]
    assert aggregate(task.spec.aggregation, accepted, parent=parent)["weight"] == pytest.approx(0, abs=1e-4)


def test_a_private_draft_keeps_its_authors_choices() -> None:
    rows = make_rows(300, 1)
    default = collegium.draft(rows, kind=TABLE)
    assert default.spec.aggregation.rule == "geometric_median"
    assert default.update(aggregation={"rule": "mean"}).spec.aggregation.rule == "mean"
    chosen = collegium.draft(rows, kind=TABLE, robust=True, options={"hidden_sizes": [4]}).spec
    assert (chosen.aggregation.rule, chosen.data.options["hidden_sizes"]) == ("closest_majority", [4])
