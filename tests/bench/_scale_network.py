"""Fake inner tier for ``scale``: reads and writes full-size files but does almost no computation.

Training adds a constant to every value of the parent. The loss is the distance of the last value from 1.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path

import numpy as np

from contracts.task.recipe import Recipe
from tier_global.node.inner import EvaluationResult, InnerBackend, InnerJob

_CHUNK_BYTES = 1 << 22


class ScaleBackend(InnerBackend):
    def __init__(self, settings_file: Path) -> None:
        self._step = np.float32(tomllib.loads(settings_file.read_text())["network"]["step"])

    def train(self, job: InnerJob) -> None:
        with job.parent.open("rb") as parent, (job.out / "adapter.safetensors").open("wb") as trained:
            trained.write(length := parent.read(8))
            trained.write(parent.read(int.from_bytes(length, "little")))
            while chunk := parent.read(_CHUNK_BYTES):
                trained.write((np.frombuffer(chunk, np.float32) + self._step).data)
        (job.out / "report.json").write_text("{}")

    def evaluate(self, job: InnerJob, candidates: Mapping[str, Path | Recipe]) -> EvaluationResult:
        def compute_loss(adapter: Path | Recipe) -> float:
            files = (
                [adapter]
                if isinstance(adapter, Path)
                else [job.proposals[each] for each in adapter.proposals]
            )
            return abs(1 - float(np.mean([np.memmap(path, np.float32, "r")[-1] for path in files])))

        return EvaluationResult(
            {name: compute_loss(each) for name, each in {"parent": job.parent, **candidates}.items()}
        )
