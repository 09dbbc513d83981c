"""The memory and the time of a causal language model's training step, and the passes that fit a device."""

import sys
from bisect import bisect_right
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from contracts.task import TaskSpec
from contracts.task.adapter import LayerIndices
from contracts.task.compatibility import Feature, find_conflict
from contracts.task.data import require_language_data
from contracts.task.images import ImageSettings
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import measure_free_gpu_bytes
from tier_local.learning.kinds.language.vision import FEATURE_CACHE_BYTES
from tier_local.learning.models.blocks import resolve_block_indices
from tier_local.learning.models.model_size import (
    build_empty_model,
    count_idle_parameters,
    count_parameters,
    estimate_block_bytes,
)
from tier_local.learning.training.token_budget import DEFAULT_MICRO_BATCH_TOKENS, TokenBudget

_BYTES_PER_LOGIT = 16
"""In float32: the logit, its log-probability, and the gradients of both."""
_BACKWARD_SHARE = 0.4
"""The gradients that exist at once in a block's backward pass, as a share of its activations."""
_CORE_OPERATIONS_PER_S = 1e11
"""FLOP/s of one CPU core: SmolLM2-135M trains on 1,024 tokens in 7 to 8 s."""
_MAX_GPU_TOKENS, _MIN_GPU_TOKENS = 16_384, 512
"""A larger pass is no faster. Below the smaller size, a GPU loses more time than checkpointing costs."""
_SHARED_TOKENS = {"cpu": 3072, "cuda": 8192}
"""For the passes that patients share. A step's last one is half padding on average."""
_USABLE_SHARE = 0.85
"""Of a GPU's free memory. The rest is for fragmentation and the libraries' workspaces."""
_PATIENT_GRADIENT_SHARE, _CPU_PATIENT_GRADIENT_BYTES = 1 / 8, 1 << 30
_SMALL_CHUNK, _MIN_GPU_CHUNK, _MAX_GPU_CHUNK = 64, 256, 2048


@dataclass(frozen=True)
class PassLimits:
    """The sizes that fit a device.

    Attributes:
        budget: For ordinary passes.
        shared_tokens: The most tokens of a pass that patients share.
        patient_gradient_bytes: The memory for those patients' gradients.
    """

    budget: TokenBudget
    shared_tokens: int
    patient_gradient_bytes: int


def select_chunk_size(spec: TaskSpec, device_type: str, pass_tokens: int) -> int:
    """Return the positions per call of the LM head. With 250,000 logits each, 64 positions take 64 MB.

    A GPU needs more of them, or it would spend its time reading the head's weights. A classifier has few.
    """
    if device_type == "cpu" or spec.data.labels:
        return _SMALL_CHUNK
    return min(_MAX_GPU_CHUNK, max(_MIN_GPU_CHUNK, pass_tokens // 8))


def follow_task(spec: TaskSpec, compute: ComputeOptions, *, can_checkpoint: bool) -> PassLimits:
    """Return fixed limits, with the task's `gradient_checkpointing`, for memory that cannot be measured."""
    stored = 0 if spec.training.gradient_checkpointing else sys.maxsize if can_checkpoint else None
    budget = TokenBudget(compute.micro_batch_tokens or DEFAULT_MICRO_BATCH_TOKENS, max_stored_tokens=stored)
    return PassLimits(
        budget, compute.micro_batch_tokens or _SHARED_TOKENS["cpu"], _CPU_PATIENT_GRADIENT_BYTES
    )


def fit_to_gpu(spec: TaskSpec, folder: Path, compute: ComputeOptions, *, can_checkpoint: bool) -> PassLimits:
    """Return the largest passes for the memory that the loaded model leaves free.

    A pass uses checkpointing only if it would not fit otherwise: because one example is too long, or because
    too few tokens fit to keep the GPU busy.
    """
    memory, free_bytes = _StepMemory(spec, folder), _USABLE_SHARE * measure_free_gpu_bytes(compute.device)
    gradient_bytes = int(_PATIENT_GRADIENT_SHARE * free_bytes) if spec.has_noisy_updates else 0

    def count_fitting(checkpoints: bool) -> int:
        estimate = partial(memory.estimate_peak, checkpoints=checkpoints)
        longest = max(_MAX_GPU_TOKENS, require_language_data(spec.data).max_tokens)
        return bisect_right(range(1, longest + 1), free_bytes - gradient_bytes, key=estimate)

    stored = count_fitting(checkpoints=False)
    tokens = count_fitting(checkpoints=True) if can_checkpoint and stored < _MIN_GPU_TOKENS else stored
    tokens = max(1, min(tokens, compute.micro_batch_tokens or _MAX_GPU_TOKENS))
    budget = TokenBudget(tokens, max_stored_tokens=stored if can_checkpoint else None)
    return PassLimits(budget, min(tokens, _SHARED_TOKENS["cuda"]), gradient_bytes)


class StepCost(NamedTuple):
    """The cost of a training step whose examples all have `planned_tokens`, without the base model's weights.

    Attributes:
        memory_bytes: The peak of its tensors on a GPU, with passes of the default token budget and the
            task's `gradient_checkpointing`. A site with more memory uses it.
        min_memory_bytes: The same with one example per pass and checkpointing, below which a site cannot go.
        cpu_memory_bytes: The peak on a CPU, with the default token budget.
        core_seconds: The time on one CPU core.
    """

    memory_bytes: int
    min_memory_bytes: int
    cpu_memory_bytes: int
    core_seconds: float


def estimate_step_cost(spec: TaskSpec, folder: Path) -> StepCost:
    """Estimate the cost of one training step from the configuration of the base model in `folder`."""
    memory, training, data = _StepMemory(spec, folder), spec.training, require_language_data(spec.data)
    rows = min(training.micro_batch_size or training.batch_size, training.batch_size)
    length = data.planned_tokens + getattr(spec.adapter, "num_virtual_tokens", 0)
    tokens = max(length, min(rows * length, DEFAULT_MICRO_BATCH_TOKENS))
    peak_bytes = memory.estimate_peak(tokens, checkpoints=training.gradient_checkpointing)
    # Per parameter and token: 2 FLOPs in the forward pass and 4 in the backward pass.
    operations = 6 * memory.active_parameters * training.batch_size * data.planned_tokens
    return StepCost(
        peak_bytes,
        min(peak_bytes, memory.estimate_peak(length, checkpoints=allows_checkpointing(spec))),
        # Measured on SmolLM2-135M: freed memory that is not reused amounts to all blocks' activations, even
        # with gradient checkpointing.
        peak_bytes + tokens * memory.stored_token_bytes + (FEATURE_CACHE_BYTES if data.image else 0),
        operations / _CORE_OPERATIONS_PER_S,
    )


def estimate_cached_token_bytes(spec: TaskSpec, folder: Path) -> int:
    """Return the size of a token's output of the frozen blocks below the adapter; 0 if there are none."""
    text = (model := build_empty_model(folder)).config.get_text_config()
    if _count_trained_blocks(spec, model) == text.num_hidden_layers:
        return 0
    return int(text.hidden_size) * (4 if spec.base_model.precision == "float32" else 2)


def allows_checkpointing(spec: TaskSpec) -> bool:
    """Return whether a task's other settings would be valid with `gradient_checkpointing`."""
    return find_conflict(spec.features | {Feature.CHECKPOINTING: True}) is None


class _StepMemory:
    """The memory of a step on a GPU, without the base model's weights."""

    def __init__(self, spec: TaskSpec, folder: Path) -> None:
        model, data = build_empty_model(folder), require_language_data(spec.data)
        text, parameters = model.config.get_text_config(), count_parameters(folder)
        number_bytes = 4 if spec.base_model.precision == "float32" else 2
        blocks, is_full = _count_trained_blocks(spec, model), spec.adapter.method == "full"
        self._spec, self._vocab_size = spec, int(text.vocab_size)
        self._block_bytes = estimate_block_bytes(model, data.max_tokens, number_bytes)
        self._input_bytes: int = blocks * text.hidden_size * number_bytes
        self._adapter_bytes = 4 * parameters if is_full else spec.manifest.file_bytes
        # Its gradient and Adam's two moments, the weights unless they are the model's, and DP-SGD's sum.
        self._state_bytes = self._adapter_bytes * (3 + (not is_full) + spec.has_noisy_updates)
        if getattr(spec.adapter, "trainable_token_indices", ()):
            # A copy of each whole matrix, with its gradient.
            self._state_bytes += 4 * number_bytes * text.vocab_size * text.hidden_size
        self._tower_bytes = (
            _estimate_tower_bytes(model.config.vision_config, data.image, number_bytes) if data.image else 0
        )
        self.stored_token_bytes = blocks * self._block_bytes
        self.active_parameters = parameters - count_idle_parameters(model)

    def estimate_peak(self, tokens: int, *, checkpoints: bool) -> int:
        if checkpoints:
            # Only each block's input is kept, and the blocks are recomputed one at a time.
            kept, working = self._input_bytes, (1 + _BACKWARD_SHARE) * self._block_bytes
        else:
            kept, working = self.stored_token_bytes, _BACKWARD_SHARE * self._block_bytes
        positions = min(tokens, select_chunk_size(self._spec, "cuda", tokens))
        logits_bytes = positions * self._vocab_size * _BYTES_PER_LOGIT
        # Adam's step comes after the passes, and needs one more copy of the adapter.
        # The vision tower runs before the decoder, on one image at a time.
        passes_bytes = max(tokens * kept + max(tokens * working, logits_bytes), self._tower_bytes)
        return int(self._state_bytes + max(passes_bytes, self._adapter_bytes))


def _estimate_tower_bytes(config: Any, image: ImageSettings, number_bytes: int) -> int:
    """Estimate the peak of a vision tower's forward pass: the pixels, and one block's widest tensors."""
    side = getattr(config, "image_size", image.image_size)
    # Qwen2-VL names the widths differently.
    hidden = getattr(config, "embed_dim", config.hidden_size)
    width = 3 * getattr(config, "intermediate_size", 4 * hidden) + 6 * hidden
    return int(number_bytes * ((side / config.patch_size) ** 2 * width + 6 * side**2))


def _count_trained_blocks(spec: TaskSpec, model: Any) -> int:
    """Count the blocks that the gradient passes through: from the lowest adapted one upwards."""
    adapted: LayerIndices = getattr(spec.adapter, "layers_to_transform", "all")
    if getattr(spec.adapter, "trainable_token_indices", ()):
        adapted = "all"
    return int(model.config.get_text_config().num_hidden_layers) - resolve_block_indices(model, adapted)[0]
