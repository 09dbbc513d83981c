"""Full fine-tuning: all weights are trained, and the adapter file holds their deltas to the base model.

Deltas are float32, like the weights during training. Float16 would halve the file, but its smallest step is
6e-8, and a round changes many weights by less than that.

Tied weights are stored once. To save memory, the base weights stay memory-mapped from the model file, and
deltas are written to a temporary file one tensor at a time.
"""

from pathlib import Path

import numpy as np
import torch
from transformers import PreTrainedModel

from contracts.adapter.manifest import FloatArray, Tensors
from tier_local.common.files import mmap_chunks
from tier_local.learning.models.language_model import load_model_as_stored
from tier_local.learning.training.attached_adapter import AttachedAdapter


class FullWeights(AttachedAdapter):
    """All weights of a model, presented as an adapter of deltas.

    Args:
        model: The model to train, loaded from a local folder. Its parameters are made trainable.
    """

    def __init__(self, model: PreTrainedModel) -> None:
        self.module = model
        self.parameters = dict(model.named_parameters())
        self._base = dict(load_model_as_stored(Path(model.name_or_path)).named_parameters())
        model.requires_grad_(True)

    def load(self, tensors: Tensors | None) -> None:
        """Set the weights to the base weights plus `tensors`, or to the base weights if None.

        Raises:
            InvalidInputError: The tensors' names or shapes differ from the model's parameters.
        """
        if tensors is not None:
            self._require_matching_shapes(tensors)
        with torch.no_grad():
            for name, parameter in self.parameters.items():
                parameter.copy_(self._base[name])
                if tensors is not None:
                    parameter.add_(torch.tensor(tensors[name]).to(parameter.device))

    def extract(self) -> dict[str, FloatArray]:
        """Return each weight's difference from the base model, as read-only float32 arrays in a temp file.

        Also resets the model to the base weights plus these differences, so that it matches their rounding.
        """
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
