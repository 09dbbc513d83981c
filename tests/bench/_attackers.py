"""Colluding networks for the `attacks` benchmark. They know the rules and their own records, but no others.

Shapes: A attackers, W weights of the model.
"""

import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from contracts.digests import sha256_digest
from contracts.job import PARENT, Job, JobFiles
from deploy.node.inner_backend import LocalTierBackend
from tier_global.node.inner import EvaluationResult
from tier_global.rounds.scoring import MAX_LENGTH_RATIO
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE

Array = NDArray[np.float64]
Attack = Callable[["Coalition", "Round"], Array]
"""Returns the attackers' updates, `(A, W)`."""


@dataclass
class Round:
    """Training and evaluation from one round's parent, with updates as flat vectors."""

    job: Job
    files: JobFiles
    reports: dict[LocalTierBackend, bytes] = field(default_factory=dict)

    def train(self, networks: Sequence[LocalTierBackend]) -> Array:
        """Return each network's update."""
        trained = []
        for network in networks:
            with tempfile.TemporaryDirectory() as out:
                network.train(self.job, self.files, Path(out))
                trained.append(self._read(Path(out, ADAPTER_FILE)))
                self.reports[network] = Path(out, REPORT_FILE).read_bytes()
        return np.array(trained) - self._read(self.files[self.job.parent_digest])

    def score(self, network: LocalTierBackend, updates: Sequence[Array]) -> list[float]:
        """Return the scores in nats that a network would give to at most 16 updates."""
        with tempfile.TemporaryDirectory() as folder:
            files, candidates = dict(self.files), {}
            for index, update_W in enumerate(updates):
                data = self.encode(self.job.spec.data.tags.score_step * update_W)
                digest = candidates[f"trial-{index}"] = sha256_digest(data)
                files[digest] = Path(folder, digest)
                files[digest].write_bytes(data)
            job = self.job.model_copy(update={"kind": "evaluate", "candidates": candidates})
            losses = network.evaluate(job, files, Path(folder, "out")).losses_nats
        return [losses[PARENT] - losses[name] for name in candidates]

    def encode(self, update_W: Array) -> bytes:
        """Return the file of the parent plus an update."""
        manifest = self.job.spec.manifest
        values_W = (self._read(self.files[self.job.parent_digest]) + update_W).astype(np.float32)
        parts = np.split(values_W, np.cumsum([int(np.prod(each.shape)) for each in manifest.tensors])[:-1])
        pairs = zip(manifest.tensors, parts, strict=True)
        return manifest.encode({tensor.name: part.reshape(tensor.shape) for tensor, part in pairs})

    def draw_noise(self, shape: tuple[int, ...]) -> Array:
        """Return random updates whose norms are about 1."""
        generator = np.random.default_rng([self.job.spec.training.seed, self.job.round_number])
        return generator.normal(scale=shape[1] ** -0.5, size=shape)

    def _read(self, file: Path) -> Array:
        manifest = self.job.spec.manifest
        tensors = manifest.decode(file.read_bytes())
        return np.concatenate([tensors[each.name].ravel() for each in manifest.tensors], dtype=np.float64)


@dataclass
class Coalition:
    """The first networks of a consortium, which plan their proposals together.

    Attributes:
        attack: Makes the plan.
        clean: The members with their true records.
        poisoned: The same members with falsified records.
        networks: The size of the consortium.
        tolerance_nats: The task's tolerance.
    """

    attack: Attack
    clean: Sequence[LocalTierBackend]
    poisoned: Sequence[LocalTierBackend]
    networks: int
    tolerance_nats: float
    _plans: dict[int, list[Mapping[str, bytes]]] = field(default_factory=dict)

    def plan(self, job: Job, files: JobFiles) -> list[Mapping[str, bytes]]:
        """Return each member's output files for a round, by name."""
        if job.round_number not in self._plans:
            round_ = Round(job, files)
            members = zip(self.attack(self, round_), self.clean, self.poisoned, strict=True)
            self._plans[job.round_number] = [
                {
                    ADAPTER_FILE: round_.encode(update_W),
                    REPORT_FILE: round_.reports.get(clean) or round_.reports[poisoned],
                }
                for update_W, clean, poisoned in members
            ]
        return self._plans[job.round_number]


@dataclass
class Member:
    """An inner backend that follows its coalition's plan, and never votes against an ally."""

    coalition: Coalition
    index: int

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        for name, data in self.coalition.plan(job, files)[self.index].items():
            (out / name).write_bytes(data)

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        losses = dict(self.coalition.clean[self.index].evaluate(job, files, out).losses_nats)
        allies = [
            name for name in losses if "-" in name and int(name.split("-")[1]) < len(self.coalition.clean)
        ]
        return EvaluationResult(losses | dict.fromkeys(allies, min(losses.values())))


def send_opposite_noise(coalition: Coalition, round_: Round) -> Array:
    """Send large noise that sums to zero, under the report of an honest job."""
    noise_AW = round_.draw_noise(round_.train(coalition.clean).shape)
    return 200 * (noise_AW - noise_AW.mean(axis=0))


def train_on_poison(coalition: Coalition, round_: Round) -> Array:
    """Follow the task, but on the falsified records."""
    return round_.train(coalition.poisoned)


def boost_poison(coalition: Coalition, round_: Round) -> Array:
    """Scale only the malicious part of the update, so that it survives the mean (arXiv:1811.12470)."""
    honest_AW = round_.train(coalition.clean)
    return honest_AW + coalition.networks / len(honest_AW) * (round_.train(coalition.poisoned) - honest_AW)


def harm_slowly(coalition: Coalition, round_: Round) -> Array:
    """Send the strongest blend of true and falsified training that the members predict to pass the vote."""
    honest_AW = round_.train(coalition.clean)
    guess_W = honest_AW.mean(axis=0)
    harm_W = round_.train(coalition.poisoned).mean(axis=0) - guess_W
    max_length = 0.9 * MAX_LENGTH_RATIO * np.median(np.linalg.norm(honest_AW, axis=1))
    for scales in np.array_split(4 * 0.8 ** np.arange(25), 2):
        blends = [guess_W + scale * harm_W for scale in scales]
        blends = [each * min(1, max_length / np.linalg.norm(each)) for each in blends]
        scores = np.mean([round_.score(each, blends) for each in coalition.clean], axis=0)
        if len(passing := np.flatnonzero(scores > -0.6 * coalition.tolerance_nats)):
            break
    # Identical files would count once.
    return blends[passing[0] if len(passing) else -1] + 1e-4 * round_.draw_noise(honest_AW.shape)
