"""The trainable state of any PyTorch module, presented as an adapter."""

import numpy as np
from torch import nn

from contracts.adapter.manifest import FloatArray, Tensors
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.adapters.attached import AttachedAdapter

_STATISTICS = ("running_mean", "running_var")


class ModuleWeights(AttachedAdapter):
    """A module's trainable parameters, and the running statistics of its trainable batch normalization.

    The file holds the values themselves, so sites need not agree on a random initialization. Other buffers
    and frozen parameters are constants, and are not exchanged.

    Raises:
        InvalidInputError: The module has nothing to train.
    """

    def __init__(self, module: nn.Module) -> None:
        self.module = module
        self.parameters = {name: each for name, each in module.named_parameters() if each.requires_grad}
        if not self.parameters:
            raise InvalidInputError("the task's model has no trainable parameter")
        for parameter in self.parameters.values():
            # An adapter file has no scalars.
            parameter.data = parameter.data.reshape(parameter.shape or (1,))
        self.batch_norms: list[nn.Module] = []
        for name, layer in module.named_modules():
            is_trained = all(each.requires_grad for each in layer.parameters())
            if getattr(layer, "track_running_stats", False) and is_trained:
                self.batch_norms.append(layer)
                # They never get a gradient, so the optimizer skips them, but checkpoints include them.
                self.parameters |= {f"{name}.{each}": getattr(layer, each) for each in _STATISTICS}
        self._untrained = self.extract()

    def load(self, tensors: Tensors | None) -> None:
        """Copy `tensors` into the module, or restore its untrained weights if None.

        Raises:
            InvalidInputError: The tensors' names or shapes differ from the module's.
        """
        self._assign(self._untrained if tensors is None else tensors)
        for layer in self.batch_norms:
            # Noise or quantization can make a variance negative.
            layer.get_buffer("running_var").abs_()

    def extract(self) -> dict[str, FloatArray]:
        """Return a float32 copy of the weights."""
        tensors = super().extract()
        for name, values in tensors.items():
            if name.endswith(_STATISTICS):
                # A diverging example must not fail the job, which would reveal that it exists.
                np.nan_to_num(values, copy=False, nan=1, posinf=1, neginf=1)
        return tensors
