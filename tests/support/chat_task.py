"""A tiny chat task with its examples, for tests of devices and workers."""

from dataclasses import dataclass
from pathlib import Path

import torch

from contracts.adapter.manifest import Manifest
from contracts.task import TaskSpec
from deploy.demo import random_llama
from tests.support.task_specs import changed, task_spec
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds.language.encoding import Encoder, Example
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training.adapters import create_initial_adapter


@dataclass(frozen=True)
class ChatTask:
    spec: TaskSpec
    model_folder: Path
    examples: list[Example]


def build_chat_task(root: Path) -> ChatTask:
    """Build a task with twelve conversations and a tiny model, with its files below `root`."""
    folder = root / "model"
    random_llama.write(folder)
    adapter = {"method": "lora", "rank": 4, "alpha": 8}
    # A micro-batch larger than the batch, as after lowering only `batch_size` in a draft.
    batch = {"batch_size": 6, "micro_batch_size": 8}
    training = {"steps": 30, **batch, "learning_rate": 0.01, "seed": 1}
    data = {"kind": "chat", "template": "plain", "max_tokens": 100}
    spec = task_spec(adapter=adapter, training=training, data=data)
    parent = create_initial_adapter(spec.adapter, load_model(folder, "float32", torch.device("cpu")), seed=1)
    spec = changed(spec, manifest=Manifest.from_tensors(parent).model_dump(mode="json"))
    records = [
        Record((Message(role="user", content="ab"[n % 2]), Message(role="assistant", content="xy"[n % 2])), 0)
        for n in range(12)
    ]
    encoded = Encoder(load_tokenizer(folder), spec.data).encode(records)
    return ChatTask(spec, folder, encoded.examples)
