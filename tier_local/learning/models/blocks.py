"""Lookup of a model's transformer blocks and their linear layers."""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from contracts.task.adapter import LayerIndices
from tier_local.common.errors import InvalidInputError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from torch import nn
    from transformers import PreTrainedModel


def get_blocks(model: PreTrainedModel) -> nn.ModuleList:
    """Return the model's transformer blocks, from the input side to the output side.

    Raises:
        InvalidInputError: The decoder has no module list of `num_hidden_layers` entries.
    """
    count = getattr(model.config.get_text_config(), "num_hidden_layers", None)
    for module in model.get_decoder().modules():
        if isinstance(module, torch.nn.ModuleList) and len(module) == count:
            return module
    raise InvalidInputError(f"cannot find the transformer blocks of this {model.config.model_type} model")


def resolve_block_indices(model: PreTrainedModel, selected: LayerIndices) -> Sequence[int]:
    """Return the sorted indices of the transformer blocks that `selected` lists, expanding `"all"`.

    Raises:
        InvalidInputError: An index is out of range for this model.
    """
    count = len(get_blocks(model))
    if selected == "all":
        return range(count)
    if max(selected) >= count:
        raise InvalidInputError(
            f"the task adapts block {max(selected)}, but the base model has only {count} blocks"
        )
    return sorted(set(selected))


def find_linear_layers(model: PreTrainedModel, selected: Sequence[int]) -> list[str]:
    """Return the qualified names of the linear layers in the blocks with the given indices.

    Mixture-of-experts routers are skipped: some subclass `Linear` but return a tuple, so they cannot be
    adapted.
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


def select_modules(names: Sequence[str], endings: Sequence[str]) -> list[str]:
    """Return the dotted module names whose last parts are one of `endings`."""
    return [name for name in names if any(f".{name}".endswith(f".{each}") for each in endings)]
