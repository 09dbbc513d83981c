"""An adapter in a model: its values go in and out, and it can be switched off."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from peft import get_peft_model, get_peft_model_state_dict

from contracts.adapter.manifest import FloatArray, Tensors
from tier_local.errors import InvalidInputError

if TYPE_CHECKING:
    from torch import Tensor, nn
    from transformers import PreTrainedModel

_ADAPTER_NAME = "default"
_PROMPT = "prompt_embeddings"
_DORA_MAGNITUDE = ".lora_magnitude_vector."


class AttachedAdapter(ABC):
    """A base model with one adapter in it whose values can be exchanged.

    ``outer`` is what is called with tokens: PEFT's wrapping of the model, or the model itself. ``parameters``
    are what is trained, by the names that they have in a file. No block below ``first_block`` is adapted.
    """

    module: nn.Module
    parameters: dict[str, nn.Parameter]
    first_block: int = 0

    @abstractmethod
    def load(self, tensors: Tensors | None) -> None:
        """Give the adapter these values, which must be finite; None: the base model alone.

        Raises:
            InvalidInputError: they are not this adapter's.
        """

    @abstractmethod
    def extract(self) -> dict[str, FloatArray]:
        """The adapter's values as new arrays, which may be read-only."""

    def _require_matching_shapes(self, tensors: Tensors) -> None:
        """A manifest may say what it likes: nothing but the model knows which tensors its adapter has."""
        shapes = {name: tuple(parameter.shape) for name, parameter in self.parameters.items()}
        if shapes != {name: tensor.shape for name, tensor in tensors.items()}:
            raise InvalidInputError("the task's manifest is not that of its adapter on its base model")


class PeftAdapter(AttachedAdapter):
    """An adapter of PEFT's."""

    def __init__(self, model: PreTrainedModel, peft_config: Any, first_block: int = 0) -> None:
        """Raises InvalidInputError where PEFT refuses the model's modules, or would not save all that is trained."""
        with warnings.catch_warnings():
            # PEFT asks transformers for this by a name that transformers is about to drop.
            warnings.filterwarnings("ignore", message=".*is_gradient_checkpointing", category=FutureWarning)
            # It sees for itself which way round a layer's weights are, and tells that it did.
            warnings.filterwarnings("ignore", message="fan_in_fan_out is set to")
            try:
                self._wrapped: Any = get_peft_model(model, peft_config)
            except ValueError as error:
                raise InvalidInputError(f"the task's adapter does not fit the base model: {error}") from error
        self.outer = self._wrapped
        self.first_block = first_block
        self.parameters = {
            _state_dict_key(name): parameter
            for name, parameter in self.outer.named_parameters()
            if parameter.requires_grad
        }
        saved = get_peft_model_state_dict(self.outer)
        if {name: p.shape for name, p in self.parameters.items()} != {n: t.shape for n, t in saved.items()}:
            raise InvalidInputError("the task's modules do not give an adapter that PEFT saves whole")
        self._disabled = ExitStack()

    def load(self, tensors: Tensors | None) -> None:
        """As in ``AttachedAdapter``."""
        self._disabled.close()
        if tensors is None:
            self._disabled.enter_context(self._wrapped.disable_adapter())
            return
        self._require_matching_shapes(tensors)
        with torch.no_grad():
            for name, parameter in self.parameters.items():
                parameter.copy_(torch.tensor(tensors[name]))

    def extract(self) -> dict[str, FloatArray]:
        """As in ``AttachedAdapter``."""
        return {name: to_numpy(parameter) for name, parameter in self.parameters.items()}


def to_numpy(tensor: Tensor) -> FloatArray:
    """A copy in float32."""
    array: FloatArray = tensor.detach().float().cpu().numpy().astype(np.float32, copy=True)
    return array


def _state_dict_key(name: str) -> str:
    """In the running model PEFT names the adapter between module and weight; in a file it does not."""
    if name == f"prompt_encoder.{_ADAPTER_NAME}.embedding.weight":
        return _PROMPT
    if _DORA_MAGNITUDE in name:
        name = name.removesuffix(".weight")
    return name.replace(f".{_ADAPTER_NAME}.", ".").removesuffix(f".{_ADAPTER_NAME}")
