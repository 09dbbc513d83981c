"""The memory and the time of a causal language model's training step."""

from pathlib import Path
from typing import Any, NamedTuple

from contracts.task import TaskSpec
from contracts.task.adapter import LayerIndices
from contracts.task.data import require_language_data
from contracts.task.images import ImageSettings
from tier_local.learning.kinds.language.model import LOGITS_CHUNK_SIZES
from tier_local.learning.kinds.language.vision import FEATURE_CACHE_BYTES
from tier_local.learning.models.blocks import resolve_block_indices
from tier_local.learning.models.model_size import (
    build_empty_model,
    count_idle_parameters,
    count_parameters,
    estimate_block_bytes,
)
from tier_local.learning.training.token_budget import DEFAULT_MICRO_BATCH_TOKENS

_BYTES_PER_LOGIT = 16
"""In float32: the logit, its log-probability, and the gradients of both."""
_BACKWARD_SHARE = 0.4
"""The gradients that exist at once in a block's backward pass, as a share of its activations."""
_CORE_OPERATIONS_PER_S = 1e11
"""FLOP/s of one CPU core: SmolLM2-135M trains on 1,024 tokens in 7 to 8 s."""


class StepCost(NamedTuple):
    """The cost of a training step whose examples all have `max_tokens`, without the base model's weights.

    Attributes:
        memory_bytes: The peak of its tensors on a GPU, with a site's default token budget.
        min_memory_bytes: The same with one example per pass, below which a site cannot go.
        cpu_memory_bytes: The peak on a CPU, with the default token budget.
        core_seconds: The time on one CPU core.
    """

    memory_bytes: int
    min_memory_bytes: int
    cpu_memory_bytes: int
    core_seconds: float


def estimate_step_cost(spec: TaskSpec, folder: Path) -> StepCost:
    """Estimate the cost of one training step from the configuration of the base model in `folder`."""
    model, training, data = build_empty_model(folder), spec.training, require_language_data(spec.data)
    text, parameters = model.config.get_text_config(), count_parameters(folder)
    number_bytes = 4 if spec.base_model.precision == "float32" else 2
    block_bytes = estimate_block_bytes(model, data.max_tokens, number_bytes)
    blocks = _count_trained_blocks(spec, model)
    adapter_bytes = 4 * parameters if spec.adapter.method == "full" else spec.manifest.file_bytes
    # Its gradient and Adam's two moments, the weights unless they are the model's, and DP-SGD's sum.
    state_bytes = adapter_bytes * (3 + (spec.adapter.method != "full") + spec.has_noisy_updates)
    if getattr(spec.adapter, "trainable_token_indices", ()):
        # A copy of each whole matrix, with its gradient.
        state_bytes += 4 * number_bytes * text.vocab_size * text.hidden_size

    tower_bytes = (
        _estimate_tower_bytes(model.config.vision_config, data.image, number_bytes) if data.image else 0
    )

    def estimate_peak(tokens: int) -> int:
        if training.gradient_checkpointing:
            # Only each block's input is kept, and the blocks are recomputed one at a time.
            kept, working = blocks * text.hidden_size * number_bytes, (1 + _BACKWARD_SHARE) * block_bytes
        else:
            kept, working = blocks * block_bytes, _BACKWARD_SHARE * block_bytes
        logits_bytes: int = min(tokens, LOGITS_CHUNK_SIZES["cuda"]) * text.vocab_size * _BYTES_PER_LOGIT
        # Adam's step comes after the passes, and needs one more copy of the adapter.
        # The vision tower runs before the decoder, on one image at a time.
        passes_bytes = max(tokens * kept + max(tokens * working, logits_bytes), tower_bytes)
        return int(state_bytes + max(passes_bytes, adapter_bytes))

    rows = min(training.micro_batch_size or training.batch_size, training.batch_size)
    length = data.max_tokens + getattr(spec.adapter, "num_virtual_tokens", 0)
    tokens = max(length, min(rows * length, DEFAULT_MICRO_BATCH_TOKENS))
    # Per parameter and token: 2 FLOPs in the forward pass and 4 in the backward pass.
    operations = 6 * (parameters - count_idle_parameters(model)) * training.batch_size * data.max_tokens
    return StepCost(
        estimate_peak(tokens),
        estimate_peak(length),
        # Measured on SmolLM2-135M: freed memory that is not reused amounts to all blocks' activations, even
        # with gradient checkpointing.
        estimate_peak(tokens) + tokens * blocks * block_bytes + (FEATURE_CACHE_BYTES if data.image else 0),
        operations / _CORE_OPERATIONS_PER_S,
    )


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
