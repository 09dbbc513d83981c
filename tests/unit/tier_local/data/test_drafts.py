"""A draft fits its model and its data, and names nothing that only one record has."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

from contracts.task.base_model import FolderSource
from contracts.task.data import ChatData, ChoicesData
from contracts.task.spec import TaskSpec
from deploy.demo import random_llama
from tests.support.chat_tokenizer import ANSWER_FIRST, make_tokenizer
from tier_local.data.drafts import build_draft
from tier_local.data.layouts import Layout
from tier_local.data.model_size import (
    count_parameters,
    estimate_step_cost,
    select_preset,
    suggest_micro_batch_size,
)
from tier_local.data.row_files import RowFile
from tier_local.data.task_files import read_draft
from tier_local.errors import InvalidInputError

SYSTEM = 'Be "brief".\nAnd right.'


def make_draft(folder: Path, rows: list[Any], template: str | None = None, positions: int = 512) -> TaskSpec:
    """The draft for the tiny Llama, read as genesis reads it."""
    random_llama.write(folder / "model")
    config = folder / "model" / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"max_position_embeddings": positions}))
    (folder / "records").write_text("\n".join(map(json.dumps, rows)))
    file = RowFile.detect(folder / "records")
    tokenizer = make_tokenizer() if template is None else make_tokenizer(template)
    if template == "":
        tokenizer.chat_template = None
    source = FolderSource(kind="folder", name="model")
    text = build_draft(source, folder / "model", tokenizer, {file: Layout.detect(file, {})})
    assert "Smith" not in text
    (folder / "task.toml").write_text(text)
    return read_draft(folder / "task.toml")


def test_a_few_short_answers_are_labels_and_rare_ones_are_not_named(tmp_path: Path) -> None:
    answers = ["yes", 'no "\x7f'] * 20 + ["Smith"]
    rows = [
        {"system": SYSTEM, "question": f"{number}?", "answer": each} for number, each in enumerate(answers)
    ]
    spec = make_draft(tmp_path, rows)
    assert isinstance(spec.data, ChoicesData)
    assert (spec.data.labels, spec.data.system) == (('no "\x7f', "yes"), SYSTEM)
    # The longest prompt by far has its place.
    assert spec.data.max_tokens % 64 == 0
    assert 128 <= spec.data.max_tokens <= 256


def test_a_label_can_be_what_stands_for_the_text(tmp_path: Path) -> None:
    rows = [{"text": f"{number}?", "label": ("{text}", "{}")[number % 2]} for number in range(20)]
    data = make_draft(tmp_path, rows).data
    assert isinstance(data, ChoicesData)
    assert (data.labels, data.prompt) == (("{text}", "{}"), "{text}")


def test_many_labels_are_chosen_from_if_they_come_again(tmp_path: Path) -> None:
    for times, kind in ((5, "choices"), (2, "chat")):
        folder = tmp_path / kind
        folder.mkdir()
        codes = [f"E{number}" for number in range(200)] * times
        rows = [{"text": f"{number}?", "label": code} for number, code in enumerate(codes)]
        assert make_draft(folder, rows).data.kind == kind


def test_rare_spellings_of_a_label_are_no_labels_and_common_ones_are(tmp_path: Path) -> None:
    answers = ["yes"] * 60 + ["Yes."] * 4 + ["Aa", "aa"] * 30
    spec = make_draft(
        tmp_path, [{"text": f"{number}?", "label": each} for number, each in enumerate(answers)]
    )
    assert isinstance(spec.data, ChoicesData)
    assert spec.data.labels == ("Aa", "aa", "yes")
    assert "differ only in case" in (tmp_path / "task.toml").read_text()


def test_long_answers_are_conversations_in_strata(tmp_path: Path) -> None:
    rows = [
        {"question": "Why?", "answer": f"{number} " * 600, "stratum": ("heart", "skin")[number % 2]}
        for number in range(10)
    ]
    spec = make_draft(tmp_path, rows)
    assert isinstance(spec.data, ChatData)
    assert (spec.data.strata, spec.data.template, spec.data.too_long) == (("heart", "skin"), "model", "cut")
    assert spec.data.max_tokens == 512  # all that the model was made for


def test_long_questions_leave_room_for_their_answers(tmp_path: Path) -> None:
    rows = [{"question": "A long letter. " * 200, "answer": f"{number} " * 900} for number in range(9)]
    data = make_draft(tmp_path, rows, positions=8192).data
    assert (data.kind, data.too_long) == ("chat", "cut")
    assert 3000 + 1024 <= data.max_tokens <= 3000 + 1024 + 128


def test_texts_that_the_model_cannot_read_whole_are_cut(tmp_path: Path) -> None:
    rows = [{"text": f"{number} " * 600, "label": "ab"[number % 2]} for number in range(9)]
    data = make_draft(tmp_path, rows).data
    assert (data.kind, data.too_long, data.max_tokens) == ("choices", "cut", 512)


def test_strata_that_few_records_have_are_left_alone(tmp_path: Path) -> None:
    wards = ["heart", "skin"] * 3 + [f"Smith {number}" for number in range(20)]
    rows = [{"question": "Why?", "answer": f"{ward}!", "stratum": ward} for ward in wards]
    data = make_draft(tmp_path, rows).data
    assert isinstance(data, ChatData)
    assert data.strata is None


def test_a_model_without_a_template_for_the_records_is_asked_plainly(tmp_path: Path) -> None:
    for template in ("", ANSWER_FIRST):
        folder = tmp_path / str(len(template))
        folder.mkdir()
        assert make_draft(folder, [{"text": "Why?", "label": "So."}], template).data.template == "plain"


def test_records_that_nobody_can_use_make_no_draft(tmp_path: Path) -> None:
    rows = [{"question": "Smith\ud800", "answer": "So."}, {"question": "", "answer": "So."}, {"messages": []}]
    with pytest.raises(InvalidInputError, match="no record"):
        make_draft(tmp_path, rows)


def test_why_no_record_can_be_used_is_said(tmp_path: Path) -> None:
    row = {"question": "Smith?", "options": ["a", "b"], "answer": "C"}
    with pytest.raises(InvalidInputError, match="reason: completion: matches none"):
        make_draft(tmp_path, [row])
    called = {"messages": [{"role": "user", "content": "x"}, {"role": "tool", "content": "Smith"}]}
    with pytest.raises(InvalidInputError, match=r"usable for training.*reason: ") as refusal:
        make_draft(tmp_path, [called])
    assert "Smith" not in str(refusal.value)


def test_a_mask_beside_the_weights_makes_a_model_no_larger(tmp_path: Path) -> None:
    random_llama.write(tmp_path)
    parameters = count_parameters(tmp_path)
    weights = load_file(tmp_path / "model.safetensors")
    save_file(weights | {"h.0.attn.bias": np.ones((1, 1, 64, 64))}, tmp_path / "model.safetensors")
    assert count_parameters(tmp_path) == parameters


def test_larger_models_learn_with_smaller_rates() -> None:
    rates = [select_preset(int(parameters)).learning_rate for parameters in (1e8, 1e9, 8e9, 7e10)]
    assert rates == sorted(set(rates), reverse=True)


def test_long_records_are_computed_one_by_one(tmp_path: Path) -> None:
    assert [suggest_micro_batch_size(tokens) for tokens in (64, 256, 512, 1024, 8192)] == [4, 4, 2, 1, 1]
    spec = make_draft(tmp_path, [{"question": "Why?", "answer": f"{number} " * 600} for number in range(10)])
    assert (spec.data.max_tokens, spec.training.micro_batch_size) == (512, 2)


def test_what_a_step_takes_is_known_before_it(tmp_path: Path) -> None:
    spec = make_draft(tmp_path, [{"question": "Why?", "answer": f"{number} " * 600} for number in range(10)])

    def estimate_memory(**training: Any) -> tuple[int, float]:
        changed = spec.training.model_copy(update=training)
        return estimate_step_cost(spec.model_copy(update={"training": changed}), tmp_path / "model")

    memory_bytes, core_s = estimate_memory()
    assert estimate_memory(micro_batch_size=1) == (memory_bytes / 2, core_s)
    assert estimate_memory(batch_size=32) == (memory_bytes, 2 * core_s)
    assert estimate_memory(gradient_checkpointing=True)[0] < memory_bytes
