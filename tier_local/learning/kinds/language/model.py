"""Losses and gradients of a causal language model, with the passes that its `StepPlan` has chosen.

Shapes: B batch size, T sequence length, H hidden size, N target positions, S labels, W windows.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain, filterfalse, product
from pathlib import Path

import numpy as np
import torch
import transformers.modeling_utils
from numpy.typing import NDArray
from torch import Tensor

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import get_label_shares, require_language_data
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import upload
from tier_local.learning.kinds.language.activation_cache import (
    ActivationCache,
    Groups,
    group_examples,
    group_examples_of_equal_length,
)
from tier_local.learning.kinds.language.encoding import (
    Encoder,
    Example,
    batches_by_length,
    sort_by_length,
)
from tier_local.learning.kinds.language.fixed_passes import FixedPasses
from tier_local.learning.kinds.language.objectives import TargetPositions, build_objective
from tier_local.learning.kinds.language.sizing import (
    PassLimits,
    allows_checkpointing,
    fit_to_gpu,
    follow_task,
)
from tier_local.learning.kinds.language.step_plan import StepPlan, is_plain_lora
from tier_local.learning.kinds.language.vision import VisionTower
from tier_local.learning.models.decoder import LanguageModel, LowerStates, PassOptions
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.packing import PackedBatch
from tier_local.learning.training.adapters import attach
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.label_offsets import adjust_logits
from tier_local.learning.training.task_model import (
    FACTS_ERROR_PER_NAT,
    ProgressCallback,
    TaskModel,
    average_windows,
)
from tier_local.learning.training.token_budget import (
    EVALUATION_SCALE,
)

_COLLECTION_BATCH_TOKENS = 512
_MIN_CACHED_EPOCHS = 1 / 3
"""Training that covers less of its data in a round would cache mostly activations that it never uses."""
_ROW_WISE_MODEL_TYPES = ("gpt2", "llama", "mistral", "qwen2", "qwen3")
"""Dense architectures that call each linear layer once per pass, with one row per example."""


class CausalLmModel(TaskModel[Example]):
    """A causal language model with its adapter.

    Args:
        folder: Local folder of the base model.
        spec: The task.
        encoder: The task's encoder, which provides the label tokens.
        compute: The site's choices.
    """

    _calls_blocks_directly = True

    def __init__(self, folder: Path, spec: TaskSpec, encoder: Encoder, compute: ComputeOptions) -> None:
        self._spec, self._encoder, self.device = spec, encoder, compute.device
        self._objective = build_objective(encoder, get_label_shares(spec.data))
        model, self.adapter = self._load(folder, compute)
        limits = self._select_limits(model, folder, compute)
        self.dtype, self.budget = model.dtype, limits.budget
        images, precision = encoder.images, spec.base_model.precision
        self.vision_tower = VisionTower(model, images, precision) if images else None
        stock = LanguageModel(model, self.adapter.module, self.vision_tower)
        blocks_owner = model if self._calls_blocks_directly else None
        self._plan = StepPlan(stock, blocks_owner, self.adapter, self._objective, spec, compute, limits)
        self._model, self._head = self._plan.model, self._plan.head
        # There, recomputing the frozen blocks in large passes is faster than copying their output.
        self._is_direct_on_gpu = self._plan.is_direct and self.device.type == "cuda"
        self._activations = self._create_cache(self.adapter.first_block)
        self._training_groups: Groups | None = None
        if spec.is_calibrated:
            self.error_per_nat = 1.0 if spec.data.labels else FACTS_ERROR_PER_NAT
        self.per_example_layers = self._find_per_example_layers(model)

    @cached_property
    def shared_passes(self) -> FixedPasses | None:
        """The passes that patients of any length share. They are tried when a step first needs them."""
        if self.per_example_layers:
            return None
        return self._plan.build_fixed_passes(self._look_up_states)

    def describe(self) -> str:
        """Return the paths that have passed their trials so far, and the size of a pass."""
        tokens, stored = self.budget.max_tokens or 0, self.budget.max_stored_tokens
        longest = max(tokens, require_language_data(self._spec.data).max_tokens)
        checkpointing = (
            f"checkpointing above {stored:,}"
            if self.budget.needs_checkpointing(longest)
            else "no checkpointing"
        )
        return f"up to {tokens:,} tokens per pass, {checkpointing}, {self._plan.describe()}"

    def separate_rows(self) -> AbstractContextManager[None]:
        """Return a context in which the adapted blocks run without packing."""
        return self._model.set_packing(False)

    def prepare_training(
        self, examples: Sequence[Example], needed: Sequence[int], round_examples: int
    ) -> list[Example]:
        """Append their labels to the examples, and decide whether to cache activations."""
        is_cached = self._should_cache(examples, round_examples)
        is_isolated = self._spec.isolates_patients
        if is_isolated and not (is_cached and self.per_example_layers):
            # Patients share no pass through the frozen blocks here.
            separate = [self._objective.training_row(examples[index]) for index in needed]
            self._training_groups = None if self._is_direct_on_gpu else {}
            return separate
        indices = range(len(examples)) if is_cached else needed
        rows = {index: self._objective.training_row(examples[index]) for index in indices}
        whole = list(filterfalse(self._encoder.needs_windows, rows.values()))
        if is_isolated:
            # The cache may not hold unexpectedly long rows, and each miss would compute a whole group.
            whole = [each for each in whole if each.length <= self._encoder.data.planned_tokens]
        group = group_examples_of_equal_length if is_isolated else group_examples
        self._training_groups = group(whole) if is_cached else None
        return [rows[index] for index in needed]

    def can_share_pass(self, example: Example) -> bool:
        """Return False for a record that is split into windows."""
        return super().can_share_pass(example) and not self._encoder.needs_windows(example)

    def count_targets(self, batch: Sequence[Example]) -> int:
        """Return the number of target tokens in a batch."""
        return sum(map(self._objective.count_targets, batch))

    def backward(self, batch: Sequence[Example], weights_B: NDArray[np.float64]) -> Tensor:
        """Accumulate the gradient of the weighted token losses; return each example's mean loss per token."""
        options = self._plan.select_training_options(self.budget.measure([each.length for each in batch]))
        with self._model.without_input_casts():
            hidden_NH, positions = self._head.decode(batch, options, self._look_up_states)
            losses_B = self._head.backward(hidden_NH, batch, positions, weights_B, options)
        return losses_B / upload(np.bincount(positions.rows, minlength=len(batch)), self.device)

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[Example],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's loss for every example, over all of its windows."""
        parts, count = list(map(self._encoder.split, examples)), len(examples)
        windows = list(chain(*parts))
        totals = self._run(
            adapters,
            windows,
            lambda done, total: progress(done * count // total, count),
            separately=separately,
        )
        # A classifier's example has no loss mask.
        targets_W, sizes = [max(1, each.loss_mask[1:].sum()) for each in windows], list(map(len, parts))
        return {
            name: average_windows(each.per_example(windows), targets_W, sizes)
            for name, each in totals.items()
        }

    def classify(
        self,
        adapter: Tensors | None,
        examples: Sequence[Example],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> NDArray[np.float64]:
        """Return the log-probabilities of a classification task's labels, `(B, S)`."""
        (accumulator,) = self._run({"model": adapter}, examples, progress, separately=separately).values()
        return accumulator.score_labels(examples)

    def _run(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[Example],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, _LossAccumulator]:
        rows = [row for example in examples for row in self._objective.evaluation_rows(example)]
        rows_per_example = len(rows) // len(examples)
        metrics = {name: _LossAccumulator(len(rows)) for name in adapters}
        done, loaded = 0, None
        cache = None if self._is_direct_on_gpu and len(adapters) == 1 else self._activations
        # Under differential privacy, the other patients' lengths must not decide about rounding.
        tokens = 0 if separately or cache else len(adapters) * sum(each.length for each in rows)
        options = self._plan.select_evaluation_options(tokens)

        def score(names: Sequence[str], order: Sequence[int], part: slice) -> dict[str, _Scores]:
            nonlocal loaded
            scores = {}
            for name in names:
                if name != loaded:
                    loaded = None
                    self.adapter.load(adapters[name])
                    loaded = name
                scores[name] = self._score(rows, order[part], cache, options)
            return scores

        # With cached activations, all adapters use a batch's before they can be evicted. Otherwise, load
        # each adapter once instead of once per batch.
        groups = [[name] for name in adapters] if cache is None else [list(adapters)]
        size = rows_per_example if separately else len(rows)
        with (
            torch.inference_mode(),
            self._model.without_input_casts(),
            self._plan.share_prefixes(rows_per_example > 1),
        ):
            for names, start in product(groups, range(0, len(rows), size)):
                order, lengths = sort_by_length(rows[start : start + size], rows_per_example)
                work = partial(score, names, [start + index for index in order])
                budget = self.budget.copy() if separately else self.budget
                for part, scores in budget.map(work, lengths, scale=EVALUATION_SCALE):
                    for name in names:
                        metrics[name].add(scores[name])
                    done += (part.stop - part.start) * len(names)
                    progress(done * len(examples) // (len(rows) * len(adapters)), len(examples))
        return metrics

    @torch.no_grad()
    def collect_inputs(
        self, layers: Mapping[str, torch.nn.Module], examples: Sequence[Example], max_positions: int
    ) -> dict[str, Tensor]:
        """Return the inputs of some layers at about `max_positions` target positions, each `(N, inputs)`."""
        rows, latest = list(map(self._objective.training_row, examples)), dict[torch.nn.Module, Tensor]()
        stride = math.ceil(sum(self.count_targets([row]) for row in rows) / max_positions)
        collected: dict[str, list[Tensor]] = {name: [] for name in layers}
        with self.separate_rows(), ExitStack() as hooks:
            for layer in layers.values():
                hooks.enter_context(
                    layer.register_forward_pre_hook(lambda each, args: latest.update({each: args[0]}))
                )
            for _, batch in batches_by_length(rows, _COLLECTION_BATCH_TOKENS):
                self._model.hidden_states(torch.from_numpy(batch.input_ids), batch.images)
                positions = self._objective.target_positions(batch)
                for name, layer in layers.items():
                    inputs_BTH = latest.pop(layer).reshape(*batch.input_ids.shape, -1)
                    collected[name].append(_gather(inputs_BTH, positions)[::stride].clone())
        return {name: torch.cat(collected.pop(name)) for name in layers}

    def _find_per_example_layers(self, model: transformers.PreTrainedModel) -> list[torch.nn.Module]:
        training = self._spec.training
        is_supported = (
            is_plain_lora(self._spec)
            # A GPU gains far more from `shared_passes`.
            and not self._is_direct_on_gpu
            and model.config.model_type in _ROW_WISE_MODEL_TYPES
            # In lower precisions, rounding depends too much on the rest of the batch.
            and self.dtype == torch.float32
            and not training.gradient_checkpointing
            and training.micro_batch_size != 1
        )
        linear = [each for each in model.modules() if isinstance(each, torch.nn.Linear)]
        return [each for each in linear if each.weight.requires_grad] if is_supported else []

    def _create_cache(self, frozen_blocks: int) -> ActivationCache | None:
        """Return a cache for the blocks below the adapter; None if there are none or it is inexact."""
        cache = ActivationCache(self._model, frozen_blocks, packs_groups=not self._spec.isolates_patients)
        return cache if frozen_blocks and cache.is_exact() else None

    def _should_cache(self, examples: Sequence[Example], round_examples: int) -> bool:
        """Return whether caching the training examples' activations would save time.

        The choice affects rounding, so it must not depend on what the cache holds, or under differential
        privacy on what a record contains.
        """
        if (
            self._activations is None
            or self._is_direct_on_gpu
            or round_examples < _MIN_CACHED_EPOCHS * len(examples)
        ):
            return False
        if self._spec.isolates_patients:
            tokens = len(examples) * self._encoder.data.planned_tokens
        else:
            tokens = sum(map(self._encoder.count_tokens, examples))
        return self._activations.can_hold(tokens)

    def _look_up_states(self, rows: Sequence[Example], batch: PackedBatch) -> LowerStates | None:
        """Return training rows' cached activations. With `shared_passes`, each row is a group of its own."""
        if self._activations is None or self._training_groups is None:
            return None
        budget = self.budget.copy() if self._spec.isolates_patients else self.budget
        return self._activations.look_up(rows, batch, self._training_groups, budget)

    def _score(
        self,
        rows: Sequence[Example],
        indices: Sequence[int],
        cache: ActivationCache | None,
        options: PassOptions,
    ) -> _Scores:
        """Evaluate some of the rows in one pass, with the loaded adapter."""
        chosen = [rows[index] for index in indices]
        hidden_NH, positions = self._head.decode(chosen, options, cache.look_up if cache else None)
        losses_N, label_logits = self._head.evaluate(hidden_NH, positions, options)
        return _Scores(
            np.array(indices)[positions.rows],
            losses_N.double().cpu().numpy(),
            None if label_logits is None else label_logits.cpu().numpy(),
        )

    def _load(
        self, folder: Path, compute: ComputeOptions
    ) -> tuple[transformers.PreTrainedModel, AttachedAdapter]:
        precision = self._spec.base_model.precision
        model = load_model(folder, precision, compute.device, compute.attn_implementation)
        return model, attach(model, self._spec.adapter)

    def _select_limits(
        self, model: transformers.PreTrainedModel, folder: Path, compute: ComputeOptions
    ) -> PassLimits:
        can_checkpoint = model.supports_gradient_checkpointing and allows_checkpointing(self._spec)
        if compute.device.type == "cuda":
            return fit_to_gpu(self._spec, folder, compute, can_checkpoint=can_checkpoint)
        # Main memory is shared with other processes, and the size of a pass must not vary between runs.
        return follow_task(self._spec, compute, can_checkpoint=can_checkpoint)


@dataclass(frozen=True, eq=False)
class _Scores:
    """One adapter's results at a batch's target positions: rows and losses `(N,)`, and logits `(N, S)`."""

    rows: NDArray[np.int64]
    losses: NDArray[np.float64]
    label_logits: NDArray[np.float64] | None


class _LossAccumulator:
    """One adapter's totals per row: the loss in nats, and the target tokens."""

    def __init__(self, rows: int) -> None:
        self.label_logits: dict[int, NDArray[np.float64]] = {}
        """By row, if every label is one token."""
        self._nats = np.zeros(rows)
        self._tokens = np.zeros(rows, dtype=np.int64)

    def add(self, scores: _Scores) -> None:
        np.add.at(self._nats, scores.rows, scores.losses)
        np.add.at(self._tokens, scores.rows, 1)
        if scores.label_logits is not None:
            self.label_logits |= zip(scores.rows.tolist(), scores.label_logits, strict=True)

    def score_labels(self, examples: Sequence[Example]) -> NDArray[np.float64]:
        """Return the labels' log-probabilities, with the examples' offsets, `(B, S)`."""
        if self.label_logits:
            scores_BS = np.stack([self.label_logits[row] for row in range(len(examples))])
        else:
            scores_BS = -self._nats.reshape(len(examples), -1)
        return adjust_logits(torch.from_numpy(scores_BS), examples).log_softmax(dim=1).numpy()

    def per_example(self, examples: Sequence[Example]) -> NDArray[np.float64]:
        """Return each example's mean loss per token, or else the cross-entropy over its labels."""
        if not self.label_logits and len(self._nats) == len(examples):
            return self._nats / self._tokens
        return -self.score_labels(examples)[np.arange(len(examples)), [each.stratum for each in examples]]


def _gather(hidden_BTH: Tensor, target_positions: TargetPositions) -> Tensor:
    rows = upload(target_positions.rows, hidden_BTH.device)
    positions = upload(target_positions.positions, hidden_BTH.device)
    return hidden_BTH[rows, positions]
