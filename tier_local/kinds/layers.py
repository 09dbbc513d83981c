"""Layers for the models that are trained from scratch, and their export to ONNX."""

import logging
import os
import warnings
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Annotated

import torch
from pydantic import Field
from torch import Tensor, nn

from tier_local.kinds.features import Scale

HiddenSizes = Annotated[tuple[Annotated[int, Field(ge=1, le=8192)], ...], Field(max_length=16)]
ONNX_FILE = "model.onnx"

# The exporter warns about each of torchvision's operators that it cannot register. No model here uses one.
logging.getLogger("torch.onnx._internal.exporter._registration").addFilter(
    lambda record: not record.getMessage().startswith("torchvision is not installed")
)


class Mlp(nn.Sequential):
    """A multilayer perceptron whose outputs start at zero. Without hidden layers, it is a linear model."""

    def __init__(self, inputs: int, hidden_sizes: Sequence[int], outputs: int) -> None:
        super().__init__()
        sizes = (inputs, *hidden_sizes)
        for before, after in pairwise(sizes):
            self.extend([nn.Linear(before, after), nn.GELU()])
        self.append(last := nn.Linear(sizes[-1], outputs))
        nn.init.zeros_(last.weight)
        nn.init.zeros_(last.bias)


class Standardize(nn.Module):
    """Converts the last dimension to z-scores. As part of the model, it lets an export take raw values."""

    def __init__(self, scales: Sequence[Scale]) -> None:
        super().__init__()
        self.mean = nn.Buffer(torch.tensor([scale.mean for scale in scales]))
        self.std = nn.Buffer(torch.tensor([scale.std for scale in scales]))

    def forward(self, values: Tensor) -> Tensor:
        """Return the z-scores."""
        return (values - self.mean) / self.std


class OnnxModule(nn.Module):
    """Runs a file of `save_onnx` in ONNX Runtime."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        # By default it sends telemetry, and this may be a hospital's machine.
        os.environ["ORT_DISABLE_TELEMETRY"] = "1"
        import onnxruntime

        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self._session = onnxruntime.InferenceSession(file, options, providers=["CPUExecutionProvider"])

    def forward(self, inputs: Tensor) -> Tensor:
        """Return the outputs for a batch."""
        return torch.from_numpy(self._session.run(None, {"inputs": inputs.numpy()})[0])


def save_onnx(model: nn.Module, shape: Sequence[int], description: str, folder: Path) -> tuple[str, str]:
    """Export a model to ONNX, and return the result for `ModuleKind.save`.

    Args:
        model: Takes one float32 tensor.
        shape: The shape of one example. The batch size stays variable.
        description: What the inputs and outputs mean, for the model card.
        folder: Receives the file.
    """
    with warnings.catch_warnings():
        # The exporter uses deprecated parts of PyTorch itself.
        warnings.simplefilter("ignore", FutureWarning)
        torch.onnx.export(
            model,
            (torch.zeros(2, *shape),),
            folder / ONNX_FILE,
            input_names=["inputs"],
            output_names=["outputs"],
            dynamic_shapes=({0: "batch"},),
            external_data=False,
            verbose=False,
        )
    usage = f"""{description}

```python
import numpy as np
import onnxruntime

inputs = np.zeros({(1, *shape)}, dtype=np.float32)
(outputs,) = onnxruntime.InferenceSession("{ONNX_FILE}").run(None, {{"inputs": inputs}})
```

ONNX Runtime sends telemetry to its publisher unless `ORT_DISABLE_TELEMETRY=1` is set."""
    return "onnx", usage
