"""A memory-mapped model file neither counts towards the memory limit nor makes room for anything else."""

import json
import struct
import subprocess
import sys
from pathlib import Path

from deploy.demo import random_llama

PADDING_BYTES = 3 << 30
SITE = """
import sys, numpy, pathlib, torch
from tier_local.site.policy.resources import limit_memory, limit_to_free_memory
from tier_local.site.policy.schema import ResourceLimits
from tier_local.learning.models.language_model import load_model

def check_limit():
    numpy.empty(1 << 27, "b")
    try:
        numpy.empty(limits.max_memory_bytes, "b")
    except MemoryError:
        return
    raise AssertionError("the limit is too high")

limits = ResourceLimits(max_memory_bytes=2 << 30, gpu_memory_fraction=None)
limit_memory(limits)
# The first precision converts the weights; the second leaves them mapped.
for precision in ("bfloat16", "float32"):
    model = load_model(pathlib.Path(sys.argv[1]), precision, torch.device("cpu"))
    check_limit()
    limit_to_free_memory()
    check_limit()
    limit_memory(limits)
    check_limit()
"""


def pad_weights(file: Path) -> None:
    """Append an unused tensor, as a hole that takes no disk space."""
    content = file.read_bytes()
    start = 8 + struct.unpack_from("<Q", content)[0]
    data = content[start:]
    padding = {
        "dtype": "U8",
        "shape": [PADDING_BYTES],
        "data_offsets": [len(data), len(data) + PADDING_BYTES],
    }
    header = json.dumps(json.loads(content[8:start]) | {"padding": padding}).encode()
    header += b" " * (-len(header) % 8)
    with file.open("wb") as out:
        out.truncate(out.write(struct.pack("<Q", len(header)) + header + data) + PADDING_BYTES)


def test_model_file_may_exceed_the_memory_limit(tmp_path: Path) -> None:
    random_llama.write(tmp_path)
    pad_weights(tmp_path / "model.safetensors")
    done = subprocess.run(
        [sys.executable, "-c", SITE, tmp_path], capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr
