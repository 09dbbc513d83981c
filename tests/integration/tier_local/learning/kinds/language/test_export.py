"""Exports of every method match the trained model when loaded by PEFT and transformers alone."""

import json
import re
import shutil
from collections.abc import Callable
from contextlib import chdir
from pathlib import Path
from typing import Any

import numpy as np
import peft
import pytest
import torch
from safetensors.torch import load_file, save_file
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText, AutoTokenizer
from transformers.models.auto.tokenization_auto import TOKENIZER_MAPPING_NAMES

import collegium
from contracts.adapter.manifest import Manifest
from contracts.digests import ZERO_DIGEST
from contracts.task.adapter import Adapter, FullFineTuning, Ia3, Lora, PrefixTuning, PromptTuning, PTuning
from contracts.task.base_model import BaseModelSpec, FolderSource
from contracts.task.data import ChatData
from deploy.demo import random_llama
from tests.integration.tier_local.learning.training.test_architectures import TINY
from tests.support.chat_tokenizer import CHATML, make_tokenizer
from tests.support.task_specs import changed, task_spec
from tier_global.node.hub_link import export_for_peft
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.language import export
from tier_local.learning.kinds.language.export import export_model
from tier_local.learning.models import model_cache
from tier_local.learning.models.language_model import load_model, load_model_as_stored
from tier_local.learning.models.model_size import count_parameters
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training import adapters
from tier_local.learning.training.merging import merge_adapter

TOKENS_BT = torch.tensor([[5, 6, 7, 8]])
DATA = ChatData(kind="chat", template="plain", max_tokens=64)
WEIGHTS: list[Adapter] = [
    Lora(method="lora", rank=4, alpha=8),
    Lora(method="dora", rank=4, alpha=8),
    Lora(method="lora", rank=4, alpha=8, trainable_token_indices=(7, 5)),
    Lora(method="lora", rank=4, alpha=8, trainable_token_indices="all"),
    Ia3(method="ia3"),
]
BEFORE_RECORDS: list[Adapter] = [
    PromptTuning(method="prompt_tuning", num_virtual_tokens=4),
    PTuning(method="p_tuning", num_virtual_tokens=4, encoder_hidden_size=16),
    PrefixTuning(method="prefix_tuning", num_virtual_tokens=4),
]
FULL = FullFineTuning(method="full")
VISION = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 4}
MULTIMODAL: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "mistral3": ({"model_type": "mistral"}, VISION),
    "gemma3": ({}, VISION | {"image_size": 28, "patch_size": 14}),
    # These two also have a text-only class, whose tensors have other names.
    "llama4": (
        {"num_local_experts": 2, "intermediate_size_mlp": 64},
        VISION | dict.fromkeys(("vision_output_dim", "projector_input_dim", "projector_output_dim"), 32),
    ),
    "qwen3_5": (
        {
            "linear_num_key_heads": 2,
            "linear_num_value_heads": 2,
            "linear_key_head_dim": 8,
            "linear_value_head_dim": 8,
        },
        {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2, "out_hidden_size": 32},
    ),
}


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("model")
    random_llama.write(folder)
    (folder / "LICENSE.md").write_text("Only for research.")
    return folder


class Trained:
    """A task with a non-trivial adapter, and the model's output with that adapter."""

    def __init__(self, method: Adapter, model: Path) -> None:
        begin = adapters.create_initial_adapter(method, load_model_as_stored(model), seed=1)
        random = np.random.RandomState(2)
        self.tensors = {
            name: (value + random.normal(0, 0.02, value.shape)).astype(np.float32)
            for name, value in begin.items()
        }
        source = FolderSource(kind="folder", name="random-llama")
        base_model = BaseModelSpec(source=source, digest=task_spec().base_model.digest)
        parts = {"adapter": method, "data": DATA, "base_model": base_model}
        written = {name: part.model_dump(mode="json", exclude_unset=True) for name, part in parts.items()}
        self.spec = task_spec(Manifest.from_tensors(self.tensors), **written)
        attached = adapters.attach(load_model_as_stored(model), method)
        attached.load(self.tensors)
        self.logits = logits(attached.module)


def logits(model: torch.nn.Module) -> torch.Tensor:
    with torch.inference_mode():
        found: torch.Tensor = model(input_ids=TOKENS_BT).logits
        return found


@pytest.mark.parametrize("method", [*WEIGHTS, *BEFORE_RECORDS], ids=lambda method: method.method)
def test_exported_adapter_matches_the_trained_model(method: Adapter, model: Path, tmp_path: Path) -> None:
    trained = Trained(method, model)
    export_model(trained.spec, trained.tensors, model, ExportOptions(str(model)), tmp_path)
    loaded = peft.AutoPeftModelForCausalLM.from_pretrained(tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits)
    assert (tmp_path / "LICENSE.md").read_text() == "Only for research."


@pytest.mark.parametrize("method", [*WEIGHTS, *BEFORE_RECORDS], ids=lambda method: method.method)
def test_nodes_export_without_torch_matches_the_trained_model(
    method: Adapter, model: Path, tmp_path: Path
) -> None:
    trained = Trained(method, model)
    (file := tmp_path / "adapter.safetensors").write_bytes(trained.spec.manifest.encode(trained.tensors))
    export_for_peft(trained.spec, file)
    loaded = peft.PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(model), tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits)


@pytest.mark.parametrize("method", [*WEIGHTS, FULL], ids=lambda method: method.method)
def test_merged_export_matches_the_trained_model(method: Adapter, model: Path, tmp_path: Path) -> None:
    trained = Trained(method, model)
    export_model(trained.spec, trained.tensors, model, ExportOptions(), tmp_path)
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits, atol=1e-4, rtol=1e-4)
    assert (tmp_path / "LICENSE.md").read_text() == "Only for research."


@pytest.mark.parametrize("architecture", ["llama", "gpt2"])
@pytest.mark.parametrize("is_published_in_4_bits", [False, True])
def test_merge_into_a_4_bit_base_matches_the_trained_model(
    architecture: str, is_published_in_4_bits: bool, tmp_path: Path
) -> None:
    base, cpu = tmp_path / "base", torch.device("cpu")
    sizes = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = AutoConfig.for_model(architecture, vocab_size=300, bos_token_id=1, eos_token_id=2, **sizes)
    torch.manual_seed(1)
    AutoModelForCausalLM.from_config(config).save_pretrained(base)
    trained, quantized = Trained(WEIGHTS[0], base), load_model(base, "nf4", cpu)
    spec = changed(
        trained.spec, base_model=trained.spec.base_model.model_dump(mode="json") | {"precision": "nf4"}
    )
    if is_published_in_4_bits:
        base = tmp_path / "quantized"
        quantized.save_pretrained(base)
    make_tokenizer().save_pretrained(base)
    assert count_parameters(base) == quantized.num_parameters()
    plain = logits(quantized)
    attached = adapters.attach(quantized, spec.adapter)
    attached.load(trained.tensors)
    expected = logits(attached.module)

    export_model(spec, trained.tensors, base, ExportOptions(), tmp_path / "merged")

    merged = AutoModelForCausalLM.from_pretrained(tmp_path / "merged")
    assert not hasattr(merged.config, "quantization_config")
    assert (logits(merged) - expected).norm() < 0.1 * (plain - expected).norm()


def run_card(folder: Path, text: str = "Your prompt") -> dict[str, Any]:
    """Run a model card's example, and return its variables."""
    (code,) = re.findall(r"```python\n(.*?)```", (folder / "README.md").read_text(), flags=re.DOTALL)
    names: dict[str, Any] = {}
    with chdir(folder):
        exec(code.replace("Your prompt", text), names)
    return names


@pytest.mark.parametrize("family", MULTIMODAL)
def test_vision_language_model_is_exported_whole_as_its_published_class(family: str, tmp_path: Path) -> None:
    text, vision = MULTIMODAL[family]
    text = TINY | {"vocab_size": 300, "head_dim": 8, "max_position_embeddings": 128} | text
    config = AutoConfig.for_model(family, text_config=text, vision_config=vision)
    base, adapter, merged = tmp_path / "base", tmp_path / "adapter", tmp_path / "merged"
    torch.manual_seed(1)
    (published := AutoModelForImageTextToText.from_config(config)).save_pretrained(base)
    make_tokenizer().save_pretrained(base)
    (base / "preprocessor_config.json").write_text('{"size": 28}')
    # Qwen3.5's class knows this tensor and skips it; the others report it as unexpected.
    weights = load_file(base / "model.safetensors") | {"mtp.fc.weight": torch.ones(2, 3)}
    save_file(weights, base / "model.safetensors", {"format": "pt"})
    source = model_cache.resolve_source(str(base), cache := tmp_path / "cache")
    cached = model_cache.find(
        model_cache.pin_digest(BaseModelSpec(source=source, digest=ZERO_DIGEST), cache), cache
    )
    trained = Trained(WEIGHTS[0], cached)
    adapter.mkdir()
    export_model(trained.spec, trained.tensors, cached, ExportOptions(str(base)), adapter)
    export_model(trained.spec, trained.tensors, cached, ExportOptions(), merged)
    on_published = peft.PeftModel.from_pretrained(published.eval(), adapter)
    for loaded in (on_published, run_card(adapter)["model"], run_card(merged)["model"]):
        torch.testing.assert_close(logits(loaded), trained.logits, atol=1e-4, rtol=1e-4)
    assert count_parameters(merged) == count_parameters(base)
    assert (merged / "preprocessor_config.json").read_text() == '{"size": 28}'
    assert load_file(merged / "model.safetensors").keys() == weights.keys()


def test_mistrals_own_files_are_exported_but_never_replace_the_tokenizer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As if `mistral-common` were installed.
    monkeypatch.setitem(TOKENIZER_MAPPING_NAMES, "mistral", "MistralCommonBackend")
    monkeypatch.setattr(
        "transformers.integrations.mistral.tokenizer.is_mistral_common_available", lambda: True
    )
    base, merged = tmp_path / "base", tmp_path / "merged"
    config = AutoConfig.for_model("mistral", **TINY | {"vocab_size": 300})
    AutoModelForCausalLM.from_config(config).save_pretrained(base)
    make_tokenizer().save_pretrained(base)
    paths = [Path("original/tekken.json"), Path("original/params.json"), Path("SYSTEM_PROMPT.txt")]
    for path in paths:
        (base / path.name).write_text(path.name)
    # Transformers now turns to that package for the published folder.
    with pytest.raises((ImportError, NameError)):
        AutoTokenizer.from_pretrained(base)

    _, cached = model_cache.fetch_for_draft(str(base), tmp_path / "cache")
    trained = Trained(WEIGHTS[0], cached)
    export_model(trained.spec, trained.tensors, cached, ExportOptions(), merged)

    assert all((merged / path).read_text() == path.name for path in paths)
    assert run_card(merged)["tokenizer"].encode("fever") == make_tokenizer().encode("fever")


@pytest.mark.parametrize("data", [{"kind": "text"}, {"kind": "chat", "template": "plain"}])
def test_the_template_takes_text_in_parts_as_a_server_passes_it(
    data: dict[str, str], model: Path, tmp_path: Path
) -> None:
    trained = Trained(WEIGHTS[0], model)
    export_model(
        changed(trained.spec, data=data | {"max_tokens": 64}),
        trained.tensors,
        model,
        ExportOptions("x"),
        tmp_path,
    )
    tokenizer, parts = load_tokenizer(tmp_path), [{"type": "text", "text": each} for each in "ab"]

    def render(content: Any) -> str:
        return str(tokenizer.apply_chat_template([{"role": "user", "content": content}], tokenize=False))

    assert render(parts) == render("a\nb")
    with pytest.raises(TypeError):
        render([*parts, {"type": "image"}])


def test_an_export_that_writes_another_long_label_gets_no_card(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trained, original = Trained(WEIGHTS[0], model), export.build_label_bias
    data = {"kind": "choices", "template": "plain", "labels": ["grade 1", "grade 2"], "max_tokens": 64}
    monkeypatch.setattr(export, "build_label_bias", lambda labels, offsets: original(labels, -offsets))
    options = ExportOptions("x", label_offsets=np.array([0, 50.0]))
    with pytest.raises(JobFailedError, match="labels"):
        export_model(changed(trained.spec, data=data), trained.tensors, model, options, tmp_path)


def test_card_loads_an_adapters_base_in_the_precision_of_training(model: Path, tmp_path: Path) -> None:
    trained = Trained(WEIGHTS[0], model)
    base_model = trained.spec.base_model.model_dump(mode="json") | {"precision": "nf4"}
    spec = changed(trained.spec, base_model=base_model, data=DATA.model_dump() | {"max_tokens": 8})
    export_model(spec, trained.tensors, model, ExportOptions(str(model)), tmp_path)
    assert run_card(tmp_path)["base"].is_loaded_in_4bit


@pytest.mark.parametrize(
    ("labels", "template"),
    [(["A", "B", "C"], "plain"), (["yes", "no", "unknown"], "raw"), (["1", "11", "121", "2"], "plain")],
)
def test_a_classifier_generates_a_label_and_stops(
    labels: list[str], template: str, model: Path, tmp_path: Path
) -> None:
    trained = Trained(WEIGHTS[0], model)
    data = {"kind": "choices", "labels": labels, "max_tokens": 99, "system": "Sort.", "prompt": "'{text}' is"}
    spec = changed(trained.spec, data=data | {"template": template})
    for favoured, label in enumerate(labels):
        # The untrained model would write any token. Offsets make each label the evaluated one in turn.
        options = ExportOptions(label_offsets=100.0 * (np.arange(len(labels)) == favoured))
        export_model(spec, trained.tensors, model, options, folder := tmp_path / label)
        card = run_card(folder)
        response = card["output"][0, card["inputs"]["input_ids"].shape[1] :]
        assert card["tokenizer"].decode(response, skip_special_tokens=True) == label


def test_single_token_labels_are_generated_as_they_are_scored(model: Path, tmp_path: Path) -> None:
    trained, labels = Trained(WEIGHTS[0], model), list("abcdefgh")
    spec = changed(
        trained.spec, data={"kind": "choices", "template": "plain", "labels": labels, "max_tokens": 32}
    )
    export_model(spec, trained.tensors, model, ExportOptions(), tmp_path)
    kind, texts = load_kind(spec.data, model), ["cough", "FEVER", "12345", "a rash", "?!"]
    examples = kind.encode([Record((Message(role="user", content=text),), 0) for text in texts]).examples
    scores = kind.load_model(spec, ComputeOptions(torch.device("cpu"))).classify(
        trained.tensors, examples, lambda *_: None
    )
    for text, best in zip(texts, scores.argmax(axis=1), strict=True):
        card = run_card(tmp_path, text)
        assert card["tokenizer"].decode(card["output"][0, -1]) == labels[best]


@pytest.mark.parametrize("labels", [["A", "B"], ["grade 1", "no"]])
@pytest.mark.parametrize("adapter", [WEIGHTS[0], *BEFORE_RECORDS])
def test_a_classifiers_card_gives_calibrated_probabilities(
    adapter: Any, labels: list[str], model: Path, tmp_path: Path
) -> None:
    trained, offsets = Trained(adapter, model), np.array([0, -1.0])
    spec = changed(
        trained.spec, data={"kind": "choices", "template": "plain", "labels": labels, "max_tokens": 32}
    )
    options = ExportOptions(str(model), label_offsets=offsets, logit_scale=0.5)
    export_model(spec, trained.tensors, model, options, tmp_path)
    kind = load_kind(spec.data, model)
    examples = kind.encode([Record((Message(role="user", content="cough"),), 0)]).examples
    (scores,) = kind.load_model(spec, ComputeOptions(torch.device("cpu"))).classify(
        trained.tensors, examples, lambda *_: None
    )
    expected = torch.tensor(0.5 * scores + offsets).softmax(dim=0)
    np.testing.assert_allclose(run_card(tmp_path, "cough")["probabilities"], expected, rtol=1e-3)


def test_the_base_models_settings_do_not_change_a_classifiers_label(model: Path, tmp_path: Path) -> None:
    shutil.copytree(model, base := tmp_path / "base")
    settings = {"repetition_penalty": 1.2, "no_repeat_ngram_size": 1, "min_length": 99}
    settings |= {"do_sample": True, "num_return_sequences": 2, "stop_strings": ["\n"]}
    (base / "generation_config.json").write_text(json.dumps(settings))
    trained = Trained(WEIGHTS[0], base)
    data = {"kind": "choices", "template": "plain", "labels": ["0", "1"], "max_tokens": 32}
    options = ExportOptions(str(base), label_offsets=np.array([0, 50.0]))
    export_model(changed(trained.spec, data=data), trained.tensors, base, options, tmp_path)
    card = run_card(tmp_path, "1 tablet")
    assert card["tokenizer"].decode(card["output"][0, -1]) == "1"


def test_a_prompt_that_no_export_could_reproduce_is_refused_before_training(model: Path) -> None:
    spec = task_spec(data=DATA.model_dump() | {"system": f"Say {load_tokenizer(model).eos_token}."})
    with pytest.raises(InvalidInputError, match="control token"):
        load_kind(spec.data, model).require_fits(spec)


@pytest.mark.parametrize("date", ["strftime_now('%d %b %Y')", "date_string | default('26 Jul 2024')"])
def test_exported_template_has_the_date_of_training(date: str, model: Path, tmp_path: Path) -> None:
    shutil.copytree(model, base := tmp_path / "base")
    (base / "chat_template.jinja").write_text(f"Today is {{{{ {date} }}}}.{CHATML}")
    trained = Trained(WEIGHTS[0], base)
    spec = changed(trained.spec, data={"kind": "chat", "max_tokens": 8})
    export_model(spec, trained.tensors, base, ExportOptions(), tmp_path / "merged")
    prompt = load_kind(spec.data, base).encoder.encode_prompt([Message(role="user", content="Your prompt")])
    card = run_card(tmp_path / "merged")
    assert card["inputs"]["input_ids"][0].tolist() == prompt.tolist()
    assert card["tokenizer"].decode(prompt).startswith("Today is 2026-01-01.")


@pytest.mark.parametrize(
    ("function", "spoil"),
    [
        ("build_peft_config", lambda config: config | {"lora_alpha": 2 * config["lora_alpha"]}),
        ("_build_chat_template", lambda template: f"Hello. {template}"),
        ("build_label_bias", lambda _: None),
    ],
)
def test_an_export_that_differs_from_the_trained_model_gets_no_card(
    function: str, spoil: Callable[[Any], Any], model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trained, original = Trained(WEIGHTS[0], model), getattr(export, function)
    data = {"kind": "choices", "template": "plain", "labels": ["yes", "no"], "max_tokens": 64}
    monkeypatch.setattr(export, function, lambda *arguments: spoil(original(*arguments)))
    with pytest.raises(JobFailedError):
        export_model(changed(trained.spec, data=data), trained.tensors, model, ExportOptions("x"), tmp_path)
    assert not (tmp_path / "README.md").exists()


def train_faintly(model: Path, precision: str, size: float) -> Trained:
    trained = Trained(WEIGHTS[0], model)
    base_model = trained.spec.base_model.model_dump(mode="json") | {"precision": precision}
    trained.spec = changed(trained.spec, base_model=base_model)
    trained.tensors = {name: each * (size if "_B" in name else 1) for name, each in trained.tensors.items()}
    return trained


@pytest.mark.parametrize(("precision", "size"), [("float32", 5e-4), ("bfloat16", 0.01)])
def test_a_faint_adapter_without_effect_is_noticed(
    precision: str, size: float, model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trained, original = train_faintly(model, precision, size), export.build_peft_config
    export_model(trained.spec, trained.tensors, model, ExportOptions("x"), tmp_path)
    monkeypatch.setattr(export, "build_peft_config", lambda spec: original(spec) | {"lora_alpha": 0})
    with pytest.raises(JobFailedError, match="effect"):
        export_model(trained.spec, trained.tensors, model, ExportOptions("x"), tmp_path)


@pytest.mark.parametrize(("size", "dtype"), [(1, torch.bfloat16), (0.002, torch.float32)])
def test_a_merge_keeps_16_bits_unless_they_lose_the_adapter(
    size: float, dtype: torch.dtype, model: Path, tmp_path: Path
) -> None:
    shutil.copytree(model, base := tmp_path / "base")
    AutoModelForCausalLM.from_pretrained(model, dtype="bfloat16").save_pretrained(base)
    trained = train_faintly(base, "float32", size)
    export_model(trained.spec, trained.tensors, base, ExportOptions(), tmp_path / "merged")
    assert AutoModelForCausalLM.from_pretrained(tmp_path / "merged").dtype == dtype


@pytest.mark.parametrize("change", [{"target_modules": ("lm_head",)}, {"trainable_token_indices": (7, 5)}])
def test_an_export_that_is_merged_later_keeps_its_outputs_and_settings(
    change: dict[str, Any], tmp_path: Path
) -> None:
    config = AutoConfig.for_model("llama", **TINY | {"vocab_size": 300, "tie_word_embeddings": True})
    AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(
        base := tmp_path / "my-model"
    )
    make_tokenizer().save_pretrained(base)
    trained = Trained(Lora(method="lora", rank=4, alpha=8, **change), base)
    (adapter := tmp_path / "my-adapter").mkdir()
    export_model(trained.spec, trained.tensors, base, ExportOptions(str(base)), adapter)
    merge_adapter(adapter, tmp_path / "merged", tmp_path / "cache")
    merged = AutoModelForCausalLM.from_pretrained(tmp_path / "merged")
    torch.testing.assert_close(logits(merged), logits(run_card(adapter)["model"]), atol=1e-4, rtol=1e-4)
    assert merged.generation_config.max_new_tokens == DATA.max_tokens
    assert load_tokenizer(tmp_path / "merged").chat_template == load_tokenizer(adapter).chat_template


def test_unsupported_export_error_names_the_alternative(model: Path, tmp_path: Path) -> None:
    full = Trained(FULL, model)
    with pytest.raises(InvalidInputError, match="use --merged"):
        export_model(full.spec, full.tensors, model, ExportOptions("x"), tmp_path)
    prompt = Trained(BEFORE_RECORDS[0], model)
    with pytest.raises(InvalidInputError, match="omit --merged"):
        export_model(prompt.spec, prompt.tensors, model, ExportOptions(), tmp_path)


def test_an_export_decodes_and_prompts_as_validation_did(model: Path, tmp_path: Path) -> None:
    shutil.copytree(model, base := tmp_path / "base")
    settings = {"do_sample": True, "temperature": 0.7, "top_p": 0.8, "repetition_penalty": 1.5}
    (base / "generation_config.json").write_text(json.dumps(settings))
    trained = Trained(WEIGHTS[0], base)
    spec = changed(trained.spec, data=DATA.model_dump() | {"system": "Say \"é\" {% or %} '\\n'."})
    export_model(spec, trained.tensors, base, ExportOptions(), folder := tmp_path / "merged")
    kind, messages = load_kind(spec.data, base), [Message(role="user", content="Why?")]
    loaded = kind.load_model(spec, ComputeOptions(torch.device("cpu")))
    (expected,) = kind.generate(loaded, trained.tensors, [messages], 8)
    tokenizer = AutoTokenizer.from_pretrained(folder)
    inputs = tokenizer.apply_chat_template([{"role": "user", "content": "Why?"}], return_tensors="pt")
    assert inputs["input_ids"][0].tolist() == kind.encoder.encode_prompt(messages).tolist()
    output = AutoModelForCausalLM.from_pretrained(folder).generate(**inputs, max_new_tokens=8)
    assert kind.encoder.decode_completion(output[0, -8:].tolist()) == expected
    assert (
        json.loads((folder / "tokenizer_config.json").read_text())["chat_template"] == tokenizer.chat_template
    )


def test_an_adapter_meets_the_rules_of_vllms_loader(model: Path, tmp_path: Path) -> None:
    """The rules are those of `peft_helper.py` and `utils.py` in `vllm/lora`, at vLLM's commit be2de711."""
    last = {"target_modules": ("down_proj",), "layers_to_transform": (3,), "freeze_a": True}
    trained = Trained(Lora(method="lora", rank=48, alpha=48, **last), model)
    data = {"kind": "choices", "template": "plain", "labels": ["A", "B"], "max_tokens": 32}
    options = ExportOptions("x", label_offsets=np.array([0, 1.0]), logit_scale=0.5)
    export_model(changed(trained.spec, data=data), trained.tensors, model, options, tmp_path)
    config = json.loads((tmp_path / "adapter_config.json").read_text())
    assert not any(map(config.get, ("use_dora", "modules_to_save", "bias", "lora_bias")))
    names = sorted(load_file(tmp_path / "adapter_model.safetensors"))
    assert names == [f"base_model.model.model.layers.3.mlp.down_proj.lora_{each}.weight" for each in "AB"]
    assert "--max-lora-rank 64 " in (tmp_path / "README.md").read_text()
    request, tokenizer = json.loads((tmp_path / "request.json").read_text()), load_tokenizer(model)
    biases = {tokenizer.decode(int(token)): bias for token, bias in request["logit_bias"].items()}
    assert biases == {"A": 98, "B": 100}


def test_rows_of_tokens_are_merged_unless_a_base_is_named(model: Path, tmp_path: Path) -> None:
    rows = [{"prompt": f"Case {number}?", "completion": f"Rest {number}."} for number in range(12)]
    task = collegium.draft(
        rows, model, private=False, one_row_per_person=True, model_cache=tmp_path / "cache"
    )
    built = task.update(adapter={"trainable_token_indices": [256]}).build(tmp_path / "task")
    run = collegium.Run.load(built.folder, tmp_path / "cache")
    assert (run.export(tmp_path / "default") / "model.safetensors").is_file()
    assert "vllm serve" not in (run.export(tmp_path / "peft", base=str(model)) / "README.md").read_text()
