"""Measures one hospital's training: throughput against the Transformers Trainer, and memory.

Both train the same LoRA on SmolLM2 with the same records, batch size and steps, alternately and each in a new
process. Throughput is in target tokens per second and excludes loading.
"""

import ctypes
import gzip
import json
import multiprocessing
import re
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.base_model import parse_source
from deploy.demo import random_llama
from deploy.demo.run import DEMO_MODEL
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.task_specs import changed, task_spec
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache

if TYPE_CHECKING:
    from tier_local.learning.kinds.language.encoding import Encoder, Example
    from tier_local.learning.training.learner import Learner

STEPS, BATCH_SIZE = (1, 2) if TINY else (4, 8)
REPETITIONS = 1 if TINY else 2
THREADS = 2
RECORDS = 256
TRAINING = {"steps": STEPS, "batch_size": BATCH_SIZE, "learning_rate": 2e-4, "seed": 1}
SPEC = task_spec(
    adapter={"method": "lora", "rank": 16, "alpha": 32},
    data={"kind": "chat", "max_tokens": 512},
    training=TRAINING,
)
LOW_MEMORY_SPEC = changed(SPEC, training=TRAINING | {"micro_batch_size": 1, "gradient_checkpointing": True})
"""The same training with memory-saving settings."""


def rows(data_folder: Path, cache: Path) -> list[Row]:
    """Return ``training.tokens_vs_trainer`` and ``training.copy_overhead`` for the folder's fourth file."""
    model = model_cache.model_path(model_cache.add(parse_source(DEMO_MODEL), cache), cache)
    return _measure(model, sorted(data_folder.glob("*.jsonl.gz"))[3])


def tiny_rows() -> list[Row]:
    """Return the rows of `rows` for a tiny random model and synthetic records."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        model, file = Path(folder, "model"), Path(folder, "records.jsonl.gz")
        random_llama.write(model)
        (model / "chat_template.jinja").write_text(
            "{% for message in messages %}{{ message.content }}{{ eos_token }}{% endfor %}"
        )
        records = ({"question": f"Twice {number}?", "answer": str(2 * number)} for number in range(RECORDS))
        file.write_bytes(gzip.compress("\n".join(map(json.dumps, records)).encode()))
        return _measure(model, file)


def _measure(model: Path, file: Path) -> list[Row]:
    ours, theirs = zip(
        *(
            (
                _in_own_process(_learner_throughput, model, file),
                _in_own_process(_trainer_throughput, model, file),
            )
            for _ in range(REPETITIONS)
        ),
        strict=True,
    )
    between_steps, peak = _in_own_process(_memory, model, file)
    setup = f"SmolLM2, LoRA of rank 16 on all linear layers, {STEPS} steps of {BATCH_SIZE} records"
    return [
        Row.at_least(
            "training.tokens_vs_trainer",
            max(ours) / max(theirs),
            "×",
            1.0,
            f"{max(ours):.0f} target tokens/s, Transformers Trainer {max(theirs):.0f}; {setup}",
        ),
        Row.at_most(
            "training.copy_overhead",
            peak,
            "×",
            0.25,
            "peak memory of a site beyond start-up, adapter and optimiser, divided by the model's size, with "
            f"gradient_checkpointing and micro-batches of 1; {between_steps:.2f} between steps; {setup}",
        ),
    ]


def _in_own_process(measure: Callable[[Path, Path], Any], model: Path, file: Path) -> Any:
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("fork" if TINY else "spawn")) as pool:
        return pool.submit(measure, model, file).result()


def _records(file: Path) -> list[Record]:
    with gzip.open(file, "rt") as lines:
        found = [json.loads(line) for line, _ in zip(lines, range(RECORDS), strict=False)]
    return [
        Record(
            (
                Message(role="user", content=each["question"]),
                Message(role="assistant", content=each["answer"]),
            ),
            stratum=0,
        )
        for each in found
    ]


def _learner_throughput(model: Path, file: Path) -> float:
    """Return our learner's target tokens per second."""
    encoder, parent, examples = _task(model, file)
    learner = _learner(model, SPEC, encoder)
    start_s = time.perf_counter()
    trained = learner.train(parent, examples, "1", 1, lambda *_: None)
    return trained.trained_tokens / (time.perf_counter() - start_s)


def _task(model: Path, file: Path) -> tuple["Encoder", Tensors, Sequence["Example"]]:
    import torch

    from tier_local.learning.kinds.language.encoding import Encoder
    from tier_local.learning.models.language_model import load_model
    from tier_local.learning.models.tokenizer import load_tokenizer
    from tier_local.learning.training.adapters import create_initial_adapter

    encoder = Encoder(load_tokenizer(model), SPEC.data)
    parent = create_initial_adapter(SPEC.adapter, load_model(model, "float32", torch.device("cpu")), seed=1)
    return encoder, parent, encoder.encode(_records(file)).examples


def _learner(model: Path, spec: TaskSpec, encoder: "Encoder") -> "Learner":
    from tier_local.learning.training.learner import Learner

    return Learner(load_kind(spec.data, model), spec, ComputeOptions(threads=THREADS))


def _trainer_throughput(model: Path, file: Path) -> float:
    """Return the Transformers Trainer's target tokens per second."""
    import torch
    from transformers import DataCollatorForSeq2Seq, Trainer, TrainingArguments

    from tier_local.learning.kinds.language.encoding import Encoder
    from tier_local.learning.models.language_model import load_model
    from tier_local.learning.models.tokenizer import load_tokenizer
    from tier_local.learning.training.adapters import attach

    torch.set_num_threads(THREADS)
    tokenizer = load_tokenizer(model)
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    target_tokens: list[int] = []

    class Counting(DataCollatorForSeq2Seq):  # type: ignore[misc]
        def __call__(self, features: Sequence[Any], return_tensors: str | None = None) -> Any:
            batch = super().__call__(features, return_tensors)
            target_tokens.append(int((batch["labels"] != -100).sum()))
            return batch

    examples = Encoder(tokenizer, SPEC.data).encode(_records(file)).examples
    attached = attach(load_model(model, "float32", torch.device("cpu")), SPEC.adapter)
    trainer = Trainer(
        model=attached.module,
        data_collator=Counting(tokenizer),
        train_dataset=[
            {
                "input_ids": example.input_ids.tolist(),
                "attention_mask": [1] * len(example.input_ids),
                "labels": [
                    int(t) if is_target else -100
                    for t, is_target in zip(example.input_ids, example.loss_mask, strict=True)
                ],
            }
            for example in examples
        ],
        args=TrainingArguments(
            output_dir=tempfile.gettempdir(),
            save_strategy="no",
            report_to="none",
            logging_strategy="no",
            disable_tqdm=True,
            max_steps=STEPS,
            per_device_train_batch_size=BATCH_SIZE,
            learning_rate=SPEC.training.learning_rate,
            use_cpu=True,
        ),
    )
    start_s = time.perf_counter()
    trainer.train()
    # Count only the batches that were trained on.
    return sum(target_tokens[:STEPS]) / (time.perf_counter() - start_s)


def _memory(model: Path, file: Path) -> tuple[float, float]:
    """Return a site's extra memory between steps and at its peak, relative to the model file's size.

    The model is first saved in the task's precision; otherwise loading would have to copy every weight.
    """
    import torch

    from tier_local.learning.models.language_model import load_model
    from tier_local.learning.models.tokenizer import load_tokenizer

    with tempfile.TemporaryDirectory() as stored:
        for part in (load_model(model, "float32", torch.device("cpu")), load_tokenizer(model)):
            part.save_pretrained(stored)
        return _memory_with(Path(stored), file)


def _memory_with(model: Path, file: Path) -> tuple[float, float]:
    encoder, parent, examples = _task(model, file)
    before = _anonymous_bytes()
    learner = _learner(model, LOW_MEMORY_SPEC, encoder)
    between_steps: list[int] = []
    stopped = threading.Event()
    peak = [before]

    def watch() -> None:
        while not stopped.wait(0.02):
            peak[0] = max(peak[0], _anonymous_bytes())

    watcher = threading.Thread(target=watch)
    watcher.start()
    learner.train(parent, examples, "1", 1, lambda *_: between_steps.append(_anonymous_bytes()))
    stopped.set()
    watcher.join()
    # The adapter's values, their gradients, and the two moments of AdamW.
    needed = 4 * sum(tensor.nbytes for tensor in parent.values())
    model_bytes = sum(weights.stat().st_size for weights in model.glob("*.safetensors"))
    return (max(between_steps) - before - needed) / model_bytes, (peak[0] - before - needed) / model_bytes


def _anonymous_bytes() -> int:
    """Return this process's anonymous resident memory, after releasing freed memory."""
    ctypes.CDLL(None).malloc_trim(0)
    found = re.search(r"RssAnon:\s+(\d+) kB", Path("/proc/self/status").read_text())
    assert found is not None
    return 1024 * int(found[1])
