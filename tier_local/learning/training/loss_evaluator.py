"""Losses and scores of several adapters on the same examples, for votes and validations.

Shapes: B examples, A adapters, S labels.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TypeVar

import numpy as np
import torch
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task.data import get_strata
from tier_local.learning.training.context import LearnerContext
from tier_local.learning.training.scoring import StratumSums, clip_losses
from tier_local.learning.training.task_model import LOSS, AnyExample, ProgressCallback, Scores

T = TypeVar("T")


class LossEvaluator:
    """Evaluates adapters, and confines an error or an overflow to the example that causes it."""

    def __init__(self, context: LearnerContext) -> None:
        self._context, self._model, self._boundary = context, context.model, context.boundary

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        is_pooled: Sequence[bool] | None = None,
    ) -> dict[str, StratumSums]:
        """Evaluate adapters, and return each one's summed loss and record count per data subset (stratum).

        Each example's loss is clipped to `MAX_LOSS_NATS`, which limits its influence on a sum. A loss that is
        not finite is recomputed with the example alone, and counts as that maximum if it stays so.

        Args:
            adapters: The adapters by name; None is the plain base model.
            examples: At least one example.
            progress: Called between batches.
            is_pooled: For each example, whether to add it to one extra sum across strata instead of to its
                own stratum, which hides rare strata. Default: none.
        """
        strata_B = np.array([example.stratum for example in examples])
        is_pooled_B = np.array([False] * len(examples) if is_pooled is None else is_pooled)
        sums: dict[str, StratumSums] = {}
        for name, losses_B in self.evaluate_per_example(adapters, examples, progress).items():
            # A NaN spreads through attention to all records of a pack, so each of them is evaluated alone.
            if suspects := np.flatnonzero(~np.isfinite(losses_B)).tolist():
                retried = self.evaluate_per_example(
                    {name: adapters[name]},
                    [examples[index] for index in suspects],
                    lambda *_: progress(len(examples), len(examples)),
                    separately=True,
                )
                losses_B[suspects] = retried[name]
            if not sums and np.isnan(losses_B).all():
                self._context.expose_fault(examples, partial(self.evaluate_unguarded, adapters[name]))
            sums[name] = StratumSums.from_losses(
                losses_B, strata_B, is_pooled_B, len(get_strata(self._context.spec.data))
            )
        return sums

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's unclipped loss in nats for every example, `(B,)`. It may not be finite.

        Args:
            adapters: The adapters by name; None is the plain base model.
            examples: At least one example.
            progress: Called between batches.
            separately: Never put two examples into one batch.
        """
        ranks, total = self._context.ranks, len(examples)
        own, losses_AB = list(ranks.select_share(range(total))), np.zeros((len(adapters), total))
        with ranks.allow_uneven_passes():
            if own:
                losses = self._evaluate_share(
                    adapters,
                    [examples[index] for index in own],
                    lambda done, _: progress(done * total // len(own), total),
                    separately=separately,
                )
                losses_AB[:, own] = [losses[name] for name in adapters]
        return dict(zip(adapters, ranks.sum(torch.from_numpy(losses_AB)).numpy(), strict=True))

    def score(
        self,
        adapter: Tensors | None,
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        generate: bool,
    ) -> Sequence[Scores]:
        """Return the results of `ModelLoader.score_examples`, without NaN and with clipped losses.

        An example on which the model fails has only the maximum loss.
        """
        kind, separately = self._context.kind, self._context.spec.isolates_patients
        score = partial(kind.score_examples, self._model, adapter, generate=generate, separately=separately)
        failed: Scores = {LOSS: math.nan}
        results = self._run_guarded(score, examples, progress, failed)
        losses = clip_losses(np.array([each[LOSS] for each in results])).tolist()
        return [
            {name: value for name, value in each.items() if not math.isnan(value)} | {LOSS: loss}
            for each, loss in zip(results, losses, strict=True)
        ]

    def classify(
        self, adapter: Tensors, examples: Sequence[AnyExample], progress: ProgressCallback
    ) -> NDArray[np.float64]:
        """Return each example's probabilities of the labels, `(B, S)`. They are 0 where the model fails."""
        spec = self._context.spec
        classify = partial(self._model.classify, adapter, separately=spec.isolates_patients)
        failed_S = np.full(len(get_strata(spec.data)), -math.inf)
        logs = self._run_guarded(lambda part, report: [*classify(part, report)], examples, progress, failed_S)
        return np.nan_to_num(np.exp(np.reshape(logs, (len(examples), len(failed_S)))))

    def _run_guarded(
        self,
        run: Callable[[Sequence[AnyExample], ProgressCallback], Sequence[T]],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        failed: T,
    ) -> Sequence[T]:
        """Return a result for each example, and `failed` for one on which the model raises an error."""
        progress = self._boundary.exempt(progress)

        def bisect(part: Sequence[AnyExample]) -> Sequence[T]:
            progress(0, len(examples))
            if results := self._boundary.attempt("a score", lambda: run(part, progress)):
                return results
            middle = len(part) // 2
            return [*bisect(part[:middle]), *bisect(part[middle:])] if middle else [failed]

        return bisect(examples) if examples else []

    def evaluate_unguarded(self, adapter: Tensors | None, examples: Sequence[AnyExample]) -> None:
        """Evaluate examples outside the error boundary, so that the model's error is raised."""
        self._model.evaluate({"model": adapter}, examples, lambda *_: None, separately=True)

    def _evaluate_share(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, NDArray[np.float64]]:
        progress = self._boundary.exempt(progress)
        evaluate = partial(self._model.evaluate, adapters, examples, progress, separately=separately)
        if (losses := self._boundary.attempt("a loss", evaluate)) is not None:
            return losses

        def bisect(adapter: Tensors | None, part: Sequence[AnyExample]) -> NDArray[np.float64]:
            progress(0, len(examples))
            evaluate = partial(
                self._model.evaluate,
                {"model": adapter},
                part,
                lambda *_: progress(0, len(examples)),
                separately=separately,
            )
            if (losses := self._boundary.attempt("a loss", evaluate)) is not None:
                return losses["model"]
            if not (middle := len(part) // 2):
                return np.full(1, np.nan)
            return np.concatenate([bisect(adapter, part[:middle]), bisect(adapter, part[middle:])])

        return {name: bisect(adapter, examples) for name, adapter in adapters.items()}
