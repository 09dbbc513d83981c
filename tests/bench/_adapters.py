"""Input for the aggregation and verification benchmarks: 16 adapters of 33.5 MB."""

import numpy as np

from contracts.adapter.manifest import FloatArray
from tests.bench._size import TINY

ADAPTERS = 16
PAIRS = 1 if TINY else 64
RANK = 16
WIDTH = 4096


def adapter(seed: int) -> dict[str, FloatArray]:
    """Return `PAIRS` pairs of standard-normal float32 matrices of shapes 16×4096 and 4096×16."""
    random = np.random.default_rng(seed)
    tensors: dict[str, FloatArray] = {}
    for pair in range(PAIRS):
        tensors[f"layer_{pair:02}.lora_A.weight"] = random.standard_normal((RANK, WIDTH), dtype=np.float32)
        tensors[f"layer_{pair:02}.lora_B.weight"] = random.standard_normal((WIDTH, RANK), dtype=np.float32)
    return tensors
