"""Inputs for tests of trainer plugins."""

import subprocess
import sys
from pathlib import Path

import torch

from contracts.adapter.manifest import Manifest
from deploy.demo import random_llama
from tests.support.paths import REPOSITORY
from tests.support.task_specs import changed, task_spec
from tier_local.training.adapters import create_initial_adapter
from tier_local.training.encoding import Encoder, load_tokenizer
from tier_local.training.language_model import load_model
from tier_local.training.records import Message, Record
from tier_local.training.trainers import TrainingContext


def install_trl_example(folder: Path) -> None:
    """Install `examples/trl-trainer` into `folder` with pip, offline."""
    options = ["--quiet", "--no-deps", "--no-build-isolation", "--no-index", "--target", str(folder)]
    example = REPOSITORY / "examples" / "trl-trainer"
    subprocess.run([sys.executable, "-m", "pip", "install", *options, str(example)], check=True)


def build_training_context(root: Path) -> TrainingContext:
    """Build a context with twelve conversations and a tiny model, with its files below `root`."""
    folder = root / "model"
    random_llama.write(folder)
    adapter = {"method": "lora", "rank": 4, "alpha": 8}
    # A micro-batch larger than the batch, as after lowering only `batch_size` in a draft.
    batch = {"batch_size": 6, "micro_batch_size": 8}
    training = {"steps": 30, **batch, "learning_rate": 0.01, "seed": 1, "trainer": "trl"}
    data = {"kind": "chat", "template": "plain", "max_tokens": 100}
    spec = task_spec(adapter=adapter, training=training, data=data)
    parent = create_initial_adapter(spec.adapter, load_model(folder, "float32", torch.device("cpu")), seed=1)
    spec = changed(spec, manifest=Manifest.from_tensors(parent).model_dump(mode="json"))
    records = [
        Record((Message(role="user", content="ab"[n % 2]), Message(role="assistant", content="xy"[n % 2])), 0)
        for n in range(12)
    ]
    encoded = Encoder(load_tokenizer(folder), spec.data).encode(records)
    (root / "work").mkdir()
    return TrainingContext(
        spec=spec,
        model_folder=folder,
        parent=parent,
        examples=encoded.examples,
        records=encoded.records,
        seed="12345678",
        learning_rates=[spec.training.learning_rate] * spec.training.steps,
        threads=1,
        device=torch.device("cpu"),
        attn_implementation=None,
        folder=root / "work",
        progress=lambda *_: None,
    )
