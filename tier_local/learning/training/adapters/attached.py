"""Adapters that are attached to a model: loading, extracting and disabling their weights."""

import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import numpy as np
import torch
from peft import get_peft_model, get_peft_model_state_dict
from torch import Tensor, nn
from transformers import PreTrainedModel

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task.peft_config import PEFT_PROMPT
from tier_local.common.errors import InvalidInputError, JobFailedError

_ADAPTER_NAME = "default"
_DORA_MAGNITUDE = ".lora_magnitude_vector."


@contextmanager
def ignore_peft_warnings() -> Iterator[None]:
    """Suppress the warnings that PEFT gives when it wraps a model, and that ask nothing of a user."""
    with warnings.catch_warnings():
        # PEFT still uses this deprecated attribute of Transformers.
        warnings.filterwarnings("ignore", message=".*is_gradient_checkpointing", category=FutureWarning)
        # PEFT detects transposed weights (Conv1D) itself, and warns that it did.
        warnings.filterwarnings("ignore", message="fan_in_fan_out is set to")
        # LoRA on a tied head is meant to leave the embeddings alone, and an export unties them.
        warnings.filterwarnings("ignore", message="Model (has|with) `tie_word_embeddings=True`")
        warnings.filterwarnings("ignore", message="Input and output embeddings are no longer tied")
        yield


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
        return {name: to_numpy(parameter) for name, parameter in self.parameters.items()}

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
                parameter.copy_(torch.tensor(tensors[name]))

    def _require_matching_shapes(self, tensors: Tensors) -> None:
        """Check the tensors against the model itself, because a task's manifest is untrusted."""
        shapes = {name: tuple(parameter.shape) for name, parameter in self.parameters.items()}
        if shapes != {name: tensor.shape for name, tensor in tensors.items()}:
            raise InvalidInputError(
                "the task's manifest does not match its adapter configuration and base model"
            )


class PeftAdapter(AttachedAdapter):
    """An adapter implemented by PEFT.

    Args:
        model: The base model. Modified in place.
        peft_config: A `peft.PeftConfig`.
        first_block: Index of the lowest adapted transformer block.

    Raises:
        InvalidInputError: PEFT rejects the target modules, or would not save every trainable parameter.
    """

    def __init__(self, model: PreTrainedModel, peft_config: Any, first_block: int = 0) -> None:
        with ignore_peft_warnings():
            try:
                self._wrapped: Any = get_peft_model(model, peft_config)
            except ValueError as error:
                raise InvalidInputError(f"the task's adapter does not fit the base model: {error}") from error
        self.module = self._wrapped
        self.first_block = first_block
        self.parameters = self._name_parameters()
        self._disabled = ExitStack()
        self._frozen: list[nn.Parameter] = []

    def freeze(self, suffix: str) -> None:
        """Stop training the parameters whose names end in `suffix`. They stay in the adapter's file."""
        self._frozen = [each for name, each in self.parameters.items() if name.endswith(suffix)]
        self._enable()

    def _enable(self) -> None:
        self._disabled.close()
        # PEFT makes all of an adapter trainable when it enables it.
        for parameter in self._frozen:
            parameter.requires_grad_(False)

    def _name_parameters(self) -> dict[str, nn.Parameter]:
        parameters = {
            _state_dict_key(name): parameter
            for name, parameter in self.module.named_parameters()
            if parameter.requires_grad
        }
        saved = get_peft_model_state_dict(self.module, save_embedding_layers=False)
        if {name: p.shape for name, p in parameters.items()} != {n: t.shape for n, t in saved.items()}:
            raise InvalidInputError(
                "PEFT cannot save all trainable parameters for the task's target_modules; choose other "
                "modules"
            )
        return parameters

    def load(self, tensors: Tensors | None) -> None:
        """Copy `tensors` into the adapter's parameters and enable it, or disable the adapter if None.

        Raises:
            InvalidInputError: The tensors' names or shapes differ from the adapter's parameters.
        """
        self._enable()
        if tensors is None:
            self._disabled.enter_context(self._wrapped.disable_adapter())
            return
        self._assign(tensors)


def to_numpy(tensor: Tensor) -> FloatArray:
    """Copy a tensor to a float32 NumPy array."""
    array: FloatArray = tensor.detach().float().cpu().numpy().astype(np.float32, copy=True)
    return array


def _state_dict_key(name: str) -> str:
    """Convert a parameter name to its key in an adapter file, which omits PEFT's adapter name."""
    if name == f"prompt_encoder.{_ADAPTER_NAME}.embedding.weight":
        return PEFT_PROMPT
    name = name.replace(".modules_to_save.", ".")
    if _DORA_MAGNITUDE in name:
        name = name.removesuffix(".weight")
    return name.replace(f".{_ADAPTER_NAME}.", ".").removesuffix(f".{_ADAPTER_NAME}")
