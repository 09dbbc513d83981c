"""The memory and the time of a causal language model's training step."""

from pathlib import Path

from contracts.task import TaskSpec
from contracts.task.data import require_language_data
from tier_local.models.model_size import build_empty_model, count_parameters

_BLOCK_WIDTHS = 40
"""Activation memory per block and token, in multiples of the hidden size (measured on SmolLM2-135M).

Half of it is freed memory that is not reused, so gradient checkpointing saves at most half.
"""
_EXPERT_WIDTHS = 8
"""Further memory for each expert that a token visits: copies of its input and output."""
_WIDTHS_PER_SQUARE = 4
"""Further memory for every hidden_size² parameters of those experts; the same ratio as in a dense block."""
_CORE_OPERATIONS_PER_S = 1e11
"""FLOP/s of one CPU core: SmolLM2-135M trains on 1,024 tokens in 7 to 8 s."""


def estimate_step_cost(spec: TaskSpec, folder: Path) -> tuple[int, float]:
    """Estimate the worst-case cost of one training step for the base model in `folder`.

    Returns:
        Memory in bytes, excluding the model's weights, and time in CPU core-seconds.
    """
    model, training = build_empty_model(folder), spec.training
    text, max_tokens = model.config.get_text_config(), require_language_data(spec.data).max_tokens
    blocks, parameters = text.num_hidden_layers, count_parameters(folder)
    # Transformers stores a block's experts as tensors of shape (experts, outputs, inputs).
    experts = [each for name, each in model.named_parameters() if each.ndim == 3 and "conv" not in name]
    per_token = getattr(text, "num_experts_per_tok", None) or max(map(len, experts), default=0)
    active = sum(each[0].numel() * per_token for each in experts)
    widths = blocks * _BLOCK_WIDTHS
    if experts:
        widths += blocks * per_token * _EXPERT_WIDTHS + _WIDTHS_PER_SQUARE * active // text.hidden_size**2
    number_bytes = 4 if spec.base_model.precision == "float32" else 2
    records = min(training.micro_batch_size or training.batch_size, training.batch_size)
    memory_bytes = records * max_tokens * text.hidden_size * widths * number_bytes
    if training.gradient_checkpointing:
        memory_bytes //= 2
    if getattr(spec.adapter, "trainable_token_indices", ()):
        # The rows with their optimizer state, and a copy of each whole matrix with its gradient.
        memory_bytes += 4 * spec.manifest.file_bytes + 4 * number_bytes * text.vocab_size * text.hidden_size
    if spec.adapter.method == "full":
        # Gradients and the optimiser's two moments, in float32.
        memory_bytes += 12 * parameters
    # Per parameter and token: 2 FLOPs in the forward pass and 4 in the backward pass.
    idle = sum(each.numel() for each in experts) - active
    operations = 6 * (parameters - idle) * training.batch_size * max_tokens
    return memory_bytes, operations / _CORE_OPERATIONS_PER_S
