"""Random LoRA adapters of two modules, as they come out of training from one parent."""

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors

MODULES = {"first": (24, 40), "second": (56, 30)}
"""Name → outputs, inputs."""
RANK = 4


def lora_adapter(
    seed: int, parent: Tensors | None = None, drift: float = 0.3, rank: int = RANK
) -> dict[str, FloatArray]:
    """Return random A and B matrices, or ``parent`` plus noise scaled by ``drift``.

    For a lower ``rank``, the remaining rows of A and columns of B are zero.
    """
    random = np.random.default_rng(seed)
    tensors: dict[str, FloatArray] = {}
    for name, (outputs, inputs) in MODULES.items():
        for factor, shape, scale in (("A", (RANK, inputs), inputs**-0.5), ("B", (outputs, RANK), 0.02)):
            full = f"{name}.lora_{factor}.weight"
            values = scale * random.standard_normal(shape, dtype=np.float32)
            if parent is not None:
                values = parent[full] + drift * values
            (values if factor == "A" else values.T)[rank:] = 0
            tensors[full] = values.astype(np.float32)
    return tensors


def updates(tensors: Tensors) -> dict[str, np.ndarray[tuple[int, ...], np.dtype[np.float64]]]:
    """B · A of every module, in float64."""
    return {
        name: tensors[f"{name}.lora_B.weight"].astype(np.float64)
        @ tensors[f"{name}.lora_A.weight"].astype(np.float64)
        for name in MODULES
    }
