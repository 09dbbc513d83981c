"""`check_kind` passes every built-in kind and the shipped plugins, and names the mistake in a broken kind."""

import random
from collections.abc import Callable
from itertools import count
from pathlib import Path
from statistics import pstdev
from typing import Any
from unittest.mock import ANY

import pytest
import torch
from torch import Tensor, nn

import collegium
from collegium.testing import KindCheckError, check_kind
from contracts.task.tags import BUILTIN_TAGS
from contracts.validation.ratios import get_round_metric, name_result
from contracts.validation.results import Validation
from deploy.demo import random_llama
from tests.support import kind_data
from tests.support.kind_data import save_tiny_encoder
from tests.support.paths import REPOSITORY
from tests.support.plugins import make_wheel
from tier_local.common.network import Network, Site
from tier_local.learning.plugins.authoring import create_project
from tier_local.learning.tasks.check import write_split
from tier_local.runners.commands import validate_adapter

POISSON = REPOSITORY / "examples/poisson-kind/collegium_poisson.py"
VISITS = [{"risk": n / 50, "target": n // 20} for n in range(100)]
SENTENCES = kind_data.make_sentences(60)
SAMPLES: dict[str, tuple[kind_data.Rows, Callable[[Path], object] | None]] = {
    "chat": (
        [{"prompt": f"Bed {n}?", "completion": row["text"]} for n, row in enumerate(SENTENCES)],
        random_llama.write,
    ),
    "choices": ([{"text": row["text"], "label": row["label"]} for row in SENTENCES], random_llama.write),
    "text": ([{"text": row["text"]} for row in SENTENCES], random_llama.write),
    "embedding-classification": (SENTENCES, save_tiny_encoder),
    "forecasting": (kind_data.make_series(60), None),
    "image-classification": (kind_data.make_images(60), None),
    "tabular-classification": (kind_data.make_table(60), None),
    "tabular-regression": (kind_data.make_stays(60), None),
    "tabular-survival": (kind_data.make_follow_up(100), None),
    "text-classification": (SENTENCES, save_tiny_encoder),
    "token-classification": (SENTENCES, save_tiny_encoder),
}


@pytest.mark.parametrize(
    "kind",
    [each if each == "choices" else pytest.param(each, marks=pytest.mark.slow) for each in BUILTIN_TAGS],
)
def test_builtin_kind_passes(kind: str, tmp_path: Path) -> None:
    rows, save_model = SAMPLES[kind]
    if save_model:
        save_model(tmp_path / "base")
    # A language model's kind follows from the columns.
    named = None if BUILTIN_TAGS[kind].generates_text else kind
    task = collegium.draft(
        rows,
        save_model and tmp_path / "base",
        kind=named,
        one_row_per_person=True,
        private=False,
        model_cache=tmp_path / "models",
    )
    assert task.spec.data.kind == kind
    check_kind(task, rows, steps=8)
    check_validation(task, rows, tmp_path)


def check_validation(task: collegium.Task, rows: kind_data.Rows, folder: Path) -> None:
    """A hospital that only validates reports what the evaluator finds for the same records."""
    built = task.build(folder / "task")
    write_split(task.check(rows), folder / "records")
    site = Site(name="one", data_folder=folder / "records", validates_only=True)
    network = Network(name="north", sites=(site,), model_cache=task.model_cache)
    report = validate_adapter(network, built.spec, built.adapter_file, folder / "out")
    overall = Validation.combine({"north": report}, built.spec).overall
    found, main = overall.metrics, name_result(get_round_metric(built.spec.data))
    # An untrained forecaster predicts the last value, and an untrained adapter equals the base model.
    is_trivial = task.spec.data.kind in ("forecasting", "chat", "text")
    assert overall.baselines[main] == (pytest.approx(found[main].value, rel=1e-3) if is_trivial else ANY)
    if task.spec.data.kind == "tabular-regression":
        targets = [row[task.spec.data.target] for row in rows]
        assert overall.baselines[main] == pytest.approx(pstdev(targets), rel=0.01)
    run = collegium.Run.load(built.folder, task.model_cache)
    evaluation = run.evaluate(rows, columns=task.columns, intervals=False)
    exact, trivial = evaluation.models["federated"], evaluation.trivial
    assert trivial.metric == next(iter(found))
    if trivial.metric == main:
        assert trivial.metrics[main] == pytest.approx(overall.baselines[main], rel=0.02)
    run.add_validation(Validation.combine({"north": report}, built.spec))
    card = (run.export(folder / "export", merged=True) / "README.md").read_text()
    assert overall.comparison.describe() in card
    shared = found.keys() & exact.keys()
    assert shared - {"loss_nats"} or task.spec.data.kind == "text"
    # An untrained model's risks are extreme or nearly equal, so bins only approximate these ratios.
    for name in (ratios := shared & {"oe_ratio", "calibration_slope"}):
        assert found[name].low <= exact[name].value <= found[name].high, name
    for name in shared - ratios - {"chrf", "supported_numbers"}:
        assert found[name].value == pytest.approx(exact[name].value, rel=0.02, abs=0.05), name


@pytest.mark.slow
def test_template_passes(tmp_path: Path) -> None:
    create_project(project := tmp_path / "new-kind")
    check_kind(
        collegium.draft(
            VISITS,
            plugin=project,
            kind="new-kind",
            one_row_per_person=True,
            private=False,
            model_cache=tmp_path,
        ),
        VISITS,
    )


@pytest.fixture(scope="module")
def poisson(tmp_path_factory: pytest.TempPathFactory) -> collegium.Task:
    wheel = tmp_path_factory.mktemp("poisson") / "own.whl"
    wheel.write_bytes(make_wheel(POISSON.read_text(), "collegium.kinds", "own_code:PoissonRegression"))
    return collegium.draft(
        VISITS, plugin=wheel, kind="own", one_row_per_person=True, private=False, model_cache=wheel.parent
    )


def test_plugin_passes_and_leaves_pytorch_as_it_was(poisson: collegium.Task) -> None:
    torch.use_deterministic_algorithms(False)
    check_kind(poisson, VISITS)
    assert not torch.are_deterministic_algorithms_enabled()


def test_too_few_records_prove_nothing(poisson: collegium.Task) -> None:
    with pytest.raises(collegium.InvalidInputError):
        check_kind(poisson, VISITS[:7])


def build_unseeded() -> nn.Module:
    linear = nn.Linear(1, 1)
    nn.init.constant_(linear.bias, random.random())
    return nn.Sequential(linear, nn.Flatten(0))


def forward_with_memory(model: Any, inputs: Tensor) -> Tensor:
    if torch.is_grad_enabled():
        model.center = inputs.mean()
    return model(inputs - getattr(model, "center", 0))


def distance(outputs: Tensor, targets: Tensor) -> Tensor:
    return (outputs - targets).abs()


calls = count()
MISTAKES = {
    "parse has state": ("encoding", {"parse": lambda fields: ([float(next(calls))], 1.0)}),
    "bin out of range": ("statistics", {"list_bins": lambda: {"x": ["low"]}, "assign_bins": lambda _: [-1]}),
    "unseeded weights": ("initialization", {"build_model": build_unseeded}),
    "mean loss": ("loss", {"nll": lambda *both: distance(*both).mean()}),
    "negative loss": ("loss", {"nll": lambda *both: distance(*both) - 1}),
    "huge loss": ("loss", {"nll": lambda *both: distance(*both) + 10}),
    "infinite loss": ("loss", {"nll": lambda outputs, targets: distance(outputs, targets.log())}),
    "state outside the adapter": ("state", {"forward": forward_with_memory}),
    "mixed rows": ("batching", {"forward": lambda model, inputs: model(inputs - inputs.mean())}),
    "random loss": (
        "training",
        {"nll": lambda *both: distance(*both) * random.random(), "vote_loss": distance},
    ),
    "higher is better": ("training", {"vote_loss": lambda *both: 5 - distance(*both)}),
    "tensor metric": ("metrics", {"metrics": lambda *both: {"mae": distance(*both).mean()}}),
    "metric needs two labels": ("metrics", {"metrics": lambda _, targets: {"r": 1 / float(targets.std())}}),
    "varying names": ("metrics", {"metrics": lambda _, targets: {f"{each}": 0.0 for each in targets}}),
    "no weights saved": ("export", {"save": lambda *_: ("pytorch", "")}),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_broken_kind_fails(mistake: str, poisson: collegium.Task, monkeypatch: pytest.MonkeyPatch) -> None:
    check, methods = MISTAKES[mistake]
    for name, method in methods.items():
        monkeypatch.setattr(type(poisson.load_own_kind()), name, staticmethod(method))
    with pytest.raises(KindCheckError) as caught:
        check_kind(poisson, VISITS, sandbox=False)
    assert caught.value.check == check
