"""What every trainer of the benchmark `speed` gets, and the clock that times them all."""

import json
import os
import time
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from statistics import NormalDist

import numpy as np
import torch
from torch._dynamo.utils import counters as dynamo_counters
from transformers import AutoConfig

from tests.support.simulated_cuda.shapes_only import LLAMA_8B, write_hollow_llama
from tier_local.learning.kinds.language.encoding import Example

RANK, ALPHA = 16, 32
BATCH_SIZE = 16
MEAN_TOKENS, MAX_TOKENS = 260, 1024
SHAPES = {
    "8B": LLAMA_8B,
    # Llama 3.2 1B, but with a head of its own, which changes no arithmetic.
    "1B": LLAMA_8B | {"hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 16},
    "narrow": {
        "vocab_size": 512,
        "hidden_size": 64,
        "intermediate_size": 128,
        "num_hidden_layers": 4,
        "num_attention_heads": 4,
        "num_key_value_heads": 2,
        "max_position_embeddings": 2048,
    },
}
_LOG_SIGMA = 0.6
_PROMPT_SHARE = 0.25
_RANDOM_VALUES = 2**24 + 43
"""A prime, so that no two rows of a matrix get the same values."""


def draw_lengths(count: int, mean_tokens: int = MEAN_TOKENS) -> list[int]:
    """Return the quantiles of a log-normal distribution in a seeded order, so that any count is typical."""
    normal = NormalDist(np.log(mean_tokens) - _LOG_SIGMA**2 / 2, _LOG_SIGMA)
    lengths = np.exp([normal.inv_cdf((index + 0.5) / count) for index in range(count)])
    return np.random.default_rng(0).permutation(lengths.clip(8, MAX_TOKENS).round().astype(int)).tolist()


def count_prompt_tokens(length: int) -> int:
    """Return how many of a record's tokens are its prompt."""
    return int(_PROMPT_SHARE * length)


@dataclass(frozen=True)
class Workload:
    """A base model and its records.

    Attributes:
        folder: The model's folder.
        device: `cpu` or `cuda:0`.
        precision: That of the model's weights.
        records: The records of an epoch of plain steps; a multiple of `BATCH_SIZE`.
        patients: The patients of a private step, with one record each.
        min_measured_s: Training continues for at least this long after the warm-up.
        mean_tokens: The mean length of a record.
    """

    folder: Path
    device: str
    precision: str
    records: int
    patients: int
    min_measured_s: float
    mean_tokens: int = MEAN_TOKENS

    @property
    def is_on_gpu(self) -> bool:
        """Whether the device is a GPU."""
        return self.device != "cpu"

    def build_examples(self, count: int) -> list[Example]:
        """Return records of random tokens. They share no prefix, so nobody can skip any token."""
        random, vocab_size = np.random.default_rng(1), AutoConfig.from_pretrained(self.folder).vocab_size
        return [
            Example(
                random.integers(300, vocab_size, length, np.int32),
                np.arange(length) >= count_prompt_tokens(length),
                0,
            )
            for length in draw_lengths(count, self.mean_tokens)
        ]

    def count_flops_per_token(self) -> float:
        """Return the model FLOPs of plain LoRA training, in which nothing is padded or recomputed.

        A frozen weight costs 4 per token, but the head's only at target positions. An adapter's weight costs
        6. Causal attention costs 6 × width × length² per record and block.
        """
        config = AutoConfig.from_pretrained(self.folder)
        width, inner = config.hidden_size, config.intermediate_size
        key_width = config.num_key_value_heads * config.head_dim
        layers = 2 * [(width, width)] + 2 * [(width, key_width)] + 3 * [(width, inner)]
        per_token = sum(4 * rows * columns + 6 * RANK * (rows + columns) for rows, columns in layers)
        lengths = draw_lengths(self.records, self.mean_tokens)
        blocks = config.num_hidden_layers * sum(per_token * each + 6 * width * each**2 for each in lengths)
        head = 4 * config.vocab_size * width * sum(each - count_prompt_tokens(each) for each in lengths)
        return (blocks + head) / sum(lengths)


@dataclass(frozen=True)
class Result:
    """One trainer's measurements.

    Attributes:
        tokens_per_s: Tokens of the records, without padding, after the warm-up.
        load_s: The time until training started.
        warm_up_s: The time of the warm-up, which includes all compilation.
        measured_s: The time behind `tokens_per_s`.
        peak_bytes: The most memory that tensors took on the GPU, or that the process took on a CPU.
        description: How the trainer computed.
        counts: Means over the measured steps, by name.
    """

    tokens_per_s: float
    load_s: float
    warm_up_s: float
    measured_s: float
    peak_bytes: int
    description: str
    counts: Mapping[str, float] = field(default_factory=dict)


class Clock:
    """Times a trainer's epochs. Create it before the model is loaded.

    The warm-up is the first epoch, and all up to the last one in which `torch.compile` made a graph. The
    clock waits for a GPU only between epochs, so a trainer may queue its steps ahead.

    Attributes:
        counts: What the trainer has counted since the warm-up.
        epochs: The epochs since the warm-up.
    """

    def __init__(self, workload: Workload, examples: list[Example]) -> None:
        self.counts: Counter[str] = Counter()
        self.epochs = 0
        self._workload, self._epoch_tokens = workload, sum(each.length for each in examples)
        self._created_s = self._started_s = self._warm_s = self._ended_s = time.perf_counter()
        self._graphs: int | None = None

    def start(self) -> None:
        """Note that training starts."""
        self._started_s, self._graphs = self._read_s(), None

    def end_epoch(self, take_counts: Callable[[], Mapping[str, int]] = dict) -> bool:
        """Note the end of an epoch, and return whether enough has been measured."""
        self.counts.update(take_counts())
        self._ended_s, self.epochs = self._read_s(), self.epochs + 1
        take_counts()  # The clock's own wait is not the trainer's.
        if (graphs := dynamo_counters["stats"]["unique_graphs"]) != self._graphs:
            self._graphs, self._warm_s, self.epochs = graphs, self._ended_s, 0
            self.counts.clear()
        return self.epochs > 0 and self._ended_s - self._warm_s >= self._workload.min_measured_s

    def summarize(self, description: str, counts: Mapping[str, float] | None = None) -> Result:
        """Return the measurements."""
        measured_s = self._ended_s - self._warm_s
        return Result(
            tokens_per_s=self.epochs * self._epoch_tokens / measured_s,
            load_s=self._started_s - self._created_s,
            warm_up_s=self._warm_s - self._started_s,
            measured_s=measured_s,
            peak_bytes=torch.cuda.max_memory_allocated() if self._workload.is_on_gpu else _read_peak_rss(),
            description=description,
            counts=counts or {},
        )

    def _read_s(self) -> float:
        if self._workload.is_on_gpu:
            torch.cuda.synchronize()
        return time.perf_counter()


def _read_peak_rss() -> int:
    return 1024 * int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])


def write_random_llama(folder: Path, shape: Mapping[str, int]) -> None:
    """Write a bfloat16 Llama with random weights, unless the folder exists.

    All matrices are cut from one pool of values, so this takes only as long as the writing.
    """
    if folder.exists():
        return
    write_hollow_llama(partial := folder.with_suffix(".partial"), shape)
    values = 0.02 * torch.randn(_RANDOM_VALUES, generator=torch.Generator().manual_seed(0))
    pool = values.bfloat16().view(torch.int16).numpy()
    ones = torch.ones(shape["hidden_size"], dtype=torch.bfloat16).view(torch.int16).numpy()

    def fill(file: Path, seed: int) -> None:
        random = np.random.default_rng(seed)
        with file.open("r+b") as stream:
            header = json.loads(stream.read(int.from_bytes(stream.read(8), "little")))
            for tensor in header.values():
                missing, start = int(np.prod(tensor["shape"])), random.integers(len(pool))
                while missing:
                    part = ones if len(tensor["shape"]) == 1 else pool[start : start + missing]
                    stream.write(part)
                    missing, start = missing - len(part), 0

    files = sorted(partial.glob("*.safetensors"))
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        list(threads.map(fill, files, range(len(files))))
    partial.rename(folder)
