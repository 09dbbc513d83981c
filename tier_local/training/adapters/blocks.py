"""The blocks of a model, and the linear layers in them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from contracts.task.adapter import LayerIndices
from tier_local.errors import InvalidInputError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from torch import nn
    from transformers import PreTrainedModel


def get_blocks(model: PreTrainedModel) -> nn.ModuleList:
    """The model's blocks, from the embedding up.

    Raises:
        InvalidInputError: the model has none that can be told from its other parts.
    """
    count = model.config.get_text_config().num_hidden_layers
    for module in model.get_decoder().modules():
        if isinstance(module, torch.nn.ModuleList) and len(module) == count:
            return module
    raise InvalidInputError(f"the blocks of a {model.config.model_type} cannot be found")


def resolve_block_indices(model: PreTrainedModel, selected: LayerIndices) -> Sequence[int]:
    """The numbers of the blocks that a task adapts, in order.

    Raises:
        InvalidInputError: the model has no such blocks.
    """
    count = len(get_blocks(model))
    if selected == "all":
        return range(count)
    if max(selected) >= count:
        raise InvalidInputError(f"the task adapts block {max(selected)}, the base model has {count}")
    return sorted(set(selected))


def find_linear_layers(model: PreTrainedModel, selected: Sequence[int]) -> list[str]:
    """The full names of the linear layers in some blocks, but for those that choose among experts.

    Some of these are linear layers that give two things, beside which no adapter can be.
    """
    from transformers.pytorch_utils import Conv1D

    blocks = get_blocks(model)
    names = {module: name for name, module in model.named_modules()}
    return [
        names[module]
        for number in selected
        for module in blocks[number].modules()
        if isinstance(module, torch.nn.Linear | Conv1D) and not type(module).__name__.endswith("Router")
    ]


def matches_module_name(name: str, wanted: str) -> bool:
    """Whether a module's full name ends with the parts that somebody wrote."""
    return name == wanted or name.endswith(f".{wanted}")
