"""Full fine-tuning: all weights are trained; an adapter's file has their differences to the base model.

The differences are float32, as the weights are while they are trained. Float16 would halve the file, but its
steps are 6e-8 at the least: a round changes many weights by less than that, and all of it would be lost.

A weight that the model uses twice (tied embeddings) is one tensor. The base weights are not held: they are
the pages of the model's file, and are read again for each difference. Nor are the differences: one after the
other goes into a file.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import torch

from contracts.adapter.manifest import FloatArray, Tensors
from tier_local.files import mmap_chunks
from tier_local.training.adapters.attached import AttachedAdapter
from tier_local.training.language_model import load_model_as_stored

if TYPE_CHECKING:
    from transformers import PreTrainedModel


class FullWeights(AttachedAdapter):
    """No adapter beside the weights, but the weights themselves."""

    def __init__(self, model: PreTrainedModel, base: PreTrainedModel) -> None:
        """``base`` is another copy of the model, which stays as it is."""
        self.outer = model
        self.parameters = dict(model.named_parameters())
        self._base = dict(base.named_parameters())
        model.requires_grad_(True)

    def load(self, tensors: Tensors | None) -> None:
        """As in ``AttachedAdapter``."""
        if tensors is not None:
            self._require_matching_shapes(tensors)
        with torch.no_grad():
            for name, parameter in self.parameters.items():
                parameter.copy_(self._base[name])
                if tensors is not None:
                    parameter.add_(torch.tensor(tensors[name]).to(parameter.device))

    def extract(self) -> dict[str, FloatArray]:
        """As in ``AttachedAdapter``. A difference is rounded; the model goes on with what its file says."""
        values = np.frombuffer(mmap_chunks(map(self._difference, self.parameters)), dtype=np.float32)
        tensors: dict[str, FloatArray] = {}
        for name, parameter in self.parameters.items():
            own, values = np.split(values, [parameter.numel()])
            tensors[name] = own.reshape(parameter.shape)
        self.load(tensors)
        return tensors

    def _difference(self, name: str) -> memoryview:
        difference = self.parameters[name].detach().cpu() - self._base[name].detach()
        return memoryview(difference.float().flatten().numpy())


def attach(model: PreTrainedModel) -> FullWeights:
    """Make all weights of ``model``, which was loaded from a folder, trainable."""
    return FullWeights(model, load_model_as_stored(Path(model.name_or_path)))
