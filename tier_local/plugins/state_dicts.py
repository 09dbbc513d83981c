"""Conversion between a task's adapter and the state dict that code written for other frameworks expects."""

from typing import Any

import numpy as np
import torch

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tier_local.errors import JobFailedError
from tier_local.training.task_model import ModelLoader


class StateDictConverter:
    """The full `state_dict()` of a task that trains all weights. A PEFT adapter needs no conversion.

    The adapter lacks constant buffers and frozen or tied weights, and for a causal language model it holds
    differences from the base model.
    """

    def __init__(self, kind: ModelLoader[Any], spec: TaskSpec) -> None:
        self._adapter = kind.load_model(spec, torch.device("cpu"), None).adapter

    def to_state_dict(self, adapter: Tensors) -> Tensors:
        """Return the model's state with this adapter. The arrays are valid until the next call."""
        self._adapter.load(adapter)
        return {name: each.numpy() for name, each in self._adapter.module.state_dict().items()}

    def to_adapter(self, state_dict: Tensors) -> Tensors:
        """Return the adapter in a trained state dict.

        Raises:
            JobFailedError: It has other tensors than the model, or changes one that is not federated.
        """
        state, trained = self._adapter.module.state_dict(), self._adapter.parameters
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
        return self._adapter.extract()
