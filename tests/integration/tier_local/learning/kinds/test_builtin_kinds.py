"""Every built-in kind from its draft to its export, which must predict what the trained model does."""

import logging
import re
from contextlib import chdir
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import peft
import pytest
import torch
import transformers
from PIL import Image

import collegium
from tests.support import kind_data
from tests.support.exports import run_onnx
from tests.support.kind_data import make_images, make_sentences, make_series, make_stays, make_table
from tests.support.kind_tasks import DraftedTask, run
from tier_global.node.hub_link import export_for_peft
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.evaluation import intervals
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.export_check import ExportMismatchError
from tier_local.learning.kinds.layers import save_onnx
from tier_local.learning.kinds.registry import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.run import Run
from tier_local.learning.tasks.check import load_records
from tier_local.site.policy.task_review import describe_task

FAST = {"training": {"learning_rate": 0.01, "epochs": 4.0, "steps": 40}}
LORA = {"adapter": {"method": "lora", "rank": 4, "alpha": 8}}
UPPER = {"adapter": {"layers_to_transform": [1]}}
CASES = {
    "table": ("tabular-classification", make_table, None, {}, "auroc"),
    "regression": ("tabular-regression", make_stays, None, FAST, "rmse"),
    "series": ("forecasting", make_series, None, FAST, "rmse"),
    "bert": ("text-classification", make_sentences, "bert", FAST | UPPER, "auprc"),
    "distilbert": (
        "text-classification",
        make_sentences,
        "distilbert",
        {"training": FAST["training"] | {"seed": 2}} | UPPER,
        "auprc",
    ),
    "roberta": ("text-classification", make_sentences, "roberta", FAST | UPPER, "auprc"),
    "tags": ("token-classification", make_sentences, "bert", FAST, "f1"),
    "embeddings": ("embedding-classification", make_sentences, "bert", FAST, "auroc"),
    "cnn": ("image-classification", make_images, None, {}, "auroc"),
    "resnet": ("image-classification", make_images, "resnet", FAST, "auroc"),
    "vit": ("image-classification", make_images, "vit", FAST | LORA, "auroc"),
}


def test_a_pretrained_image_model_needs_a_choice_of_privacy_and_trains_gently(
    tmp_path: Path,
) -> None:
    base = kind_data.save_tiny_image_model(tmp_path / "base", "resnet")
    options = {"kind": "image-classification", "one_row_per_person": True, "model_cache": tmp_path}
    with pytest.raises(InvalidInputError, match="--no-private"):
        collegium.draft(make_images(40), base, **options)
    task = collegium.draft(make_images(40), base, private=False, **options)
    assert (task.spec.training.learning_rate, task.spec.training.epochs) == (1e-4, 1)


@pytest.mark.parametrize("kind", ["text-classification", "token-classification"])
def test_an_encoder_reads_notes_whole_up_to_its_context(kind: str, tmp_path: Path) -> None:
    base = kind_data.save_tiny_encoder(tmp_path / "base", positions=1024)

    def draft(more: int) -> Any:
        extra = {"text": " lung" * more, "words": ["lung"] * more, "tags": ["O"] * more}
        rows = [row | {key: row[key] + extra[key] for key in extra} for row in make_sentences(20)]
        task = collegium.draft(
            rows, base, kind=kind, private=False, one_row_per_person=True, model_cache=tmp_path
        )
        return task.spec.data.options["max_tokens"]

    assert draft(0) == draft(600) == 1022
    with pytest.raises(InvalidInputError, match="too_long=cut"):
        draft(1100)


@pytest.mark.parametrize("case", CASES)
def test_whole_path(case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intervals, "RESAMPLES", 40)
    name, make_rows, model_type, changes, metric = CASES[case]
    save = kind_data.save_tiny_image_model if make_rows is make_images else kind_data.save_tiny_encoder
    base = model_type and save(tmp_path / "base", model_type)
    if case == "roberta":
        (base / "sentencepiece.bpe.model").touch()
    task = DraftedTask(tmp_path, name, make_rows(200), ["--model", base] if base else [], **changes)
    assert all(column in str(describe_task(task.spec)) for column in task.spec.data.columns)

    records, trained = tmp_path / "records", tmp_path / "run" / "adapter.safetensors"
    assert run("check", task.file, task.rows, task.cache, "--out", records)["usable"] == 200
    sizes = (
        "--networks=2",
        "--term=tolerance=2",
        "--threads=1",
    )
    run("simulate", task.draft, task.rows, *sizes, task.cache, "--out", trained.parent)

    test = kind_data.write_rows(tmp_path / "test.jsonl", rows := make_rows(40, seed=1))
    report = run("evaluate", trained.parent, test, task.cache)
    before, after = (report["models"][each] for each in ("base", "federated"))
    assert before["loss_nats"]["difference"]["low"] > 0
    if metric == "rmse":
        assert (
            after["rmse"]["low"]
            < after["rmse"]["value"]
            < after["rmse"]["high"]
            < before["rmse"]["value"] / 2
        )
    else:
        assert after[metric]["value"] > 0.9

    kind = load_kind(task.spec.data, model_cache.find(task.spec.base_model, tmp_path / "models"))
    example = kind.encode(load_records(kind, test)).examples[0]
    model = kind.load_model(task.spec, ComputeOptions(torch.device("cpu")))
    ((_, expected, _),) = model.predict(task.spec.manifest.decode(trained.read_bytes()), [example])
    own, calibrated = Run.load(trained.parent, tmp_path / "models"), expected
    if task.spec.data.labels:
        own.set_recalibration("federated", Calibration(offsets=(0, -1), scale=0.3))
        calibrated = 0.3 * expected + torch.tensor([0, -1])
    check_prediction(own, rows[0], calibrated[0])
    is_lora = task.spec.adapter.method == "lora"
    for number, options in enumerate([["--merged"], ["--base", base]] if is_lora else [[]]):
        out = tmp_path / f"export-{number}"
        run("export", trained.parent, out, *options, task.cache)
        assert (out / "sentencepiece.bpe.model").exists() == (case == "roberta" and "--merged" in options)
        outputs = run_card(out, rows[0])
        if name.startswith("tabular"):
            outputs = run_onnx(out, rows[:1])
        elif (out / "model.onnx").exists():
            inputs = example.inputs if case == "series" else example.inputs[None]
            if case == "embeddings":
                encoder = transformers.AutoModel.from_pretrained(base)
                inputs = encoder(torch.tensor(inputs)).last_hidden_state.mean(dim=1).detach().numpy()
            (outputs,) = onnxruntime.InferenceSession(out / "model.onnx").run(None, {"inputs": inputs})
        is_softmax = task.spec.data.labels or name == "token-classification"
        wanted = calibrated.softmax(dim=-1) if is_softmax else calibrated
        np.testing.assert_allclose(np.ravel(outputs), wanted.ravel(), rtol=1e-3, atol=1e-3)
    if is_lora:
        export_for_peft(task.spec, trained)
        loaded = peft.PeftModel.from_pretrained(kind.build_model(), trained.parent)
        torch.testing.assert_close(kind.forward(loaded, torch.tensor(example.inputs[None])), expected)


def check_prediction(trained: Run, row: dict[str, Any], outputs: torch.Tensor) -> None:
    """Check that a row without its target gets the prediction that it was evaluated with."""
    data, new = trained.spec.data, dict(row)
    target = new.pop(data.target)
    if data.kind == "forecasting":
        new[data.target] = target[:-1]
    (found,) = trained.predict([new])
    if data.labels:
        probabilities = [found[f"probability_{label}"] for label in data.labels]
        assert probabilities == pytest.approx(outputs.softmax(dim=0).tolist(), abs=1e-5)
    elif data.kind == "token-classification":
        assert found["prediction"] == target
    else:
        assert found["prediction"] == pytest.approx(outputs.ravel()[-1].item(), rel=1e-5)


def run_card(folder: Path, row: dict[str, Any]) -> Any:
    """Run the code in a model card on a row's text or image, and return its probabilities."""
    (code,) = re.findall(r"```python\n(.*?)```", (folder / "README.md").read_text(), re.DOTALL)
    names = {"image": Image.frombytes("L", (12, 12), bytes.fromhex(row["pixels"]))} if "pixels" in row else {}
    with chdir(folder), torch.no_grad():
        exec(code.replace("Your text", row.get("text", "")), names)
    return names.get("probabilities")


def test_onnx_export_logs_no_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # PyTorch's loggers do not propagate to the root.
    monkeypatch.setattr(logging.getLogger("torch.onnx"), "handlers", [caplog.handler])
    save_onnx(torch.nn.Linear(2, 1).eval(), [2], "", tmp_path)
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("case", ["table", "bert", "vit"])
def test_an_export_that_differs_gets_no_card(
    case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, make_rows, model_type, changes, _ = CASES[case]
    save = kind_data.save_tiny_image_model if make_rows is make_images else kind_data.save_tiny_encoder
    base = model_type and save(tmp_path / "base", model_type)
    task = DraftedTask(tmp_path, name, make_rows(40), ["--model", base] if base else [], **changes)
    kind = load_kind(task.spec.data, model_cache.find(task.spec.base_model, tmp_path / "models"))
    random = np.random.RandomState(0)
    tensors = {
        name: each + np.float32(random.uniform(0, 0.2, each.shape))
        for name, each in task.spec.manifest.decode(task.initial).items()
    }
    save_model = kind.save

    def save_another(model: torch.nn.Module, *arguments: Any) -> tuple[str, str]:
        for parameter in (each for each in model.parameters() if each.requires_grad):
            parameter.data *= 0.9
        return save_model(model, *arguments)

    monkeypatch.setattr(kind, "save", save_another)
    (out := tmp_path / "export").mkdir()
    with pytest.raises(ExportMismatchError, match="its outputs"):
        kind.export(task.spec, tensors, ExportOptions(base and str(base)), out)
    assert not (out / "README.md").exists()
