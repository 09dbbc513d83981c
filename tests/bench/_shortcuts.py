"""Two savings that let the learning benchmarks finish on a CPU. They change a result only by rounding.

Shapes: B batch size, T sequence length, H hidden size, N the positions that a loss reads.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
from torch import Tensor

from tests.bench._size import TINY
from tests.bench._tasks import Task, make_scratch_folder
from tier_local.learning.kinds.language.activation_cache import ActivationCache
from tier_local.learning.kinds.language.encoding import Batch, Example
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.language_model import patch_forward

_STORE = Path("var/bench/activations.sqlite")
_compute_hidden_states = ActivationCache.hidden_states


@contextmanager
def skip_redundant_work(task: Task) -> Iterator[None]:
    """Keep a task's frozen activations on disk, and run its last MLP only where a loss reads the output."""
    file = make_scratch_folder() / _STORE.name if TINY else _STORE
    with (
        keep_activations(file, task.spec.base_model.digest),
        patch.object(ActivationCache, "hidden_states", _compute_read_states),
    ):
        yield


@contextmanager
def keep_activations(file: Path, model: str) -> Iterator[None]:
    """Compute each example's frozen activations once, and keep them in a file under a name for the model."""
    file.parent.mkdir(parents=True, exist_ok=True)
    states: dict[bytes, Tensor] = {}

    def lookup(cache: Any, rows: Sequence[Example]) -> list[Tensor]:
        prefix = f"{model} {len(cache._blocks)} ".encode()
        keys = {row: prefix + row.input_ids.tobytes() for row in rows}
        for row in (row for row in rows if keys[row] not in states):
            for (value,) in database.execute("SELECT value FROM states WHERE key = ?", [keys[row]]):
                values_TH = np.frombuffer(value, np.float32).reshape(len(row.input_ids), -1)
                states[keys[row]] = torch.tensor(values_TH)
        if missing := [row for row in rows if keys[row] not in states]:
            computed = dict(zip(map(keys.__getitem__, missing), cache._run_lower(missing), strict=True))
            states.update(computed)
            with database:
                values = [(key, each.numpy().tobytes()) for key, each in computed.items()]
                database.executemany("INSERT OR IGNORE INTO states VALUES (?, ?)", values)
        return [states[keys[row]] for row in rows]

    with closing(sqlite3.connect(file, timeout=600)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS states (key BLOB PRIMARY KEY, value BLOB)")
        with patch.object(ActivationCache, "_lookup", lookup):
            yield


def _compute_read_states(cache: Any, rows: Sequence[Example], *options: Any) -> Tensor:
    batch, mlp = Batch.collate(rows), get_blocks(cache._model._model)[-1].get_submodule("mlp")
    is_read_BT = np.roll(batch.loss_mask, -1, axis=1)
    is_read_BT[np.arange(len(rows)), batch.last_positions] = True
    packed = cache._model.pack(torch.from_numpy(batch.input_ids))
    index_BT = torch.arange(is_read_BT.size).view(is_read_BT.shape) if packed is None else packed.source_index
    read_N, run_mlp = index_BT[torch.from_numpy(is_read_BT)].unique(), mlp.forward

    def forward(hidden_BTH: Tensor) -> Tensor:
        flat = hidden_BTH.flatten(0, 1)
        return torch.zeros_like(flat).index_copy(0, read_N, run_mlp(flat[read_N])).view_as(hidden_BTH)

    with patch_forward([mlp], forward):
        return _compute_hidden_states(cache, rows, *options)
