"""Training without federation: a hospital's own models, and the baselines of a simulation. See ADR 0105.

It pays none of federation's costs: one optimizer runs from start to end, without compression or noise.

Shapes: B held-out examples, C checkpoints.
"""

import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.training import StepRange
from tier_local.devices import AttnImplementation
from tier_local.files import mmap_chunks
from tier_local.training.label_offsets import compute_offsets, with_offsets
from tier_local.training.learner import Learner
from tier_local.training.scoring import compute_training_weights
from tier_local.training.task_model import AnyExample, ModelLoader, ProgressCallback

_CHECKPOINTS, _RESAMPLES = 8, 256
_DIVERGED_LOSS_NATS = 1e6


@dataclass(frozen=True, eq=False)
class SiteExamples:
    """A hospital's training and held-out examples, without label offsets."""

    training: Sequence[AnyExample]
    heldout: Sequence[AnyExample]


class LocalTrainer:
    """Trains with a task's settings and the built-in trainer. The arguments are those of `Learner`.

    Attributes:
        model: The loaded model, which an evaluator can share.
    """

    def __init__(
        self,
        kind: ModelLoader[Any],
        spec: TaskSpec,
        threads: int,
        device: torch.device | None = None,
        attn_implementation: AttnImplementation | None = None,
    ) -> None:
        self._kind, self._spec = kind, spec.model_copy(update={"privacy": None})
        self._learner = Learner(kind, self._spec, threads, device, attn_implementation)
        self.model = self._learner.model

    def train(
        self,
        start: Tensors,
        sites: Sequence[SiteExamples],
        rounds: int,
        progress: ProgressCallback,
        share: float = 1.0,
    ) -> Tensors:
        """Train on pooled examples, each with its own site's label offsets.

        Args:
            start: The adapter to start from.
            sites: The examples.
            rounds: Training takes the steps of all these sites in this many rounds.
            progress: Called between steps, and between the batches of held-out examples.
            share: The fraction of the sites that would train in one round.

        Returns:
            The result of `average_checkpoints`, for the start and eight checkpoints.
        """
        training = self._spec.training
        round_steps = math.ceil(share * sum(training.count_steps(len(each.training)) for each in sites))
        # Steps beyond the first round's continue the learning rate schedule.
        steps = StepRange(0, rounds * round_steps, round_steps)
        return self._combine(self._collect_checkpoints(start, sites, steps, progress), sites, progress)

    def fine_tune(
        self, start: Tensors, alone: Tensors, site: SiteExamples, rounds: int, progress: ProgressCallback
    ) -> Tensors:
        """Continue a trained model at one site, like `train`, but for the second half of the schedule.

        The result is averaged with `alone`, the site's model from its own records, as checkpoints are. So a
        site that `start` misleads keeps what it would have had anyway (arXiv:2002.10619).
        """
        round_steps = self._spec.training.count_steps(len(site.training))
        steps = StepRange(rounds * round_steps // 2, rounds * round_steps, round_steps)
        tuned = self._combine(self._collect_checkpoints(start, [site], steps, progress), [site], progress)
        return self._combine([tuned, alone], [site], progress)

    def _collect_checkpoints(
        self, start: Tensors, sites: Sequence[SiteExamples], steps: StepRange, progress: ProgressCallback
    ) -> list[Tensors]:
        manifest, checkpoints, examples = self._spec.manifest, [start], []
        for site in sites:
            examples += with_offsets(site.training, compute_offsets(self._kind, site.training, mask=True))
        # Closer together at first, where a small site's model is at its best.
        due = {math.ceil(len(steps) * (number / _CHECKPOINTS) ** 2) for number in range(1, _CHECKPOINTS + 1)}

        def on_step(step: int, _round_steps: int) -> None:
            if (done := step - steps.start) in due:
                due.remove(done)
                checkpoints.append(
                    manifest.decode(mmap_chunks(manifest.iter_chunks(self.model.adapter.extract())))
                )
            progress(done, len(steps))

        self._learner.train(start, examples, f"{self._spec.training.seed} local", 1, on_step, steps)
        return checkpoints

    def _combine(
        self, checkpoints: Sequence[Tensors], sites: Sequence[SiteExamples], progress: ProgressCallback
    ) -> Tensors:
        data, heldout = self._spec.data, []
        for site in sites:
            heldout += with_offsets(site.heldout, compute_offsets(self._kind, site.training))
        limit = min(len(heldout), len(sites) * (data.max_vote_examples or len(heldout)))
        sample = random.Random(self._spec.training.seed).sample(heldout, limit)
        strata_B = np.array([example.stratum for example in sample])
        weights_B = compute_training_weights(strata_B, data.loss_weights)[strata_B]

        def evaluate(adapters: Sequence[Tensors]) -> NDArray[np.float64]:
            named = {str(number): each for number, each in enumerate(adapters)}
            losses_CB = np.stack(list(self._learner.evaluate_per_example(named, sample, progress).values()))
            # Not clipped as in a vote, which would hide progress on examples that the start gets badly wrong.
            return np.asarray(np.fmin(losses_CB, _DIVERGED_LOSS_NATS) * weights_B)

        return average_checkpoints(checkpoints, evaluate)


def average_checkpoints(
    checkpoints: Sequence[Tensors], evaluate: Callable[[Sequence[Tensors]], NDArray[np.float64]]
) -> Tensors:
    """Return the checkpoints' mean, each weighted by how often it wins on resampled held-out examples.

    With many examples, this is the best checkpoint. A few cannot tell which that is, and a mean of the
    plausible ones is then better than a guess (bagging, with Rubin's Bayesian bootstrap). Distant weights can
    average badly: if the mean's loss exceeds the mean of the losses, the result is the best checkpoint.

    Args:
        checkpoints: Adapters of one task.
        evaluate: Returns adapters' finite losses on the held-out examples, `(C, B)`.
    """
    generator, losses_CB = np.random.RandomState(0), evaluate(checkpoints)
    winners = [
        int((losses_CB @ generator.exponential(size=losses_CB.shape[1])).argmin()) for _ in range(_RESAMPLES)
    ]
    mean = {name: np.zeros_like(values) for name, values in checkpoints[0].items()}
    for index, wins in Counter(winners).items():
        for name in mean:
            mean[name] += wins / _RESAMPLES * checkpoints[index][name]
    losses_C = losses_CB.mean(axis=1)
    return mean if evaluate([mean]).mean() <= losses_C[winners].mean() else checkpoints[losses_C.argmin()]
