"""The gradient of a step with differential privacy: Poisson sampling, `dp_sgd`'s clipped sum, and noise."""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, islice

import torch

from tier_local.learning.training import dp_sgd
from tier_local.learning.training.context import LearnerContext, StepResult
from tier_local.learning.training.task_model import AnyExample
from tier_local.privacy.noise import Patients, sample_patients

_MAX_EARLY_BLOCKS = 512
"""Blocks of noise that are drawn ahead. They take up to 1 GiB."""


class PrivateGradient:
    """Computes the steps of DP-SGD on one data set. Only a step's sampled examples are prepared.

    Each rank samples and clips its own patients, so the ranks share no secret. The first adds the noise.

    Args:
        context: The learner's model and task.
        examples: All training examples.
        patients: The indices of each patient's examples.
    """

    def __init__(self, context: LearnerContext, examples: Sequence[AnyExample], patients: Patients) -> None:
        self._context, self._examples = context, examples
        self._patients = context.ranks.select_share(patients)

    def compute(self, before_pass: Callable[[], None], *, adds_noise: bool) -> StepResult:
        """Set the gradients to the sum of a step. Adam needs no division by the batch size.

        Args:
            before_pass: Called before each pass. May raise.
            adds_noise: False if the caller adds the noise.

        Returns:
            Only the number of patients who counted as zero. A loss or a count would have no noise.
        """
        context = self._context
        model, privacy, training = context.model, context.spec.privacy, context.spec.training
        assert privacy is not None
        sampled = sample_patients(self._patients, privacy.sample_rate, privacy.max_records_per_patient)
        round_examples = training.steps * training.batch_size
        rows = iter(model.prepare_training(self._examples, list(chain(*sampled)), round_examples))
        noisy = model.adapter.list_trainable() if adds_noise and context.ranks.is_first else []
        draws = list(dp_sgd.draw_noise(noisy, privacy.noise_multiplier * training.max_grad_norm))
        with ThreadPoolExecutor(torch.get_num_threads()) as threads:
            if noisy and noisy[0].is_cuda:
                # The host draws the noise while the GPU computes.
                draws[:_MAX_EARLY_BLOCKS] = [
                    threads.submit(each).result for each in draws[:_MAX_EARLY_BLOCKS]
                ]
            dropped = dp_sgd.sum_clipped_gradients(
                model,
                [list(islice(rows, len(patient))) for patient in sampled],
                training.max_grad_norm,
                training.micro_batch_size or training.batch_size,
                before_pass,
                context.boundary,
                context.kind.split_example,
            )
            dp_sgd.add_noise(noisy, draws)
        context.ranks.sum_gradients(list(model.adapter.parameters.values()))
        return StepResult(0.0, 0, int(context.ranks.sum(torch.tensor([dropped]))))
