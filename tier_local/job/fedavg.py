"""FedAvg (arXiv:1602.05629) on the network's server: the mean of the sites' adapters.

Adapters are read one tensor at a time, which keeps the server's memory small.
"""

from collections.abc import Iterator, Sequence
from typing import BinaryIO

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.mean import mean
from contracts.aggregation.refit import refit
from contracts.task import TaskSpec


def write_mean(adapters: Sequence[Tensors], spec: TaskSpec, parent: Tensors, into: BinaryIO) -> None:
    """Average the sites' adapters (FedAvg with equal weights), and write the result as safetensors.

    Works on one module at a time, to limit memory.

    Args:
        adapters: One adapter per site, in a fixed order.
        spec: The task. Its `aggregation.space` selects between averaging the tensors directly and refitting
            LoRA factors to the mean of their products.
        parent: The adapter that the round started from.
        into: The output file.

    Raises:
        NonFiniteError: The mean contains NaN or infinity.
    """
    tensors: Iterator[tuple[str, FloatArray]]
    if spec.aggregation.space == "factors":
        tensors = (mean([{name: adapter[name]} for adapter in adapters]).popitem() for name in sorted(parent))
    else:
        tensors = refit(adapters, [1 / len(adapters)] * len(adapters), parent)
    into.writelines(spec.manifest.iter_chunks_lazily(lambda _: next(tensors)[1]))
