"""IA³ (arXiv:2205.05638): learned vectors that scale keys, values and feed-forward activations."""

from peft import IA3Config, TaskType
from peft.tuners.ia3 import IA3Layer
from torch import Tensor, nn
from transformers import PreTrainedModel

from contracts.task.adapter import Ia3
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.blocks import find_linear_layers, resolve_block_indices, select_modules
from tier_local.learning.training.adapters.peft_adapter import PeftAdapter
from tier_local.learning.training.attached_adapter import AttachedAdapter

_KEY_VALUE_MODULES = ("k_proj", "v_proj", "kv_b_proj", "qkv_proj", "Wqkv", "query_key_value", "c_attn")
"""Key and value projections across architectures. A fused QKV layer gets its queries scaled too."""
_FEEDFORWARD_MODULES = ("down_proj", "output_linear", "dense_4h_to_h", "mlp.c_proj", "fc_out", "fc2", "w2")
"""Feed-forward output projections, whose inputs are scaled."""


def attach(model: PreTrainedModel, spec: Ia3) -> AttachedAdapter:
    """Inject IA³ vectors into `model`. They start at one, so the output is unchanged.

    Raises:
        InvalidInputError: A block index is out of range, a target module is missing, or the architecture's
            layer names are unknown.
    """
    selected = resolve_block_indices(model, spec.layers_to_transform)
    linear = find_linear_layers(model, selected)
    outputs, inputs = select_modules(linear, _KEY_VALUE_MODULES), select_modules(linear, _FEEDFORWARD_MODULES)
    if missing := [each for each in spec.target_modules if not select_modules(linear, [each])]:
        raise InvalidInputError(f"the selected blocks have no linear layer {missing[0]!r}")
    if targets := select_modules(linear, spec.target_modules):
        inputs = select_modules(targets, _FEEDFORWARD_MODULES)
        outputs = [name for name in targets if name not in inputs]
    elif not outputs or not inputs:
        raise InvalidInputError(
            f"IA³ does not support the layer names of {model.config.model_type} models; use LoRA"
        )
    config = IA3Config(
        task_type=TaskType.CAUSAL_LM, target_modules=outputs + inputs, feedforward_modules=inputs
    )
    adapter = PeftAdapter(model, config, first_block=min(selected))
    for layer in adapter.module.modules():
        if isinstance(layer, IA3Layer):
            layer.register_forward_hook(_cast_to_input_dtype)
    return adapter


def _cast_to_input_dtype(_layer: nn.Module, inputs: tuple[Tensor, ...], result: Tensor) -> Tensor:
    """Cast the output back: on a 4-bit layer PEFT returns float32, which the next layer rejects."""
    return result.to(inputs[0].dtype)
