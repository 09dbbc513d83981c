"""Generated drafts fit the model and the data, and never quote a value unique to one record."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest
from safetensors.numpy import load_file, save_file
from transformers import LlamaConfig

import collegium
from contracts.task.base_model import FolderSource
from contracts.task.data import ChatData, ChoicesData
from contracts.task.spec import TaskSpec
from deploy.demo import random_llama
from tests.support.chat_tokenizer import COMPLETION_DEPENDENT_PREFIX, make_tokenizer
from tests.support.kind_data import make_table
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.language.encoding import Encoder, Example
from tier_local.learning.kinds.language.sizing import StepCost, estimate_step_cost
from tier_local.learning.models.auto_class import resolve_auto_class
from tier_local.learning.models.model_size import count_parameters, recommend_learning_rate, select_preset
from tier_local.learning.tasks.task import Task

SYSTEM = 'Be "brief".\nAnd right.'


def make_draft(
    folder: Path,
    rows: list[Any],
    template: str | None = None,
    positions: int = 512,
    blocks: int | None = None,
    **options: Any,
) -> TaskSpec:
    """Return the draft for the tiny Llama, after saving and loading it."""
    random_llama.write(folder / "model")
    config = folder / "model" / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"max_position_embeddings": positions}))
    (folder / "records").write_text("\n".join(map(json.dumps, rows)))
    tokenizer = make_tokenizer() if template is None else make_tokenizer(template)
    if template == "":
        tokenizer.chat_template = None
    source = FolderSource(kind="folder", name="model")
    with (
        patch(
            "tier_local.learning.models.model_cache.fetch_for_draft", return_value=(source, folder / "model")
        ),
        patch("tier_local.learning.kinds.language.suggestions.load_tokenizer", return_value=tokenizer),
    ):
        collegium.draft(
            folder / "records",
            "model",
            private=False,
            one_row_per_person=True,
            blocks=blocks,
            options=options,
        ).save(folder / "task.toml")
    assert "Smith" not in (folder / "task.toml").read_text()
    return Task.load(folder / "task.toml").spec


def test_few_short_completions_become_labels_and_rare_ones_are_omitted(tmp_path: Path) -> None:
    answers = ["yes", 'no "\x7f'] * 20 + ["Smith"]
    rows = [
        {"system": SYSTEM, "question": f"{number}?", "answer": each} for number, each in enumerate(answers)
    ]
    spec = make_draft(tmp_path, rows)
    assert isinstance(spec.data, ChoicesData)
    assert (spec.data.labels, spec.data.system) == (('no "\x7f', "yes"), SYSTEM)
    # Even the longest prompt fits.
    assert spec.data.max_tokens % 64 == 0
    assert 128 <= spec.data.expected_tokens <= 256
    assert spec.compression.method == "quantized_delta"


@pytest.mark.parametrize(("width", "inner_rounds"), [(32, 5), (2048, 4), (4096, 1)])
def test_larger_adapter_is_averaged_less_often(width: int, inner_rounds: int) -> None:
    options, lines = {"hidden_sizes": [width, width]}, []
    task = collegium.draft(
        make_table(400), kind="tabular-classification", private=False, options=options, warn=lines.append
    )
    assert task.spec.training.inner_rounds == inner_rounds
    assert any(f"inner_rounds = {inner_rounds}" in line for line in lines)


def test_label_may_look_like_the_text_placeholder(tmp_path: Path) -> None:
    rows = [{"text": f"{number}?", "label": ("{text}", "{}")[number % 2]} for number in range(20)]
    data = make_draft(tmp_path, rows).data
    assert isinstance(data, ChoicesData)
    assert (data.labels, data.prompt) == (("{text}", "{}"), "{text}")


def test_many_labels_become_choices_if_they_recur(tmp_path: Path) -> None:
    for times, kind in ((10, "choices"), (9, "chat")):
        folder = tmp_path / kind
        folder.mkdir()
        codes = [f"E{number}" for number in range(100)] * times
        rows = [{"text": f"{number}?", "label": code} for number, code in enumerate(codes)]
        assert make_draft(folder, rows).data.kind == kind


def test_common_spellings_become_labels_and_rare_ones_do_not(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    answers = ["yes"] * 60 + ["Yes."] * 4 + ["Aa", "aa"] * 30
    spec = make_draft(
        tmp_path, [{"text": f"{number}?", "label": each} for number, each in enumerate(answers)]
    )
    assert isinstance(spec.data, ChoicesData)
    assert spec.data.labels == ("Aa", "aa", "yes")
    assert "only in case" in caplog.text


def test_long_completions_give_a_stratified_chat_task(tmp_path: Path) -> None:
    rows = [
        {"question": "Why?", "answer": f"{number} " * 600, "stratum": ("heart", "skin")[number % 2]}
        for number in range(20)
    ]
    spec = make_draft(tmp_path, rows)
    assert isinstance(spec.data, ChatData)
    assert (spec.data.strata, spec.data.template, spec.data.too_long) == (("heart", "skin"), "model", "split")
    assert spec.data.max_tokens == 512  # the model's full context length


def test_long_prompts_leave_room_for_completions(tmp_path: Path) -> None:
    rows = [{"question": "A long letter. " * 200, "answer": f"{number} " * 1500} for number in range(10)]
    data = make_draft(tmp_path, rows, positions=8192).data
    assert (data.kind, data.too_long) == ("chat", "split")
    assert 3000 + 1024 <= data.max_tokens <= 1.25 * (3000 + 1024) + 128


def test_texts_longer_than_the_context_are_truncated_only_on_request(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rows = [{"text": f"{number} " * 600, "label": "ab"[number % 2]} for number in range(20)]
    with pytest.raises(InvalidInputError, match="too_long=cut"):
        make_draft(tmp_path, rows)
    data = make_draft(tmp_path, rows, too_long="cut").data
    assert (data.kind, data.too_long, data.max_tokens) == ("choices", "cut", 512)
    assert "20 of 20" in caplog.text


def test_a_classifier_makes_room_for_long_texts_without_showing_their_length(tmp_path: Path) -> None:
    def draft(longest: int, **options: int) -> int:
        rows = [{"text": "a" * (longest if n < 5 else 200), "label": "ab"[n % 2]} for n in range(20)]
        data = make_draft(tmp_path, rows, positions=8192, **options).data
        assert data.too_long == "skip"
        return data.max_tokens

    assert draft(600) == draft(1000) > 1100
    with pytest.raises(InvalidInputError, match="max_tokens"):
        draft(5000)
    assert draft(5000, max_tokens=6000) == 6000


@pytest.mark.parametrize("options", [{"too_long": "split"}, {"max_tokens": 0}, {"horizon": 2}])
def test_an_option_that_a_classifier_lacks_is_refused(options: dict[str, Any], tmp_path: Path) -> None:
    rows = [{"text": f"{number}?", "label": "ab"[number % 2]} for number in range(20)]
    with pytest.raises(InvalidInputError, match=next(iter(options))):
        make_draft(tmp_path, rows, **options)


def test_a_draft_counts_split_and_skipped_records_apart(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    sizes = [(600, 20)] * 3 + [(20, 600)] * 5 + [(20, 20)] * 12
    rows = [
        {"prompt": "a" * prompt, "completion": f"{number}" + "b" * rest}
        for number, (prompt, rest) in enumerate(sizes)
    ]
    make_draft(tmp_path, rows)
    assert "5 are split into windows and 3 skipped" in caplog.text


def test_a_draft_reports_a_few_long_texts_as_skipped(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rows = [
        {"text": f"{number} " * (600 if number < 2 else 3), "label": "ab"[number % 2]} for number in range(40)
    ]
    assert make_draft(tmp_path, rows).data.too_long == "skip"
    assert "2 of 40" in caplog.text


@pytest.mark.parametrize(
    ("name", "is_refused"),
    [
        ("LlamaModel", True),
        ("LlamaForSequenceClassification", True),
        ("LLaMAForCausalLM", False),
        ("MistralForCausalLM", False),
    ],
)
def test_a_model_that_was_published_as_another_class_is_refused(name: str, is_refused: bool) -> None:
    with pytest.raises(InvalidInputError, match=name) if is_refused else nullcontext():
        resolve_auto_class(LlamaConfig(architectures=[name]))


def test_rare_strata_are_not_listed(tmp_path: Path) -> None:
    wards = ["heart", "skin"] * 10 + [f"Smith {number}" for number in range(20)]
    rows = [{"question": "Why?", "answer": f"{ward}!", "stratum": ward} for ward in wards]
    data = make_draft(tmp_path, rows).data
    assert isinstance(data, ChatData)
    assert data.strata is None


def test_model_without_a_usable_chat_template_gets_the_plain_one(tmp_path: Path) -> None:
    for template in ("", COMPLETION_DEPENDENT_PREFIX):
        folder = tmp_path / str(len(template))
        folder.mkdir()
        assert make_draft(folder, [{"text": "Why?", "label": "So."}] * 10, template).data.template == "plain"


def test_unusable_records_give_no_draft(tmp_path: Path) -> None:
    rows = [{"question": "Smith\ud800", "answer": "So."}, {"question": "", "answer": "So."}, {"messages": []}]
    with pytest.raises(InvalidInputError, match="no record"):
        make_draft(tmp_path, rows)


def test_error_explains_why_no_record_is_usable(tmp_path: Path) -> None:
    row = {"question": "Smith?", "options": ["a", "b"], "answer": "C"}
    with pytest.raises(InvalidInputError, match="completion: matches none"):
        make_draft(tmp_path, [row])
    called = {"messages": [{"role": "user", "content": "x"}, {"role": "tool", "content": "Smith"}]}
    with pytest.raises(InvalidInputError, match=r"usable for training.*reason: ") as refusal:
        make_draft(tmp_path, [called])
    assert "Smith" not in str(refusal.value)


def test_mask_buffer_does_not_count_towards_model_size(tmp_path: Path) -> None:
    random_llama.write(tmp_path)
    parameters = count_parameters(tmp_path)
    weights = load_file(tmp_path / "model.safetensors")
    save_file(weights | {"h.0.attn.bias": np.ones((1, 1, 64, 64))}, tmp_path / "model.safetensors")
    assert count_parameters(tmp_path) == parameters


def test_fewer_blocks_get_a_higher_rate_and_free_text_gets_one_pass(tmp_path: Path) -> None:
    labelled = [{"question": f"{number}?", "answer": "yes" if number % 2 else "no"} for number in range(40)]
    whole, top = (make_draft(tmp_path, labelled, blocks=blocks) for blocks in (None, 1))
    assert (whole.adapter.layers_to_transform, top.adapter.layers_to_transform) == ("all", (3,))
    assert top.training.learning_rate > whole.training.learning_rate
    texts = [{"question": f"{number}?", "answer": f"It is {number}."} for number in range(40)]
    free = make_draft(tmp_path, texts, blocks=1).training
    assert (free.single_pass, free.epochs * free.schedule.rounds, top.training.single_pass) == (
        True,
        1,
        False,
    )
    assert free.learning_rate == 0.0016
    for blocks in (0, 5):
        with pytest.raises(InvalidInputError):
            make_draft(tmp_path, labelled, blocks=blocks)


def test_larger_models_get_lower_learning_rates() -> None:
    rates = [select_preset(int(parameters)).learning_rate for parameters in (1e9, 8e9, 7e10)]
    assert rates == sorted(set(rates), reverse=True)


def test_only_a_small_llama_gets_a_higher_learning_rate(tmp_path: Path) -> None:
    random_llama.write(tmp_path)
    for_llama, config = recommend_learning_rate(tmp_path), tmp_path / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"model_type": "gpt_neox"}))
    assert for_llama > recommend_learning_rate(tmp_path) == select_preset(10**9).learning_rate


def test_a_draft_leaves_micro_batches_to_the_sites(tmp_path: Path) -> None:
    spec = make_draft(tmp_path, [{"question": "Why?", "answer": f"{number} " * 600} for number in range(10)])
    assert (spec.data.max_tokens, spec.training.micro_batch_size) == (512, None)


def test_step_memory_is_estimated_in_advance(tmp_path: Path) -> None:
    spec = make_draft(tmp_path, [{"question": "Why?", "answer": f"{number} " * 600} for number in range(10)])

    def estimate(**training: Any) -> StepCost:
        changed = spec.training.model_copy(update=training)
        return estimate_step_cost(spec.model_copy(update={"training": changed}), tmp_path / "model")

    cost = estimate()
    assert cost.min_memory_bytes < cost.memory_bytes < cost.cpu_memory_bytes
    assert estimate(micro_batch_size=1, gradient_checkpointing=True).memory_bytes == cost.min_memory_bytes
    assert estimate(batch_size=2 * spec.training.batch_size) == cost._replace(
        core_seconds=2 * cost.core_seconds
    )
    assert estimate(gradient_checkpointing=True).memory_bytes < cost.memory_bytes


@pytest.fixture
def tokenized(monkeypatch: pytest.MonkeyPatch) -> list[Record]:
    """Receives every record that is tokenized."""
    encode, records = Encoder.encode_untruncated, list[Record]()

    def note(encoder: Encoder, record: Record) -> Example:
        records.append(record)
        return encode(encoder, record)

    monkeypatch.setattr(Encoder, "encode_untruncated", note)
    monkeypatch.setattr("tier_local.common.parallel.count_cores", lambda: 1)
    return records


def draft_privately(folder: Path, patients: int, **options: Any) -> Task:
    """Draft from two notes for each patient. Those of every fourth patient are too long."""
    random_llama.write(folder / "model")
    rows = [
        {"patient_id": number, "text": f"Visit {visit} of {number}." * (1 if number % 4 else 10)}
        for visit in range(2)
        for number in range(patients)
    ]
    options["options"] = {"max_tokens": 32, "too_long": "skip"}
    return collegium.draft(rows, folder / "model", model_cache=folder, warn=lambda _: None, **options)


@pytest.mark.parametrize(("patients", "usable"), [(100, 75), (5000, pytest.approx(3750, rel=0.05))])
def test_a_private_draft_counts_its_patients_from_a_sample(
    tmp_path: Path, tokenized: list[Record], patients: int, usable: int
) -> None:
    assert draft_privately(tmp_path, patients).settings["hospital_size"] == usable
    assert len(tokenized) < 4000


def test_too_large_a_delta_is_refused_before_a_record_is_tokenized(
    tmp_path: Path, tokenized: list[Record]
) -> None:
    with pytest.raises(InvalidInputError, match="--delta"):
        draft_privately(tmp_path, 1000, delta=1e-3)
    assert not tokenized
