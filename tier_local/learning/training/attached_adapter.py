"""Adapters that are attached to a model: loading, extracting and disabling their weights.

Unlike `adapters`, this module imports neither Transformers nor PEFT. Those take two thirds of the start of a
plugin's sandbox, and most plugins do not use them.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping

import numpy as np
import torch
from torch import Tensor, nn

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task.label_shares import LABEL_SHARES, MIN_SHARE
from tier_local.common.devices import upload
from tier_local.common.errors import InvalidInputError, JobFailedError

_DOWNLOAD_VALUES = 1 << 26
_STATISTICS = ("running_mean", "running_var")


class AttachedAdapter(ABC):
    """A base model with one adapter whose weights can be swapped.

    Attributes:
        module: The module to call with input ids: the PEFT wrapper, or the model itself.
        parameters: The adapter's parameters, by their names in an adapter file.
        first_block: Index of the lowest adapted transformer block.
    """

    module: nn.Module
    parameters: dict[str, nn.Parameter]
    first_block: int = 0

    @abstractmethod
    def load(self, tensors: Tensors | None) -> None:
        """Load weights into the adapter, or disable it.

        Args:
            tensors: Finite float32 arrays by name, or None to run the plain base model.

        Raises:
            InvalidInputError: The names or shapes differ from the adapter's.
        """

    def extract(self) -> dict[str, FloatArray]:
        """Return a copy of the adapter's weights as float32 arrays, which may be read-only."""
        return download(self.parameters)

    def list_trainable(self) -> list[nn.Parameter]:
        """Return the parameters that get a gradient: neither frozen matrices nor running statistics."""
        return [each for each in self.parameters.values() if each.requires_grad]

    def to_state_dict(self, tensors: Tensors) -> Tensors:
        """Return the module's full `state_dict()` with this adapter, as code for other frameworks expects it.

        For a task that trains all weights, on the CPU. Its adapter lacks constant buffers and frozen or tied
        weights, and for a causal language model holds differences. The arrays are valid until the next call.
        """
        self.load(tensors)
        return {name: each.numpy() for name, each in self.module.state_dict().items()}

    def from_state_dict(self, state_dict: Tensors) -> Tensors:
        """Return the adapter in a trained state dict.

        Raises:
            JobFailedError: It has other tensors than the model, or changes one that is not federated.
        """
        state, trained = self.module.state_dict(), self.parameters
        if wrong := (trained.keys() - state_dict.keys()) | (state_dict.keys() - state.keys()):
            raise JobFailedError(f"the trainer's model and the task's differ in the tensor {min(wrong)}")
        federated = {each.data_ptr() for each in trained.values()}
        for name, values in state_dict.items():
            tensor = state[name]
            if (values.shape or (1,)) != (tensor.shape or (1,)):
                raise JobFailedError(f"the trainer's model and the task's differ in the shape of {name}")
            if tensor.data_ptr() in federated:
                tensor.copy_(torch.tensor(values))
            # Integers are counters, such as that of batch normalization.
            elif tensor.is_floating_point() and not np.allclose(values, tensor.numpy()):
                raise JobFailedError(f"the trainer changed {name}, which the task does not train")
        return self.extract()

    def _assign(self, tensors: Tensors) -> None:
        self._require_matching_shapes(tensors)
        with torch.no_grad():
            for name, parameter in self.parameters.items():
                parameter.copy_(upload(torch.tensor(tensors[name]), parameter.device))

    def _require_matching_shapes(self, tensors: Tensors) -> None:
        """Check the tensors against the model itself, because a task's manifest is untrusted."""
        shapes = {name: tuple(parameter.shape) for name, parameter in self.parameters.items()}
        if shapes != {name: tensor.shape for name, tensor in tensors.items()}:
            raise InvalidInputError(
                "the task's manifest does not match its adapter configuration and base model"
            )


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


class WeightsWithShares(ModuleWeights):
    """A classifier's weights, and the frequencies of the labels for which it predicts.

    The frequencies get no gradient. Loading adds their logarithms to the logits' bias.
    """

    def __init__(self, module: nn.Module, bias: Tensor) -> None:
        self._bias, self._shares = bias, torch.full_like(bias.detach(), 1 / len(bias))
        module.register_buffer(LABEL_SHARES, self._shares)
        super().__init__(module)
        self._bias_name = next(name for name, each in self.parameters.items() if each is bias)
        self.parameters[LABEL_SHARES] = getattr(module, LABEL_SHARES)
        self._untrained = self.extract()

    def load(self, tensors: Tensors | None) -> None:
        """Copy `tensors` into the module, and shift its logits to their frequencies."""
        super().load(tensors)
        self._bias.data += self._compute_offsets()

    def extract(self) -> dict[str, FloatArray]:
        """Return a float32 copy of the weights, without that shift."""
        tensors = super().extract()
        if LABEL_SHARES in tensors:
            tensors[self._bias_name] = to_numpy(self._bias - self._compute_offsets())
        return tensors

    def _compute_offsets(self) -> Tensor:
        return (len(self._shares) * self._shares.clamp(MIN_SHARE, 1)).log()


def download(tensors: Mapping[str, Tensor]) -> dict[str, FloatArray]:
    """Copy tensors to float32 NumPy arrays. Unless they are huge, the host waits for a GPU only once."""
    sizes = [each.numel() for each in tensors.values()]
    if sum(sizes) > _DOWNLOAD_VALUES or not all(each.is_cuda for each in tensors.values()):
        return {name: to_numpy(each) for name, each in tensors.items()}
    parts = (
        torch.cat([each.detach().float().flatten() for each in tensors.values()])
        .cpu()
        .split_with_sizes(sizes)
    )
    return {
        name: part.view(each.shape).numpy() for (name, each), part in zip(tensors.items(), parts, strict=True)
    }


def to_numpy(tensor: Tensor) -> FloatArray:
    """Copy a tensor to a float32 NumPy array."""
    array: FloatArray = tensor.detach().float().cpu().numpy().astype(np.float32, copy=True)
    return array
