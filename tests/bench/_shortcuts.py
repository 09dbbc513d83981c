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

_STORE = Path("var/bench/activations.sqlite")
_look_up = ActivationCache.look_up


@contextmanager
def skip_redundant_work(task: Task) -> Iterator[None]:
    """Keep a task's frozen activations on disk, and run its last MLP only where a loss reads the output."""
    file = make_scratch_folder() / _STORE.name if TINY else _STORE
    with (
        keep_activations(file, task.spec.base_model.digest),
        _skip_unread_positions(),
    ):
        yield


@contextmanager
def keep_activations(file: Path, model: str) -> Iterator[None]:
    """Compute each example's frozen activations once, and keep them in a file under a name for the model."""
    file.parent.mkdir(parents=True, exist_ok=True)
    states: dict[bytes, Tensor] = {}

    def lookup(cache: Any, rows: Sequence[Example]) -> list[Tensor]:
        prefix = f"{model} {cache._blocks} ".encode()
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


@contextmanager
def _skip_unread_positions() -> Iterator[None]:
    """After each lookup, let the last MLP's next call compute only the positions that a loss reads."""

    def look_up(cache: Any, rows: Sequence[Example], packed: Any, *options: Any, **named: Any) -> Any:
        lower, batch = _look_up(cache, rows, packed, *options, **named), Batch.collate(rows)
        mlp = get_blocks(cache._model._model)[-1].get_submodule("mlp")
        is_read_BT = np.roll(batch.loss_mask, -1, axis=1)
        is_read_BT[np.arange(len(rows)), batch.last_positions] = True
        read_N = packed.source_index[torch.from_numpy(is_read_BT)].unique()

        def forward(hidden_BTH: Tensor) -> Tensor:
            del mlp.forward
            flat = hidden_BTH.flatten(0, 1)
            return torch.zeros_like(flat).index_copy(0, read_N, mlp.forward(flat[read_N])).view_as(hidden_BTH)

        mlp.forward = forward
        return lower

    with patch.object(ActivationCache, "look_up", look_up):
        yield
