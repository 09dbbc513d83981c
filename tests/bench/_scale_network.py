"""Fake inner tier for ``scale``: reads and writes full-size files but does almost no computation.

Training adds a constant to every value of the parent. The loss is the distance of the last value from 1.
"""

import tomllib
from pathlib import Path

import numpy as np

from contracts.job import Job, JobFiles
from contracts.task.recipe import Recipe
from tier_global.node.inner import EvaluationResult, InnerBackend

_CHUNK_BYTES = 1 << 22


class ScaleBackend(InnerBackend):
    def __init__(self, settings_file: Path) -> None:
        self._step = np.float32(tomllib.loads(settings_file.read_text())["network"]["step"])

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        with (
            files[job.parent_digest].open("rb") as parent,
            (out / "adapter.safetensors").open("wb") as trained,
        ):
            trained.write(length := parent.read(8))
            trained.write(parent.read(int.from_bytes(length, "little")))
            while chunk := parent.read(_CHUNK_BYTES):
                trained.write((np.frombuffer(chunk, np.float32) + self._step).data)
        (out / "report.json").write_text("{}")

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        def compute_loss(adapter: str | Recipe) -> float:
            digests = [adapter] if isinstance(adapter, str) else adapter.proposals
            return abs(1 - float(np.mean([np.memmap(files[each], np.float32, "r")[-1] for each in digests])))

        return EvaluationResult(
            {name: compute_loss(each) for name, each in {**job.adapters, **job.recipes}.items()}
        )
