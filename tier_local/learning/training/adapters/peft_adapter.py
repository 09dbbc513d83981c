"""The base class of the methods that PEFT implements."""

import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from peft import get_peft_model, get_peft_model_state_dict
from torch import nn
from transformers import PreTrainedModel

from contracts.adapter.manifest import Tensors
from contracts.task.peft_config import PEFT_PROMPT
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.attached_adapter import AttachedAdapter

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


def _state_dict_key(name: str) -> str:
    """Convert a parameter name to its key in an adapter file, which omits PEFT's adapter name."""
    if name == f"prompt_encoder.{_ADAPTER_NAME}.embedding.weight":
        return PEFT_PROMPT
    name = name.replace(".modules_to_save.", ".")
    if _DORA_MAGNITUDE in name:
        name = name.removesuffix(".weight")
    return name.replace(f".{_ADAPTER_NAME}.", ".").removesuffix(f".{_ADAPTER_NAME}")
