"""Prompts with images, from the file to the export. Stock Transformers is the reference."""

import base64
import io
import json
import re
from contextlib import chdir
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from peft import PeftModel
from PIL import Image

import collegium
from contracts.task.images import ImageSettings
from tests.integration.tier_local.learning.training.test_saved_adapter import build_run, save_base
from tests.support.dicom_files import make_dicom
from tests.support.vision_models import FAMILIES, draw_image, save_vision_model
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.image_scale import store_image
from tier_local.learning.data.pixels import Pixels
from tier_local.learning.data.records import InvalidRecordError, RecordReader
from tier_local.learning.kinds.export_check import ExportMismatchError
from tier_local.learning.kinds.language.vision import load_processor
from tier_local.learning.models.language_model import load_model_as_stored
from tier_local.learning.training.learner import Learner

Rows = list[dict[str, Any]]


def build_rows(count: int, *, has_labels: bool = True) -> Rows:
    return [
        {
            "scan": draw_image(at, is_bright=at % 2 == 1),
            "question": "Bright?" + "?" * (at % 3),
            "answer": ("no", "yes")[at % 2] if has_labels else f"Scan {at}.",
        }
        for at in range(count)
    ]


def draft(folder: Path, data: Any, family: str = "idefics3", **options: Any) -> collegium.Task:
    options = {"private": False, "one_row_per_person": True, "columns": {"image": "scan"}} | options
    model = save_vision_model(family, folder / family)
    collegium.draft(data, model, model_cache=folder / "cache", **options).save(folder / "task.toml")
    return collegium.Task.load(folder / "task.toml", folder / "cache")


def open_image(cell: str) -> Image.Image:
    return Image.open(io.BytesIO(base64.b64decode(cell.rpartition(",")[2]))).convert("RGB")


@pytest.mark.parametrize("blocks", [None, 1])
@pytest.mark.parametrize("family", FAMILIES)
def test_tokens_losses_and_completions_equal_those_of_stock_transformers(
    tmp_path: Path, family: str, blocks: int | None
) -> None:
    rows = build_rows(12, has_labels=False)
    task = draft(tmp_path, rows, family, blocks=blocks, system="Be brief.")
    # The random model never stops, so its completions are as long as the limit.
    task = task.update(data={"max_tokens": task.spec.data.planned_tokens})
    run, kind, rows = build_run(task, tmp_path / "run"), task.load_kind(), rows[:3]
    test = kind.encode(task.check(rows).records)
    learner = Learner(
        kind,
        run.spec.model_copy(
            update={
                "training": run.spec.training.model_copy(
                    update={"steps": 4, "inner_rounds": 1, "learning_rate": 0.02}
                )
            }
        ),
        ComputeOptions(threads=1),
    )
    trained = learner.train(run.load_adapter(), test.examples, "1", 1, ignore).tensors
    assert not any("vis" in name for name in trained)
    found = kind.infer(
        kind.load_model(run.spec, ComputeOptions(torch.device("cpu"))), trained, test, 3, ignore
    )

    run.add_adapter("federated", run.spec.manifest.encode(trained))
    export = run.export(tmp_path / "export", base=str(tmp_path / family))
    model = PeftModel.from_pretrained(load_model_as_stored(tmp_path / family), export)
    processor = load_processor(tmp_path / family, export)
    options = {"tokenize": True, "return_dict": True, "return_tensors": "pt"}
    for row, example, loss, completion in zip(
        rows, test.examples, found.losses_nats, found.outputs, strict=True
    ):
        image = [{"type": "image", "image": open_image(row["scan"])}]
        turns = (
            ("system", [], "Be brief."),
            ("user", image, row["question"]),
            ("assistant", [], row["answer"]),
        )
        chat = [
            {"role": role, "content": [*parts, {"type": "text", "text": text}]} for role, parts, text in turns
        ]
        inputs = processor.apply_chat_template(chat, **options)
        assert inputs["input_ids"][0].tolist() == example.input_ids.tolist()
        labels = inputs["input_ids"].where(torch.from_numpy(example.loss_mask), -100)
        assert loss == pytest.approx(model(**inputs, labels=labels).loss.item(), rel=1e-4)
        prompt = processor.apply_chat_template(chat[:2], add_generation_prompt=True, **options)
        output = model.generate(**prompt, max_length=task.spec.data.max_tokens, do_sample=False)
        tokens = output[0, prompt["input_ids"].shape[1] :]
        assert completion == processor.decode(tokens, skip_special_tokens=True).strip()


def test_the_tower_sees_each_image_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from transformers import Idefics3Model

    task, calls, stock = draft(tmp_path, rows := build_rows(20)), [], Idefics3Model.get_image_features
    monkeypatch.setattr(
        Idefics3Model, "get_image_features", lambda *a, **k: calls.append(1) or stock(*a, **k)
    )  # type: ignore[func-returns-value]
    run, kind = build_run(task, tmp_path / "run"), task.load_kind()
    examples = kind.encode(task.check(rows).records).examples
    for _ in range(2):
        kind.load_model(run.spec, ComputeOptions(torch.device("cpu"))).classify(None, examples, ignore)
    assert len(calls) == len(rows)


@pytest.mark.slow
@pytest.mark.parametrize("is_private", [False, True])
def test_a_consortium_trains_votes_validates_and_exports(tmp_path: Path, is_private: bool) -> None:
    rows = build_rows(480)
    task = draft(tmp_path, rows[:160], private=is_private, rounds=1 if is_private else 3)
    task = task if is_private else task.update(training={"learning_rate": 0.01})
    run = collegium.simulate(task, rows, out=tmp_path / "run", policy={"min_group_records": 1})
    assert run.validation is not None
    if not is_private:
        assert run.validation.overall.metrics["auroc"].value > 0.95

    export = run.export(tmp_path / "export", merged=True)
    (code,) = re.findall(r"```python\n(.*?)```", (export / "README.md").read_text(), re.DOTALL)
    open_image(rows[1]["scan"]).save(export / "image.png")
    with chdir(export):
        exec(code, served := {})  # type: ignore[var-annotated]
    (predicted,) = run.predict([{"scan": rows[1]["scan"], "question": "Your prompt"}])
    assert served["probabilities"][1] == pytest.approx(predicted["probability_yes"], abs=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("is_private", [False, True])
def test_a_consortium_learns_reports_on_images(tmp_path: Path, is_private: bool) -> None:
    rows = build_rows(240, has_labels=False)
    task = draft(tmp_path, rows[:80], private=is_private, rounds=1)
    run = collegium.simulate(task, rows, out=tmp_path / "run", policy={"min_group_records": 1})
    assert (task.spec.data.kind, run.validation is not None) == ("chat", True)
    losses = {name: each["loss_nats"].value for name, each in run.evaluate(rows[:20]).models.items()}
    assert losses["federated"] != losses["base"] if is_private else losses["federated"] < losses["base"]


def test_an_export_that_would_serve_other_pixels_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load_wrongly(*folders: Path) -> Any:
        (processor := load_processor(*folders)).image_processor.image_mean = (5.0, 5.0, 5.0)
        return processor

    run = build_run(draft(tmp_path, build_rows(20)), tmp_path / "run")
    run.export(tmp_path / "right", merged=True)
    monkeypatch.setattr("tier_local.learning.kinds.language.export.load_processor", load_wrongly)
    with pytest.raises(ExportMismatchError):
        run.export(tmp_path / "wrong", merged=True)


def test_the_memory_estimate_covers_the_towers_activations(tmp_path: Path) -> None:
    task = draft(tmp_path, build_rows(20), "qwen3_vl")
    # The tokens stay the same, so that only the tower's term can grow.
    tasks = (task.update(data={"image": {"image_size": size}, "max_tokens": 128}) for size in (16, 512))
    small, large = (each.load_kind().estimate_cost(each.spec)["step_memory_bytes"] for each in tasks)
    assert large > max(small, 4 * 3 * 512**2)


def test_texts_that_cannot_use_the_models_template_are_reported(tmp_path: Path) -> None:
    rows, drafted = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)], []
    task = draft(tmp_path, rows, columns={}, warn=drafted.append)
    assert task.spec.data.template == "plain"
    assert any("data.template" in each for each in drafted)
    assert "chat template" in str(task.check(rows))


def test_a_folder_of_labelled_images_needs_no_prompt(tmp_path: Path) -> None:
    for at, row in enumerate(build_rows(24)):
        (folder := tmp_path / "scans" / row["answer"]).mkdir(parents=True, exist_ok=True)
        open_image(draw_image(at, size=(40, 30))).save(folder / f"{at}.{('png', 'jpg')[at % 3 == 0]}")
    task = draft(tmp_path, tmp_path / "scans", columns={})
    records = task.check(tmp_path / "scans").records
    assert len({record.identity for record in records}) == 24
    assert {open_image(record.image or "").size for record in records} == {(16, 16)}


@pytest.mark.parametrize(
    "content",
    ["<image>\nWhat?", "What? <image>", [{"type": "image", "text": None}, {"type": "text", "text": "What?"}]],
)
def test_one_marker_stands_for_the_image_and_a_second_is_refused(tmp_path: Path, content: Any) -> None:
    def build_row(at: int, prompt: Any) -> dict[str, Any]:
        turns = [{"role": "user", "content": prompt}, {"role": "assistant", "content": f"Scan {at}."}]
        return {"scan": [draw_image(at)], "messages": turns}

    rows = [build_row(at, content) for at in range(12)]
    checked = draft(tmp_path, rows).check([*rows, build_row(12, content * 2), rows[0] | {"scan": None}])
    assert [record.messages[0].content for record in checked.records] == ["What?"] * 12


def test_an_image_that_shows_nothing_is_refused_but_not_a_line_drawing() -> None:
    def store(values: Any) -> str:
        return store_image(Pixels(values.astype(np.uint8)).encode(), ImageSettings(image_size=16))

    assert store(255 - 255 * np.eye(16))
    # Pillow reads a colour PNG with 16 bits by its high bytes, which for 12-bit values are below 16.
    for values in (np.arange(768).reshape(16, 16, 3) % 16, np.zeros((16, 16)), np.full((16, 16), 255)):
        with pytest.raises(InvalidRecordError):
            store(values)


def test_no_image_is_dropped_or_rescaled_in_silence(tmp_path: Path) -> None:
    rows = build_rows(24)
    task = draft(tmp_path, rows)
    checked = task.check(rows)
    with pytest.raises(InvalidRecordError):
        RecordReader(task.update(data={"image": None}).spec.data).record(checked.lines[0])
    with pytest.raises(InvalidRecordError):
        RecordReader(task.spec.data).record(json.dumps({"text": "Bright?", "label": "no"}).encode())
    larger = task.update(data={"image": {"image_size": 32}})
    with pytest.raises(InvalidInputError, match="size"):
        larger.load_kind().encode(checked.records)
    # A withdrawal must outlast another registration.
    assert [each.identity for each in larger.check(rows).records] == [
        each.identity for each in checked.records
    ]
    assert len(task.check([*rows, rows[0] | {"scan": "9f" * 16}]).records) == len(rows)
    with pytest.raises(InvalidInputError, match="--column image=scan"):
        draft(tmp_path, [row | {"scan": "1.png"} for row in rows], columns={})
    with pytest.raises(InvalidInputError, match="LoRA"):
        task.update(adapter=None).update(adapter={"method": "ia3"}).load_kind()
    with pytest.raises(InvalidInputError, match="reads no images"):
        collegium.draft(
            rows,
            save_base(tmp_path / "text"),
            image="scan",
            one_row_per_person=True,
            model_cache=tmp_path / "cache",
        )


def test_dicom_is_windowed_and_gives_its_patient_but_no_metadata(tmp_path: Path) -> None:
    rows = []
    for at in range(24):
        (tmp_path / f"{at}.dcm").write_bytes(make_dicom(at))
        rows.append({"scan": f"{at}.dcm", "answer": f"Report {at}."})
    (file := tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    window = {"window": {"center": 80, "width": 100}}
    checked = draft(tmp_path, file, one_row_per_person=False, options=window).check(file)
    assert len(set(checked.patients)) == 12
    assert b"SECRET" not in base64.b64decode((image := checked.records[0].image or "").partition(",")[2])
    assert open_image(image).getpixel((8, 8)) == (128, 128, 128)
    blank = {"window": {"center": 30_000, "width": 100}}
    with pytest.raises(InvalidInputError, match="black"):
        draft(tmp_path, file, one_row_per_person=False, options=blank)
