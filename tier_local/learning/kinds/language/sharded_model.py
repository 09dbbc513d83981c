"""A causal language model whose frozen blocks are sharded over the ranks of a site (FSDP)."""

from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

import torch
from torch import distributed
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from transformers import PreTrainedModel

from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.kinds.language.sizing import PassLimits, follow_task
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.decoder import get_decoder
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.task_model import ShardedModel


class ShardedCausalLmModel(CausalLmModel, ShardedModel[Example]):
    """One rank's model. The adapter, the embeddings and the LM head are replicated."""

    # FSDP gathers the shards in hooks on the whole decoder.
    _calls_blocks_directly = False

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # The trial of packing may have abandoned a forward pass.
        self._root.reset_iter_state()

    def _load(self, folder: Path, compute: ComputeOptions) -> tuple[PreTrainedModel, AttachedAdapter]:
        # `fully_shard` moves one block at a time, so the device never holds the whole model.
        model, adapter = super()._load(folder, replace(compute, device=torch.device("cpu")))
        device = compute.device
        blocks, mesh = get_blocks(model), init_device_mesh(device.type, (distributed.get_world_size(),))
        sharded = {each for each in blocks.parameters() if each.ndim and not each.requires_grad}
        replicated = set(adapter.module.parameters()) - sharded
        for tensor in chain(replicated, adapter.module.buffers()):
            tensor.data = tensor.data.to(device)
        del sharded
        for block in blocks:
            fully_shard(block, mesh=mesh, reshard_after_forward=True, ignored_params=replicated)
        self._root: Any = fully_shard(get_decoder(model), mesh=mesh, ignored_params=replicated)
        # Skipping the blocks below the adapter would leave the other ranks waiting for this one's shards.
        adapter.first_block = 0
        self.lowest_block = blocks[0]
        return model, adapter

    def _select_limits(self, model: PreTrainedModel, folder: Path, compute: ComputeOptions) -> PassLimits:
        # A rank cannot repeat a pass that has run out of memory, so it relies on no estimate.
        return follow_task(self._spec, compute, can_checkpoint=False)

    def run_dummy_pass(self) -> None:
        """Run two tokens through the decoder."""
        self._model.hidden_states(torch.ones((1, 2), dtype=torch.long))
