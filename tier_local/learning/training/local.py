"""Training without federation: a hospital's own models, and the baselines of a simulation.

It pays none of federation's costs: one optimizer runs from start to end, without compression or noise.

Shapes: B held-out examples, C checkpoints.
"""

import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.training import Schedule, StepRange, Training
from tier_local.common.compute import ComputeOptions
from tier_local.common.files import mmap_chunks
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.label_prior import apply_shift, compute_shares
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.scoring import compute_training_weights
from tier_local.learning.training.task_model import AnyExample, ModelLoader, ProgressCallback

_CHECKPOINTS, _RESAMPLES = 8, 256
_DIVERGED_LOSS_NATS = 1e6
_MAX_RATE_CHANGES = 5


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

    def __init__(self, kind: ModelLoader[Any], spec: TaskSpec, compute: ComputeOptions) -> None:
        self._kind, self._spec = kind, spec.model_copy(update={"privacy": None})
        self._learner = Learner(kind, self._spec, compute)
        self.model = self._learner.model

    def train(
        self,
        start: Tensors,
        sites: Sequence[SiteExamples],
        rounds: int,
        progress: ProgressCallback,
        max_steps: int | None = None,
    ) -> Tensors:
        """Train on pooled examples, each with its own site's label offsets.

        Args:
            start: The adapter to start from.
            sites: The examples.
            rounds: Training takes the steps of all these sites in this many rounds. It gets all of the task's
                `epochs`, even where `steps` cuts a federated round short.
            progress: Called between steps, and between the batches of held-out examples.
            max_steps: A hospital policy's limit on the steps of a round.

        Returns:
            The result of `average_checkpoints`, for the start and eight checkpoints.
        """
        steps, start = self._count_round_steps(sites), self._start_at_label_counts(start, sites)
        steps = min(steps, max_steps or steps)
        # Steps beyond the first round's continue the learning rate schedule.
        return self._fit(self._spec.training, start, sites, StepRange(0, rounds * steps, steps), progress)

    def tune(
        self,
        start: Tensors,
        sites: Sequence[SiteExamples],
        rounds: int,
        progress: ProgressCallback,
        share: float,
    ) -> Tensors:
        """Train several times for the same epochs, and return the model with the lowest held-out loss.

        The first run is that of `train`. But a task's settings were chosen for one site's examples. So the
        others join the sites' batches, warm up, decay with a cosine, and search for their learning rate.

        `share` is the fraction of the sites that would train in one round, and scales the epochs.
        """
        training, batches = self._spec.training, math.ceil(share * self._count_round_steps(sites))
        start = self._start_at_label_counts(start, sites)
        plain = self._fit(training, start, sites, StepRange(0, rounds * batches, batches), progress)
        joined = max(1, round(share * len(sites)))
        steps = math.ceil(batches / joined)
        schedule = Schedule(shape="cosine", rounds=rounds)
        changes = {
            "batch_size": joined * training.batch_size,
            "micro_batch_size": min(training.batch_size, training.micro_batch_size or training.batch_size),
            "schedule": schedule.model_copy(update={"warmup_steps": rounds * steps // 10}),
        }
        best, best_nats = plain, self._evaluate(sites, progress, [plain]).mean()

        def try_rate(rate: float) -> float:
            nonlocal best, best_nats
            settings = training.model_copy(update=changes | {"learning_rate": rate})
            adapter = self._fit(settings, start, sites, StepRange(0, rounds * steps, steps), progress)
            if (nats := self._evaluate(sites, progress, [adapter]).mean()) < best_nats:
                best, best_nats = adapter, nats
            return float(nats)

        search_learning_rate(try_rate, training.learning_rate)
        return best

    def fine_tune(
        self, start: Tensors, alone: Tensors, site: SiteExamples, rounds: int, progress: ProgressCallback
    ) -> Tensors:
        """Continue a trained model at one site, like `train`, but for the second half of the schedule.

        The result is averaged with `alone`, the site's model from its own records, as checkpoints are. So a
        site that `start` misleads keeps what it would have had anyway (arXiv:2002.10619).
        """
        round_steps = self._spec.training.count_steps(len(site.training))
        steps = StepRange(rounds * round_steps // 2, rounds * round_steps, round_steps)
        if self._spec.training.averages_label_shares:
            start = self._start_at_label_counts(start, [site])
        tuned = self._fit(self._spec.training, start, [site], steps, progress)
        return average_checkpoints([tuned, alone], partial(self._evaluate, [site], progress))

    def _start_at_label_counts(self, initial: Tensors, sites: Sequence[SiteExamples]) -> Tensors:
        if not (self._spec.training.counts_labels and (labels := self._spec.data.labels)):
            return initial
        strata = [each.stratum for site in sites for each in site.training]
        shares = compute_shares(np.bincount(strata, minlength=len(labels)).astype(np.float64))
        return apply_shift(initial, self._learner.fit_label_prior(initial, shares))

    def _count_round_steps(self, sites: Sequence[SiteExamples]) -> int:
        training, sizes = self._spec.training, (len(site.training) for site in sites)
        return sum(max(training.count_steps(size), training.count_epoch_steps(size)) for size in sizes)

    def _fit(
        self,
        training: Training,
        start: Tensors,
        sites: Sequence[SiteExamples],
        steps: StepRange,
        progress: ProgressCallback,
    ) -> Tensors:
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

        learner = self._learner.with_training(training)
        learner.train(start, examples, f"{training.seed} local", 1, on_step, steps)
        return average_checkpoints(checkpoints, partial(self._evaluate, sites, progress))

    def _evaluate(
        self, sites: Sequence[SiteExamples], progress: ProgressCallback, adapters: Sequence[Tensors]
    ) -> NDArray[np.float64]:
        """Return the adapters' weighted losses on a fixed sample of the held-out examples, `(C, B)`."""
        data, heldout = self._spec.data, []
        for site in sites:
            heldout += with_offsets(site.heldout, compute_offsets(self._kind, site.training))
        limit = min(len(heldout), len(sites) * (data.max_vote_examples or len(heldout)))
        sample = random.Random(self._spec.training.seed).sample(heldout, limit)
        strata_B = np.array([example.stratum for example in sample])
        weights_B = compute_training_weights(strata_B, data.loss_weights)[strata_B]
        named = {str(number): each for number, each in enumerate(adapters)}
        losses_CB = np.stack(list(self._learner.evaluate_per_example(named, sample, progress).values()))
        # Not clipped as in a vote, which would hide progress on examples that the start gets badly wrong.
        return np.asarray(np.fmin(losses_CB, _DIVERGED_LOSS_NATS) * weights_B)


def search_learning_rate(compute_loss: Callable[[float], float], rate: float) -> float:
    """Halve or double a learning rate while its loss falls, at most five times. Tries no rate twice."""
    loss = cache(compute_loss)
    for factor in (0.5, 2.0):
        for _ in range(_MAX_RATE_CHANGES):
            if not loss(rate) > loss(rate * factor):
                break
            rate *= factor
    return rate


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
