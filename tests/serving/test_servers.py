"""Merged exports of a tiny random model, served by Ollama and llama.cpp, respond as `predict` does."""

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import jsonschema_rs
import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

import collegium
from tests.integration.tier_local.learning.training.test_saved_adapter import build_run
from tests.serving.servers import SERVERS, Ollama, running_llama_cpp, running_ollama
from tests.support.chat_tokenizer import CHATML, make_tokenizer
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training.learner import Learner

pytestmark = pytest.mark.skipif(
    not (SERVERS / ".ready").exists(), reason="`make var/servers/.ready` installs the servers"
)

SYSTEM = 'Say """ {{ é }}\\.'
ROPE = {"rope_type": "llama3", "rope_theta": 500000.0, "factor": 8.0, "original_max_position_embeddings": 32}
WORDS = ["cough", "fever", "pain", "rash", "tired", "dizzy", "thirst", "chills"]
FACTS = {"aaaa": {"dose": 5, "drug": "x"}, "bbbb": {"drug": "y"}}
"""An optional key precedes a required one."""


@pytest.fixture(scope="module")
def ollama(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ollama]:
    with running_ollama(tmp_path_factory.mktemp("ollama")) as server:
        yield server


def train(rows: list[dict[str, Any]], steps: int, folder: Path) -> collegium.Run:
    """Draft a task for a model with scaled RoPE and a BOS token, and train one site's adapter."""
    tokenizer = make_tokenizer("{{ bos_token }}" + CHATML, bos_token="<s>", add_bos_token=True)
    tokenizer.save_pretrained(folder / "base")
    # llama.cpp refuses a tokenizer without merges.
    file = json.loads((folder / "base" / "tokenizer.json").read_text())
    vocabulary = file["model"]["vocab"]
    vocabulary["zz"], file["model"]["merges"] = vocabulary.pop("ÿ"), [["z", "z"]]
    (folder / "base" / "tokenizer.json").write_text(json.dumps(file))
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = AutoConfig.for_model(
        "llama",
        vocab_size=len(tokenizer),
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
        max_position_embeddings=256,
        initializer_range=0.15,
        rope_parameters=ROPE | {"low_freq_factor": 1.0, "high_freq_factor": 4.0},
        **sizes,
    )
    torch.manual_seed(1)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder / "base")
    options = {"private": False, "one_row_per_person": True, "model_cache": folder / "cache"}
    task = collegium.draft(rows, folder / "base", system=SYSTEM, warn=ignore, **options)
    task = task.update(
        adapter={
            "rank": 16,
            "alpha": 32,
            "target_modules": ["all_linear", "lm_head"],
            "layers_to_transform": None,
        },
        training={
            "steps": steps,
            "epochs": None,
            "min_inner_steps": None,
            "batch_size": 4,
            "learning_rate": 0.004,
            "seed": 1,
        },
    )
    run, kind = build_run(task, folder / "run"), task.load_kind()
    examples = kind.encode(task.check(rows).records).examples
    learner = Learner(kind, run.spec, ComputeOptions(threads=1))
    trained = learner.train(run.load_adapter(), examples, "1", 1, ignore)
    run.add_adapter("federated", run.spec.manifest.encode(trained.tensors))
    return run


def post(url: str, **body: Any) -> Any:
    return httpx.post(url, json=body, timeout=60, trust_env=False).raise_for_status().json()


def complete(url: str, export: Path, text: str, **others: Any) -> Any:
    """Return a server's choice for a prompt, requested as the export's card says."""
    fields = json.loads((export / "request.json").read_text()) | others
    messages = [{"role": "user", "content": text}]
    return post(f"{url}/v1/chat/completions", model=export.name, messages=messages, **fields)["choices"][0]


@pytest.fixture(scope="module")
def extraction(ollama: Ollama, tmp_path_factory: pytest.TempPathFactory) -> tuple[collegium.Run, Path, Path]:
    rows = [{"prompt": text, "completion": json.dumps(facts)} for text, facts in FACTS.items()] * 20
    run = train(rows, 80, folder := tmp_path_factory.mktemp("extraction"))
    export = run.export(folder / "extraction", merged=True)
    return run, export, ollama.create(export.name, export)


def test_both_servers_extract_what_predict_does_and_keep_to_the_schema(
    extraction: tuple[collegium.Run, Path, Path], ollama: Ollama
) -> None:
    run, export, gguf = extraction
    predicted = [each["prediction"] for each in run.predict([{"prompt": text} for text in FACTS])]
    assert list(map(json.loads, predicted)) == list(FACTS.values())
    schema = json.loads((export / "json_schema.json").read_text())
    assert schema["required"] == ["drug"]
    # The model has never written this key.
    other = {"type": "object", "properties": {"unit": {"enum": ["mg"]}}, "required": ["unit"]}
    with running_llama_cpp(gguf) as llama_cpp:
        for url in (ollama.url, llama_cpp):
            served = [complete(url, export, text)["message"]["content"] for text in FACTS]
            assert served == predicted
            assert all(jsonschema_rs.is_valid(schema, json.loads(each)) for each in served)
            enforced = {"type": "json_schema", "json_schema": {"name": "other", "schema": other}}
            choice = complete(url, export, "aaaa", response_format=enforced)
            assert json.loads(choice["message"]["content"]) == {"unit": "mg"}


@pytest.mark.parametrize(
    "roles", ["user", "system user", "user assistant user", "system user assistant user"]
)
def test_ollama_has_the_chat_template_and_the_rope_settings(
    roles: str, extraction: tuple[collegium.Run, Path, Path], ollama: Ollama
) -> None:
    export = extraction[1]
    messages = [{"role": role, "content": " ".join(WORDS[at::4])} for at, role in enumerate(roles.split())]
    tokenizer = AutoTokenizer.from_pretrained(export)
    inputs = tokenizer.apply_chat_template(messages, add_generation_prompt=True, return_tensors="pt")
    with torch.inference_mode():
        best = AutoModelForCausalLM.from_pretrained(export)(**inputs).logits[0, -1].log_softmax(0).topk(5)
    request = {"model": export.name, "messages": messages, "stream": False, "options": {"num_predict": 1}}
    response = post(f"{ollama.url}/api/chat", **request, logprobs=True, top_logprobs=5)
    assert response["prompt_eval_count"] == inputs["input_ids"].shape[1]
    served = [each["logprob"] for each in response["logprobs"][0]["top_logprobs"]]
    assert served == pytest.approx(best.values.tolist(), abs=0.1)


def test_llama_cpp_chooses_the_labels_of_predict(ollama: Ollama, tmp_path: Path) -> None:
    labels, draw = ["asthma", "heart attack", "heart block", "heart valves"], random.Random(1)
    texts = [draw.choices(WORDS, k=3) for _ in range(200)]
    rows = [{"text": " ".join(each), "label": labels[WORDS.index(each[0]) % 4]} for each in texts]
    run = train(rows, 40, tmp_path)
    predicted = [each["prediction"] for each in run.predict(rows[:40])]
    assert len(set(predicted)) > 1
    export = run.export(tmp_path / "classifier", merged=True)
    by_word = json.loads((export / "labels.json").read_text())
    prompts = [run.spec.data.prompt.replace("{text}", row["text"]) for row in rows[:40]]
    with running_llama_cpp(ollama.create(export.name, export)) as url:
        assert [by_word[complete(url, export, each)["message"]["content"]] for each in prompts] == predicted
