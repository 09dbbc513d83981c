"""Every built-in kind is drafted, trained, voted on, resumed, evaluated and exported on a GPU."""

import gc
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

import collegium
from contracts.task import TaskSpec
from deploy.demo import random_llama
from tests.integration.tier_local.learning.kinds.language import test_images
from tests.support import kind_data
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.evaluation.leakage_audit import LeakageAudit
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.registry import BUILTIN_KINDS
from tier_local.learning.models import model_cache
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.training_state import CheckpointTimer, TrainingState
from tier_local.site.settings import SiteFile


@dataclass(frozen=True)
class Case:
    """A task: what `collegium.draft` gets, and the changes to its draft."""

    kind: str
    rows: kind_data.Rows
    save_base: Callable[[Path], object] | None = None
    is_private: bool = False
    changes: dict[str, dict[str, Any]] = field(default_factory=dict)

    def change(self, **changes: dict[str, Any]) -> "Case":
        return replace(self, changes=self.changes | changes)

    def in_precision(self, precision: str) -> "Case":
        return self.change(base_model={"precision": precision}, training={"gradient_checkpointing": True})

    def with_method(self, method: str, **settings: int) -> "Case":
        return self.change(adapter={"method": method, **settings}, aggregation={"space": "factors"})

    def with_privacy(self) -> "Case":
        return replace(self, is_private=True).change(privacy={"sample_rate": 0.1})


def make_image_case(model_type: str | None) -> Case:
    save = model_type and partial(kind_data.save_tiny_image_model, model_type=model_type)
    return Case("image-classification", kind_data.make_images(ROWS), save)


ROWS = 120
PRODUCTS = [{"prompt": f"{number}?", "completion": f"{7 * number}"} for number in range(ROWS)]
CHAT = Case("chat", PRODUCTS, random_llama.write).change(data={"max_tokens": 32})
CHOICES = Case(
    "choices", [row | {"completion": "AB"[n % 2]} for n, row in enumerate(PRODUCTS)], CHAT.save_base
)
SCANS = Case("choices", test_images.build_rows(ROWS), partial(test_images.save_vision_model, "idefics3"))
TABLE = Case("tabular-classification", kind_data.make_table(ROWS))
ENCODERS = {
    kind: Case(kind, kind_data.make_sentences(ROWS), kind_data.save_tiny_encoder)
    for kind in ("text-classification", "token-classification", "embedding-classification")
}
CASES = {
    "chat-nf4": CHAT.in_precision("nf4"),
    "chat-private": CHAT.with_privacy(),
    "chat-private-float16": CHAT.with_privacy().in_precision("float16"),
    "chat-gradient-averaging": CHAT.change(training={"gradient_averaging": True}),
    "chat-full": CHAT.with_method("full"),
    "chat-prefix": CHAT.with_method("prefix_tuning", num_virtual_tokens=4),
    "chat-tokens-bfloat16": CHAT.in_precision("bfloat16").change(
        adapter={"trainable_token_indices": [256]}, aggregation={"space": "factors"}
    ),
    "choices-cached-activations": CHOICES.change(adapter={"layers_to_transform": [3]}),
    "choices-images-private": SCANS.with_privacy(),
    "text": Case("text", [{"text": f"note {n} {n * n}"} for n in range(ROWS)], CHAT.save_base),
    "table": TABLE,
    "table-private": TABLE.with_privacy(),
    "regression": Case("tabular-regression", kind_data.make_stays(ROWS)),
    "survival-private": Case("tabular-survival", kind_data.make_follow_up(2 * ROWS)).with_privacy(),
    "forecasting": Case("forecasting", kind_data.make_series(ROWS)),
    "images": make_image_case(None),
    "images-private": make_image_case(None).with_privacy(),
    "resnet": make_image_case("resnet"),
    "vit": make_image_case("vit"),
    **ENCODERS,
    "text-classification-private": ENCODERS["text-classification"].with_privacy(),
}


@pytest.fixture(autouse=True)
def _fail_on_skipped_records(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A site skips a record that raises an error, which would hide a misplaced tensor."""
    skipped = Counter[str]()
    monkeypatch.setattr(SiteFile, "log_skipped", lambda _, causes: skipped.update(causes))
    yield
    assert not skipped


@contextmanager
def expect_gpu_use() -> Iterator[None]:
    """Fail unless the block computes a module's output on the GPU."""
    devices = set[str]()

    def record(_module: torch.nn.Module, _inputs: object, output: object) -> None:
        if isinstance(output, torch.Tensor):
            devices.add(output.device.type)

    with torch.nn.modules.module.register_module_forward_hook(record):
        yield
    assert "cuda" in devices


def draft(case: Case, folder: Path) -> collegium.Task:
    if case.save_base:
        case.save_base(folder / "base")
    task = collegium.draft(
        case.rows,
        case.save_base and folder / "base",
        kind=None if case.kind in ("chat", "choices", "text") else case.kind,
        columns={"image": "scan"} if case.rows is SCANS.rows else None,
        rounds=1,
        one_row_per_person=case.rows[0].keys().isdisjoint({"patient_id", "subject"}),
        private=case.is_private,
        model_cache=folder / "models",
        warn=ignore,
    )
    assert task.spec.data.kind == case.kind
    two_steps = {"steps": 2, "inner_rounds": 1, "epochs": None, "min_inner_steps": 1}
    task, changes = task.expand().update(training=two_steps), case.changes
    if "method" in changes.get("adapter", {}):
        # None removes a setting of the drafted method.
        changes = changes | {"adapter": dict.fromkeys(task.settings["adapter"]) | changes["adapter"]}
    return task.update(**changes)


def check_resuming_and_voting(
    spec: TaskSpec, task: collegium.Task, case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Check that a checkpoint gives the same adapter, and that it has the same losses as on the CPU."""
    states: list[TrainingState] = []
    kind = load_kind(spec.data, model_cache.find(spec.base_model, task.model_cache))
    examples = kind.encode(load_records(kind, case.rows[::5], task.columns, ignore)).examples
    on_gpu = Learner(kind, spec, ComputeOptions(torch.device("cuda:0"), 1))
    patients = [[index] for index in range(len(examples))]
    train = partial(
        on_gpu.train, kind.create_initial_adapter(spec), examples, "1", 1, ignore, patients=patients
    )

    def save(state: TrainingState) -> None:
        tensors = state.weights, *state.optimizer.moments
        weights, *moments = ({name: values.copy() for name, values in each.items()} for each in tensors)
        states.append(replace(state, weights=weights, optimizer=replace(state.optimizer, moments=moments)))

    monkeypatch.setattr(CheckpointTimer, "save_if_due", lambda _, save: save())
    whole = train(save=save)
    resumed = train(resume=states[0])
    assert whole.dropped_examples == resumed.dropped_examples == 0
    if not case.is_private:
        for name, values in whole.tensors.items():
            np.testing.assert_allclose(resumed.tensors[name], values, atol=spec.training.learning_rate / 10)
    gpu_losses, cpu_losses = (
        learner.evaluate_per_example({"": whole.tensors}, examples, ignore)[""]
        for learner in (on_gpu, Learner(kind, spec, ComputeOptions(torch.device("cpu"), 1)))
    )
    np.testing.assert_allclose(gpu_losses, cpu_losses, rtol=0.02, atol=0.01, equal_nan=False)
    (scores,) = on_gpu.score(whole.tensors, examples[:1], ignore, generate=True)
    assert scores["loss_nats"] == pytest.approx(min(8, cpu_losses[0]), rel=0.02, abs=0.01)


def test_every_kind_has_a_case() -> None:
    assert {case.kind for case in CASES.values()} == BUILTIN_KINDS.keys()


@pytest.mark.parametrize("name", CASES)
def test_task_runs_from_its_draft_to_its_export(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = CASES[name]
    task = draft(case, tmp_path)
    policy = {"min_group_records": 1, "share_gradients": task.spec.training.gradient_averaging}
    with expect_gpu_use():
        run = collegium.simulate(task, case.rows, policy=policy, out=tmp_path / "run", threads=1)
    assert np.isfinite(list(run.rounds[0].losses_before_nats.values())).sum() == (0 if case.is_private else 3)
    check_resuming_and_voting(run.spec, task, case, monkeypatch)
    with expect_gpu_use():
        run.evaluate(case.rows[::15], num_generated=2, intervals=False)
    if case.kind != "text":
        with expect_gpu_use():
            assert "prediction" in run.predict(case.rows[:1])[0]
    # Merging into 16 bits would round two steps' update away, and the export's check refuses that.
    is_mergeable = task.spec.adapter.method != "prefix_tuning" and task.spec.base_model.precision == "float32"
    run.export(
        tmp_path / "export", merged=is_mergeable, base=None if is_mergeable else str(tmp_path / "base")
    )


def test_baselines_and_personalized_models_are_trained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.learning.evaluation.intervals.RESAMPLES", 3)
    task, rows = draft(TABLE, tmp_path), kind_data.make_table(450)
    with expect_gpu_use():
        run = collegium.simulate(
            task, rows, baselines=True, personalize=True, out=tmp_path / "run", threads=1
        )
    assert "central" in run.adapters
    assert all("personalized" in each.adapters for each in run.hospitals.values())


@pytest.mark.parametrize("case", [CHAT, TABLE], ids=lambda case: case.kind)
def test_leakage_is_audited(case: Case, tmp_path: Path) -> None:
    task = draft(case, tmp_path)
    spec = task.build(tmp_path / "task").spec
    kind = load_kind(spec.data, model_cache.find(spec.base_model, task.model_cache))
    records = load_records(kind, case.rows, task.columns, ignore)
    with expect_gpu_use():
        assert (
            LeakageAudit(spec, task.model_cache, records, ComputeOptions(threads=1))
            .run(None, 1, ignore)
            .members
        )


@pytest.mark.parametrize(
    ("family", "precision"), [("idefics3", "float32"), ("gemma3", "bfloat16"), ("qwen3_vl", "nf4")]
)
def test_images_with_text_match_the_cpu_and_fit_the_estimate(
    tmp_path: Path, family: str, precision: str
) -> None:
    rows = test_images.build_rows(12, has_labels=False)
    task = test_images.draft(tmp_path, rows, family, precision=precision)
    task = task.update(training={"steps": 2, "inner_rounds": 1, "epochs": None})
    built, kind = task.build(tmp_path / "task"), task.load_kind()
    parent = built.spec.manifest.decode(built.adapter_file.read_bytes())
    examples = [*kind.encode(task.check(rows[:2]).records).examples, kind.build_synthetic_example(0)]
    gc.collect()
    torch.cuda.reset_peak_memory_stats()
    before_bytes, losses = torch.cuda.memory_allocated(), []
    for device in ("cpu", "cuda"):
        learner = Learner(kind, built.spec, ComputeOptions(torch.device(device), 1))
        trained = learner.train(parent, examples, "1", 1, lambda *_: None).tensors
        losses.append(learner.score(trained, examples[:1], lambda *_: None, True)[0]["loss_nats"])
    assert losses[1] == pytest.approx(losses[0], rel=0.05)
    cost = kind.estimate_cost(built.spec)
    assert (
        torch.cuda.max_memory_allocated() - before_bytes <= cost["weight_bytes"] + cost["step_memory_bytes"]
    )
