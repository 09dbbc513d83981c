"""`collegium evaluate`, `predict`, `chat` and `export` on a language model, as downloaded from a hub.

The model is a tiny random Llama, trained to give the same completion for every prompt.
"""

import io
import json
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from peft import AutoPeftModelForCausalLM
from typer.testing import CliRunner

from contracts.task import TaskSpec
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.integration.tier_local.learning.kinds.language.test_export import run_card
from tests.support.local_world import draft, write_records
from tests.support.task_specs import changed
from tier_local.cli import run as cli
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import read_records
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.models import model_cache
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.run import Run
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.learner import Learner

pytestmark = pytest.mark.slow

COMPLETION = "Rest."
TEMPLATE = (
    "{% for message in messages %}{{ message.content }}"
    "{{ '<|end|>' if message.role == 'assistant' else ' >' }}{% endfor %}"
)
ADAPTER = {"method": "lora", "rank": 8, "alpha": 16}
CHAT = {"kind": "chat", "max_tokens": 64}
TRAINING = {"steps": 60, "batch_size": 8, "learning_rate": 0.01, "seed": 7}
REVISION = "5" * 40


@dataclass(frozen=True)
class TrainedTask:
    folder: Path
    spec: TaskSpec

    @property
    def run(self) -> Path:
        return self.folder / "task"

    @property
    def records(self) -> Path:
        return self.folder / "records.jsonl"

    @property
    def adapter(self) -> Path:
        return self.run / "adapter.safetensors"

    @property
    def cache(self) -> Path:
        return self.folder / "models"

    @property
    def model(self) -> Path:
        return model_cache.model_path(self.spec.base_model.digest, self.cache)


@pytest.fixture(scope="module")
def trained_task(tmp_path_factory: pytest.TempPathFactory) -> TrainedTask:
    folder = tmp_path_factory.mktemp("taught")
    random_llama.write(folder / "made")
    config = json.loads((folder / "made" / "config.json").read_bytes())
    # As in many published models, only the chat template defines how a completion ends.
    config |= {"max_position_embeddings": 4096, "eos_token_id": 0}
    (folder / "made" / "config.json").write_text(json.dumps(config))
    (folder / "made" / "chat_template.jinja").write_text(TEMPLATE)
    # Also common: a sampling parameter is set although sampling is not enabled.
    (folder / "made" / "generation_config.json").write_text(json.dumps({"top_k": 1}))
    model_cache.add(FolderSource(kind="folder", name="random-llama"), folder / "models", folder / "made")
    (folder / "draft.json").write_text(json.dumps(draft(adapter=ADAPTER, data=CHAT, training=TRAINING)))
    spec = Task.load(folder / "draft.json", folder / "models").build(folder / "task").spec
    found = TrainedTask(folder, spec)
    words = ["pain", "fever", "a cough", "a rash", "no sleep", "a cold", "itching", "worry"]
    found.records.write_text("\n".join(map(record, words)))
    encoder = Encoder(load_tokenizer(found.model), spec.data)
    learner = Learner(load_kind(spec.data, found.model), spec, ComputeOptions(threads=1))
    initial_adapter = spec.manifest.decode((folder / "task" / "adapter.safetensors").read_bytes())
    examples = encoder.encode(read_records(found.records, spec.data)).examples
    trained = learner.train(initial_adapter, examples, "seed", 1, lambda *_: None)
    found.adapter.write_bytes(spec.manifest.encode(trained.tensors))
    return found


def record(word: str) -> str:
    messages = [{"role": "user", "content": f"I have {word}"}, {"role": "assistant", "content": COMPLETION}]
    return json.dumps({"messages": messages})


def invoke(command: str, run: Path, *arguments: object, cache: Path, typed: str | None = None) -> str:
    """Run ``collegium COMMAND RUN …`` and return its output."""
    words = list(map(str, [run, *arguments, "--model-cache", cache]))
    done = CliRunner().invoke(getattr(cli, f"{command}_app"), words, input=typed, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def run_evaluate(run: Path, *arguments: object, cache: Path) -> Any:
    return json.loads(invoke("evaluate", run, *arguments, "--json", cache=cache))["data"]


def test_generated_completions_are_compared_with_the_references(
    trained_task: TrainedTask, tmp_path: Path
) -> None:
    report = run_evaluate(trained_task.run, trained_task.records, "--num-samples=2", cache=trained_task.cache)
    assert (report["records"], report["patients"], report["too_long"]) == (8, None, 0)
    base, better = report["models"]["base"], report["models"]["federated"]
    assert (base["exact_match"]["value"], better["exact_match"]["value"]) == (0.0, 1.0)
    assert better["chrf"]["value"] == pytest.approx(100.0)
    difference = base["loss_nats"]["difference"]["value"]
    assert 0 < difference == pytest.approx(base["loss_nats"]["value"] - better["loss_nats"]["value"])
    assert [shown["completions"]["federated"] for shown in report["samples"]] == [COMPLETION, COMPLETION]
    # The same from a table.
    lines = [
        json.loads(line)["messages"][0]["content"] for line in trained_task.records.read_text().splitlines()
    ]
    (tmp_path / "test.csv").write_text(
        "\n".join(["Frage;Antwort", *(f"{line};{COMPLETION}" for line in lines)])
    )
    table = (tmp_path / "test.csv", "--column", "prompt=Frage", "--column", "answer=Antwort")
    output = invoke("evaluate", trained_task.run, *table, cache=trained_task.cache)
    assert re.search(r"federated +1\.000 \[0\.676, 1\.000\]\n", output)
    assert "100.000\n" in output


def test_classification_is_compared_with_the_majority_baseline(
    trained_task: TrainedTask, tmp_path: Path
) -> None:
    (tmp_path / "draft.json").write_text(json.dumps(draft()))
    Task.load(tmp_path / "draft.json", trained_task.cache).build(tmp_path)
    write_records(tmp_path / "test.jsonl", 21, random.Random(5))
    options = ("--compare", f"zero={tmp_path / 'adapter.safetensors'}", "--limit=20")
    report = run_evaluate(tmp_path, tmp_path / "test.jsonl", *options, cache=trained_task.cache)
    assert (report["records"], report["majority_baseline"]) == (20, 0.5)
    base, zero = report["models"]["base"], report["models"]["zero"]
    assert {name: zero[name]["value"] for name in zero} == {name: base[name]["value"] for name in base}
    strata = report["strata"]["zero"]
    assert [each["records"] for each in strata] == [10, 10]
    assert sum(each["correct"] for each in strata) == round(20 * zero["accuracy"]["value"])
    assert zero["accuracy"]["difference"] == pytest.approx(
        {"value": 0, "low": -0.126, "high": 0.126}, abs=1e-3
    )


def test_a_peft_folder_or_a_run_is_compared_with_its_own_settings(
    trained_task: TrainedTask, tmp_path: Path
) -> None:
    run = Run.load(trained_task.run, trained_task.cache)
    other = shutil.copytree(trained_task.model, tmp_path / "other")
    (other / "model.safetensors").write_bytes((other / "model.safetensors").read_bytes()[:-1] + b"\x55")
    with pytest.raises(InvalidInputError):
        run.export(tmp_path / "export", base=str(other))
    exported = run.export(tmp_path / "export", base=str(trained_task.model))
    AutoPeftModelForCausalLM.from_pretrained(exported).save_pretrained(mine := tmp_path / "mine")
    rows = [{"prompt": f"Case {number}?", "completion": COMPLETION} for number in range(4)]
    evaluate = partial(run.evaluate, rows, num_generated=0, intervals=False)
    models = evaluate(compare={"peft": mine, "run": trained_task.run}).models
    losses = [models[name]["loss_nats"].value for name in ("federated", "peft", "run", "base")]
    assert losses[0] == losses[1] == losses[2] != losses[3]
    config = json.loads((mine / "adapter_config.json").read_text())
    (mine / "adapter_config.json").write_text(json.dumps(config | {"lora_alpha": 3}))
    assert evaluate(compare={"peft": mine}).models["peft"]["loss_nats"].value not in losses
    with pytest.raises(InvalidInputError, match="adapter_model"):
        evaluate(compare={"empty": tmp_path})


def test_a_medical_set_is_scored_both_ways(trained_task: TrainedTask, tmp_path: Path) -> None:
    rows = [
        {
            "question": f"Which is number {n}?",
            "options": ["one", "two", "three", "four"],
            "answer": "ABCA"[n % 4],
        }
        for n in range(8)
    ]
    (tmp_path / "set.jsonl").write_text("\n".join(map(json.dumps, rows)))
    options = ("--medical-set=medqa", "--num-samples=8")
    report = run_evaluate(trained_task.run, tmp_path / "set.jsonl", *options, cache=trained_task.cache)
    assert (report["records"], report["majority_baseline"]) == (8, 0.5)
    for name, metrics in report["models"].items():
        assert metrics.keys() == {"accuracy", "leaderboard_accuracy", "loss_nats"}
        completions = [(shown["completions"][name], shown["reference"]) for shown in report["samples"]]
        # The benchmark allows as many tokens as one answer letter takes: here one byte.
        assert all(len(written) <= 1 for written, _ in completions)
        right = sum(written.upper() == letter for written, letter in completions)
        assert metrics["leaderboard_accuracy"]["value"] == right / 8


def run_model_card_example(folder: Path, **environment: str) -> str:
    """Run the model card's example in a new process without Collegium and return its output."""
    (code,) = re.findall(r"```python\n(.*?)```", (folder / "README.md").read_text(), flags=re.DOTALL)
    done = subprocess.run(
        [sys.executable, "-I", "-c", code.replace("Your prompt", "I have a headache")],
        cwd=folder,
        env=os.environ | {"HF_HUB_OFFLINE": "1"} | environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_card_here(folder: Path) -> str:
    """Like `run_model_card_example`, in this process."""
    with redirect_stdout(io.StringIO()) as output:
        run_card(folder, "I have a headache")
    return output.getvalue()


def test_exported_adapter_finds_its_base_by_name_and_ends_its_completions(
    trained_task: TrainedTask, tmp_path: Path
) -> None:
    hub = {"kind": "hub", "name": "clinic/tiny", "revision": REVISION}
    spec = changed(
        trained_task.spec, base_model={"source": hub, "digest": trained_task.spec.base_model.digest}
    )
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    shutil.copy(trained_task.adapter, tmp_path)
    invoke("export", tmp_path, tmp_path / "export", "--rounds=3", cache=trained_task.cache)
    # Simulate another machine that has downloaded the model by that name.
    shutil.copytree(trained_task.model, tmp_path / "hub" / "models--clinic--tiny" / "snapshots" / REVISION)
    assert (
        run_model_card_example(tmp_path / "export", HF_HUB_CACHE=str(tmp_path / "hub")) == f"{COMPLETION}\n"
    )
    card = (tmp_path / "export" / "README.md").read_text()
    assert card.startswith(
        '---\nbase_model: "clinic/tiny"\nbase_model_relation: adapter\nlibrary_name: peft\n'
    )
    assert spec.base_model.digest in card
    assert "in 3 rounds" in card
    assert str(trained_task.folder) not in (tmp_path / "export" / "adapter_config.json").read_text()


def test_a_merged_model_needs_no_base(trained_task: TrainedTask, tmp_path: Path) -> None:
    invoke("export", trained_task.run, tmp_path / "export", "--merged", cache=trained_task.cache)
    assert run_model_card_example(tmp_path / "export") == f"{COMPLETION}\n"


def test_export_overwrites_nothing(trained_task: TrainedTask, tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text("mine")
    arguments = [str(trained_task.run), str(tmp_path), "--merged", f"--model-cache={trained_task.cache}"]
    assert CliRunner().invoke(cli.export_app, arguments).exit_code == 2
    assert [file.read_text() for file in tmp_path.iterdir()] == ["mine"]


def test_classification_model_needs_no_end_token(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "made")
    for file, name in (("config.json", "eos_token_id"), ("tokenizer_config.json", "eos_token")):
        fields = json.loads((tmp_path / "made" / file).read_bytes())
        del fields[name]
        (tmp_path / "made" / file).write_text(json.dumps(fields))
    cache = tmp_path / "models"
    model_cache.add(FolderSource(kind="folder", name="random-llama"), cache, tmp_path / "made")
    (tmp_path / "draft.json").write_text(json.dumps(draft()))
    Task.load(tmp_path / "draft.json", cache).build(tmp_path / "task")
    invoke("export", tmp_path / "task", tmp_path / "export", "--merged", cache=cache)
    assert run_card_here(tmp_path / "export")


def test_exporting_with_a_local_only_base_model_requires_a_name(
    trained_task: TrainedTask, tmp_path: Path
) -> None:
    done = CliRunner().invoke(cli.export_app, [str(trained_task.run), str(tmp_path / "export")])
    assert done.exit_code == 2
    assert "--merged" in done.stderr
    Run.load(trained_task.run, trained_task.cache).export(tmp_path / "export", base=str(trained_task.model))
    assert run_card_here(tmp_path / "export") == f"{COMPLETION}\n"


def test_prompt_from_stdin_is_completed(trained_task: TrainedTask) -> None:
    chat = partial(invoke, "chat", trained_task.run, cache=trained_task.cache, typed="I have a headache\n")
    assert chat() == f"{COMPLETION}\n"
    both = chat("--adapter=base", "--adapter=federated")
    assert both.startswith("base: ")
    assert both.endswith(f"federated: {COMPLETION}\n")


def test_new_prompts_are_completed_in_any_layout(trained_task: TrainedTask) -> None:
    run, prompt = Run.load(trained_task.run, trained_task.cache), "I have a headache"
    for row in (
        {"text": prompt},
        {"messages": [{"role": "user", "content": prompt}]},
        json.loads(record("pain")),
    ):
        assert run.predict([row]) == [{"prediction": COMPLETION}]
    too_long, _ = run.predict([{"question": prompt * 9}, {"question": prompt}])
    assert "max_tokens" in too_long["error"]
