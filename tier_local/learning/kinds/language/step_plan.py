"""Chooses how a language model's passes are computed, and tries each fast path before it is used.

Every choice follows from the task and the machine. None depends on a record, because it affects rounding.
"""

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch

from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import require_language_data
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import is_out_of_memory
from tier_local.learning.kinds.language import trials
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.fixed_passes import FixedPasses, PassShape, align
from tier_local.learning.kinds.language.head import Head, StateLookup
from tier_local.learning.kinds.language.objectives import NextTokenObjective
from tier_local.learning.kinds.language.sizing import PassLimits, select_chunk_size
from tier_local.learning.models.decoder import LanguageModel, PassOptions
from tier_local.learning.models.direct_decoder import DirectLanguageModel, can_run_directly
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.patient_gradients import CHUNK_TOKENS, PatientGradients

MIN_COMPILED_OPERATIONS = 2e16
"""FLOPs from which compiling pays: an estimate, about half a minute's work for the fastest GPUs."""
_TRIAL_TOKENS = 4096
"""The compiler tunes its kernels for the first size that it sees."""
_TYPICAL_LENGTH_DIVISOR = 4
"""A draft sets `expected_tokens` by the longest records, which are several times as long as most."""
_MAX_SLOT_TOKENS = 128
_MIN_SHARED_ROWS = 3
"""Fewer patients would not repay a pass's padding."""


def is_plain_lora(spec: TaskSpec) -> bool:
    """Return whether a task trains nothing but the weights of linear layers in the blocks."""
    adapter = spec.adapter
    return isinstance(adapter, Lora) and not (
        adapter.method == "dora" or adapter.trainable_token_indices or adapter.adapts_head
    )


class StepPlan:
    """A model's forward pass, with the fast paths that have passed their trials.

    Args:
        stock: The model with Transformers' forward pass.
        model: The Transformers model itself, if this process may call its blocks one by one.
        adapter: The model's adapter.
        objective: The task's objective.
        spec: The task.
        compute: The site's choices.
        limits: The sizes that fit the device.

    Attributes:
        model: The forward pass to use.
        head: Its losses.
    """

    def __init__(
        self,
        stock: LanguageModel,
        model: Any | None,
        adapter: AttachedAdapter,
        objective: NextTokenObjective,
        spec: TaskSpec,
        compute: ComputeOptions,
        limits: PassLimits,
    ) -> None:
        self._adapter, self._spec, self._threads, self._limits = adapter, spec, compute.threads, limits
        data = require_language_data(spec.data)
        self._max_length, self._planned_length = align(data.max_tokens), align(data.planned_tokens)
        self._outcomes: dict[str, str | None] = {}
        """For each path that was tried, why it is not used."""
        self.model, self._direct = stock, None
        is_wanted = (
            compute.uses_fast_paths and compute.attn_implementation in (None, "sdpa") and not spec.data.image
        )
        if (
            model is not None
            and is_wanted
            and not hasattr(spec.adapter, "num_virtual_tokens")
            and can_run_directly(model)
        ):
            # A patient's last sequence can be a chunk longer than their record.
            direct = DirectLanguageModel(model, self._max_length + CHUNK_TOKENS)
            if self._try(
                "variable-length attention", partial(trials.verify_direct_model, direct, stock, adapter)
            ):
                self.model = self._direct = direct
                self._parameters = sum(each.numel() for each in model.parameters())
                limits.budget.is_padded = stock.device.type == "cpu"
        self.model.enable_packing()
        tokens = limits.budget.max_tokens or 0
        self.head = Head(self.model, objective, select_chunk_size(spec, stock.device.type, tokens))

    @property
    def is_direct(self) -> bool:
        """Whether the model runs its blocks itself, without padding."""
        return self._direct is not None

    def describe(self) -> str:
        """Return the paths in use, and why any other is not."""
        used = [name for name, fault in self._outcomes.items() if fault is None]
        unused = [f"; not used: {name}, because {fault}" for name, fault in self._outcomes.items() if fault]
        if self._direct is not None and (failure := self._direct.compiler_failure) and not unused:
            unused.append(f"; not used any more: the compiler, because of {failure}")
        return ", ".join([*used, self.model.describe()]) + "".join(unused)

    @contextmanager
    def share_prefixes(self, is_worthwhile: bool) -> Iterator[None]:
        """Let a GPU use prefix trees in the block, if its rows have most tokens in common."""
        if self._direct is None or self._direct.shares_prefixes or not is_worthwhile:
            yield
            return
        self._direct.shares_prefixes = True
        try:
            yield
        finally:
            self._direct.shares_prefixes = False

    def select_training_options(self, tokens: int) -> PassOptions:
        """Return how to compute a training pass of this size that belongs to no fixed shape."""
        compiles = not self._spec.isolates_patients and self._repays_compiling(self._planned_operations)
        return PassOptions(
            self._limits.budget.needs_checkpointing(tokens),
            compiles and self._try("compiled training", partial(self._verify_compiled, self._train)),
        )

    def select_evaluation_options(self, tokens: int) -> PassOptions:
        """Return how to compute the passes of an evaluation, given its tokens over all adapters."""
        compiles = self._repays_compiling(2 * tokens)
        return PassOptions(
            compiles=compiles and self._try("compiled votes", partial(self._verify_compiled, self._vote))
        )

    def build_fixed_passes(self, look_up_states: StateLookup) -> FixedPasses | None:
        """Return the passes that patients share, or None if each needs passes of their own."""
        # In float16, one patient's overflow would set the loss scale of the others.
        if not (self.is_direct and is_plain_lora(self._spec)) or self.model.dtype == torch.float16:
            return None
        gradients = PatientGradients(self._adapter.module, self._gradient_dtype)
        choices = (True, False) if self._repays_compiling(self._planned_operations) else (False,)
        for shape, checkpoints in self._list_shapes():
            chunk_size = min(self.head.chunk_size, shape.tokens // _TYPICAL_LENGTH_DIVISOR)
            head = replace(self.head, chunk_size=chunk_size, pads_chunks=True)
            try:
                for compiles in choices:
                    passes = FixedPasses(head, gradients, shape, PassOptions(checkpoints, compiles))
                    name = f"{'compiled ' if compiles else ''}shared passes of {shape.tokens:,} tokens"
                    if self._try(name, partial(self._verify_fixed, passes)):
                        return replace(passes, look_up_states=look_up_states)
                return None
            except Exception as error:
                if not is_out_of_memory(error):
                    raise
            # The traceback's reference cycles hold the failed pass's activations.
            gc.collect()
        self._outcomes["shared passes"] = (
            "the memory or the task's micro_batch_size allows too few patients in one"
        )
        return None

    @property
    def _planned_operations(self) -> int:
        """A round's FLOPs per parameter, if all records were as long as the task expects."""
        return 4 * self._spec.training.steps * self._spec.training.batch_size * self._planned_length

    @property
    def _gradient_dtype(self) -> torch.dtype:
        # A CPU runs no autocast, so it computes the adapter in float32.
        return self.model.dtype if self.model.device.type == "cuda" else torch.float32

    def _repays_compiling(self, operations_per_parameter: int) -> bool:
        if self._direct is None or not is_plain_lora(self._spec):
            return False
        return (
            operations_per_parameter * self._parameters >= MIN_COMPILED_OPERATIONS
            and self._direct.can_compile
        )

    def _list_shapes(self) -> Iterator[tuple[PassShape, bool]]:
        """Yield the shapes of a fixed pass to try, largest first, each with whether it checkpoints."""
        limits, length = self._limits, self._planned_length
        values = sum(each.numel() for each in self._adapter.list_trainable())
        affordable_rows = limits.patient_gradient_bytes // (values * self._gradient_dtype.itemsize) - 1
        max_rows = min(affordable_rows, self._spec.training.micro_batch_size or affordable_rows)
        slot_tokens = min(_MAX_SLOT_TOKENS, max(CHUNK_TOKENS, length // 8))
        typical = max(CHUNK_TOKENS, length // _TYPICAL_LENGTH_DIVISOR)
        tokens = min(limits.shared_tokens, min(max_rows, self._spec.training.batch_size) * typical)
        # A CPU's threads must get whole vectors: the rest would take a scalar path, which rounds differently.
        unit = CHUNK_TOKENS * (self._threads if self.model.device.type == "cpu" else 1)
        smallest = max(length, 4 * CHUNK_TOKENS)
        sizes = (max(smallest, tokens >> halvings) for halvings in range(4))
        for size in dict.fromkeys(each + -each % unit for each in sizes):
            shape = PassShape(size, min(max_rows, size // slot_tokens), min(size, self._max_length))
            if shape.max_rows >= _MIN_SHARED_ROWS:
                yield shape, limits.budget.needs_checkpointing(size)

    def _try(self, name: str, trial: Callable[[], None]) -> bool:
        """Return whether a path has passed its trial, which runs once."""
        if name not in self._outcomes:
            self._outcomes[name] = trials.find_fault(trial)
        return self._outcomes[name] is None

    def _verify_fixed(self, passes: FixedPasses) -> None:
        with trials.use_random_lora(self._adapter):
            options = PassOptions(passes.options.checkpoints)
            trials.verify_fixed_passes(passes, lambda example: self._train([example], options))
        if passes.options.compiles:
            self._require_compiled()

    def _verify_compiled(self, run: Callable[[list[Example], PassOptions], trials.Results]) -> None:
        tokens = min(_TRIAL_TOKENS, self._limits.budget.max_tokens or _TRIAL_TOKENS)
        length = max(2, min(self._planned_length, tokens // 2) - CHUNK_TOKENS)
        examples = trials.build_examples([length - 1] * min(tokens // length, 16), self.model.vocab_size)
        checkpoints = self._limits.budget.needs_checkpointing(tokens) and run == self._train
        with trials.use_random_lora(self._adapter):
            found, expected = (run(examples, PassOptions(checkpoints, each)) for each in (True, False))
        self._require_compiled()
        trials.require_close(found, expected, self.model.dtype)

    def _require_compiled(self) -> None:
        if self._direct is not None and (failure := self._direct.compiler_failure):
            raise trials.TrialError(f"the compiler raised {failure}")

    def _train(self, examples: list[Example], options: PassOptions) -> trials.Results:
        """Return the examples' summed loss, and the flattened gradient of their mean loss."""
        self._adapter.module.zero_grad(set_to_none=True)
        with self.model.without_input_casts():
            hidden, positions = self.head.decode(examples, options)
            weights_B = np.full(len(examples), 1 / len(positions.rows))
            losses_B = self.head.backward(hidden, examples, positions, weights_B, options)
        gradients = [each.grad.flatten() for each in self._adapter.list_trainable() if each.grad is not None]
        return losses_B.sum(), torch.cat(gradients)

    def _vote(self, examples: list[Example], options: PassOptions) -> trials.Results:
        """Return the hidden states and the losses at the examples' targets."""
        with torch.inference_mode(), self.model.without_input_casts():
            hidden, positions = self.head.decode(examples, options)
            return hidden, self.head.evaluate(hidden, positions, options)[0]
