"""Layers for the models that are trained from scratch, and their export to ONNX."""

import logging
import os
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

import torch
from numpy.typing import NDArray
from pydantic import Field
from torch import Tensor, nn

from tier_local.learning.kinds.features import Scale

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

    def run(self, feed: Mapping[str, NDArray[Any]]) -> Tensor:
        """Return the file's output for named inputs."""
        return torch.from_numpy(self._session.run(None, feed)[0])

    def forward(self, inputs: Tensor) -> Tensor:
        """Return the outputs for a batch; for probabilities their logarithms, which are logits."""
        outputs = self.run({"inputs": inputs.numpy()})
        return outputs.log() if self._session.get_outputs()[0].name == PROBABILITIES.name else outputs


@dataclass(frozen=True)
class OnnxOutput:
    """The output of an ONNX file: its name, what it holds, and the layer that computes it from a model's."""

    name: str
    description: str
    layer: nn.Module


PROBABILITIES = OnnxOutput("probabilities", "each label's probability", nn.Softmax(dim=1))
PREDICTIONS = OnnxOutput("outputs", "the predictions", nn.Identity())


def save_onnx(
    model: nn.Module,
    shape: Sequence[int],
    description: str,
    folder: Path,
    output: OnnxOutput = PREDICTIONS,
    feed: str | None = None,
) -> tuple[str, str]:
    """Export a model to ONNX, and return the result for `ModuleKind.save`.

    Args:
        model: Takes one float32 tensor.
        shape: The shape of one example. The batch size stays variable.
        description: What the inputs mean, for the model card.
        folder: Receives the file.
        output: What the file returns.
        feed: Python source for the inputs in the card's example. Default: zeros.
    """
    with warnings.catch_warnings():
        # The exporter uses deprecated parts of PyTorch itself.
        warnings.simplefilter("ignore", FutureWarning)
        torch.onnx.export(
            nn.Sequential(model, output.layer).eval(),
            (torch.zeros(2, *shape),),
            folder / ONNX_FILE,
            input_names=["inputs"],
            output_names=[output.name],
            opset_version=20,
            dynamic_shapes=({0: "batch"},),
            external_data=False,
            verbose=False,
        )
    feed = feed or f'{{"inputs": np.zeros({(1, *shape)}, dtype=np.float32)}}'
    usage = f"""{description}

`{output.name}` holds {output.description}.

```python
import numpy as np
import onnxruntime

feed = {feed}
({output.name},) = onnxruntime.InferenceSession("{ONNX_FILE}").run(None, feed)
```

ONNX Runtime sends telemetry to its publisher unless `ORT_DISABLE_TELEMETRY=1` is set."""
    return "onnx", usage
