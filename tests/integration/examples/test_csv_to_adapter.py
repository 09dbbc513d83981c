"""Runs `examples/csv-to-adapter` with a tiny random model."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from safetensors.numpy import load_file
from tokenizers import Tokenizer

from deploy.demo import random_llama
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.slow

SCRIPT = REPOSITORY / "examples" / "csv-to-adapter" / "run.sh"
LABELS = ["cardiology", "dermatology", "orthopaedics"]


def write_model(folder: Path) -> None:
    """Write the random Llama, with one token for each label in place of an unused byte.

    With a token per letter, the longer labels' losses exceed the limit of votes, which then see no progress.
    """
    random_llama.write(folder)
    fields = json.loads((file := folder / "tokenizer.json").read_bytes())
    for label, byte in zip(LABELS, "{|}", strict=True):
        fields["model"]["vocab"][label] = fields["model"]["vocab"].pop(byte)
    tokenizer = Tokenizer.from_str(json.dumps(fields))
    tokenizer.add_tokens(LABELS)
    tokenizer.save(str(file))


def test_script_exports_a_trained_adapter(tmp_path: Path) -> None:
    write_model(tmp_path / "tiny-llama")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

    result = subprocess.run(
        [SCRIPT, "tiny-llama", "out"],
        cwd=tmp_path,
        env=os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.returncode == 0, result.stdout + result.stderr
    spec = json.loads((tmp_path / "out/run/task.json").read_bytes())
    assert spec["data"]["labels"] == LABELS
    config = json.loads((tmp_path / "out/adapter/adapter_config.json").read_bytes())
    assert Path(config["base_model_name_or_path"]).samefile(tmp_path / "tiny-llama")
    # LoRA's B matrices start at zero, so only training makes them non-zero.
    tensors = load_file(tmp_path / "out/adapter/adapter_model.safetensors")
    assert any(tensor.any() for name, tensor in tensors.items() if "lora_B" in name)
