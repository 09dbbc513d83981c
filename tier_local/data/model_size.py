"""How large a base model is, and how models of its size are trained."""

from dataclasses import dataclass
from math import prod
from pathlib import Path

from safetensors import safe_open

from contracts.task import TaskSpec
from contracts.task.base_model import Precision
from tier_local.errors import InvalidInputError
from tier_local.training.model_files import list_model_files


@dataclass(frozen=True)
class SizePreset:
    """What suits models of at most so many parameters."""

    parameters: float
    learning_rate: float
    precision: Precision
    gradient_checkpointing: bool


_PRESETS = (
    # The demo's model of 135 million learns with this rate; 1e-4 to 2e-4 is usual from 7 billion on.
    SizePreset(5e8, 2e-3, "float32", gradient_checkpointing=False),
    SizePreset(4e9, 5e-4, "bfloat16", gradient_checkpointing=True),
    SizePreset(3e10, 2e-4, "bfloat16", gradient_checkpointing=True),
    SizePreset(float("inf"), 1e-4, "bfloat16", gradient_checkpointing=True),
)
_MICRO_BATCH_TOKENS = 1024
"""More are not faster, and take more memory."""
_BLOCK_WIDTHS = 40
"""So many numbers a block takes for each token, by the hidden size; measured with SmolLM2-135M. Half of them
are memory that was given back and is not used again, and so gradient_checkpointing saves no more than half."""
_CORE_OPERATIONS_PER_S = 1e11
"""SmolLM2-135M takes 7 to 8 s for 1,024 tokens."""


def select_preset(parameters: int) -> SizePreset:
    """What suits a model with so many parameters."""
    return next(preset for preset in _PRESETS if parameters <= preset.parameters)


def suggest_micro_batch_size(max_tokens: int) -> int:
    """How many records of a batch to compute at a time."""
    return max(1, min(4, _MICRO_BATCH_TOKENS // max_tokens))


def estimate_step_cost(spec: TaskSpec, folder: Path) -> tuple[int, float]:
    """About the most that a step takes: bytes of memory beside the model, and seconds of a processor core."""
    from transformers import AutoConfig

    config = AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    text = config.get_text_config()
    blocks, training, parameters = text.num_hidden_layers, spec.training, count_parameters(folder)
    widths = blocks * (_BLOCK_WIDTHS // 2 if training.gradient_checkpointing else _BLOCK_WIDTHS)
    number_bytes = 4 if spec.base_model.precision == "float32" else 2
    records = min(training.micro_batch_size or training.batch_size, training.batch_size)
    memory_bytes = records * spec.data.max_tokens * text.hidden_size * widths * number_bytes
    if spec.adapter.method == "full":
        # Gradients and the optimiser's two moments, in float32.
        memory_bytes += 12 * parameters
    # Two for each weight on the way up, and four on the way back.
    operations = 6 * parameters * training.batch_size * spec.data.max_tokens
    return memory_bytes, operations / _CORE_OPERATIONS_PER_S


def count_parameters(folder: Path) -> int:
    """How many numbers the weights in a model's folder are."""
    count = 0
    for name in list_model_files(folder):
        if name.endswith(".safetensors"):
            with safe_open(folder / name, framework="numpy") as weights:
                shapes = [weights.get_slice(tensor).get_shape() for tensor in weights.keys()]  # noqa: SIM118
            # What has four dimensions is a mask: GPT-2's and Pythia's files have one for each block.
            count += sum(prod(shape) for shape in shapes if len(shape) < 4)
    return count


def get_context_length(folder: Path) -> int | None:
    """How many tokens the model was made for; None where its configuration does not say."""
    # Families have several names for it, which transformers knows.
    from transformers import AutoConfig

    config = AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    found = getattr(config.get_text_config(), "max_position_embeddings", None)
    return found if isinstance(found, int) else None


def require_fits_context(spec: TaskSpec, folder: Path) -> None:
    """Families that learnt each place of a text cannot read behind the last one, and others do it badly.

    Raises:
        InvalidInputError: the task's records may be longer than the model in ``folder`` reads.
    """
    context_length = get_context_length(folder)
    longest = spec.data.max_tokens + getattr(spec.adapter, "num_virtual_tokens", 0)
    if context_length is not None and longest > context_length:
        raise InvalidInputError(
            f"data/max_tokens: records may have {longest} tokens, and the base model reads {context_length}"
        )
