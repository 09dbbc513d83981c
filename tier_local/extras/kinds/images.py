"""The kind `image-classification`: a small convolutional network, or a pretrained model such as ResNet.

Transformers is imported late, because every script's sandbox imports this module, and few need that.

Shapes: B images, C channels, H height, W width.
"""

import json
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Literal

import numpy as np
import torch
from numpy.typing import NDArray
from PIL import Image
from pydantic import Field
from torch import Tensor, nn

from collegium.common.system.files import atomic_write
from contracts.task.adapter import Adapter
from contracts.task.data import ModuleData
from contracts.task.images import MIN_IMAGE_SIZE, PixelScale
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.disclosure import find_shared_maximum
from tier_local.learning.data.image_scale import apply_scale, describe_scale, parse_scale, propose_size
from tier_local.learning.data.pixels import Pixels
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.export_check import ExportMismatchError
from tier_local.learning.kinds.features import Bins
from tier_local.learning.kinds.layers import PROBABILITIES, Mlp, save_onnx
from tier_local.learning.kinds.module import ArrayExample, Classifier, DraftDefaults, Fields
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.model_files import IMAGE_PROCESSOR_FILE
from tier_local.learning.training.attached_adapter import AttachedAdapter

_AUTO_CLASS = "AutoModelForImageClassification"
_CALL = """processor = transformers.ViTImageProcessorPil.from_pretrained(".")
logits = model(**processor(image, return_tensors="pt")).logits  # with `image` opened by Pillow
probabilities = logits.softmax(dim=-1)"""
IMAGE_COLUMNS = ("image", "pixels", "img", "dicom", "image_path")
_INPUT_COLUMNS = (*IMAGE_COLUMNS, "file_name", "file_path", "path", "file")
_MAX_SCRATCH_SIZE, _PRETRAINED_SIZE, _MAX_SIZE = 64, 224, 512
_MAX_SHARED_CPU_SIZE = 32
"""On a CPU, shared passes of DP-SGD take half the time at 28 pixels, and save none at 64."""
_BRIGHTNESS_BINS = Bins([0.2, 0.4, 0.6, 0.8])


class ImageOptions(PixelScale):
    """Also the side of the square to which images are resized, and 1 for grey or 3 for colour."""

    image_size: Annotated[int, Field(ge=MIN_IMAGE_SIZE, le=_MAX_SIZE)]
    channels: Literal[1, 3]


class _AddStandardizedChannels(nn.Module):
    """Doubles the channels: each image's own z-scores, and its centered pixels.

    Z-scores look alike across scanners with different exposure. They vary most, so training prefers them.
    The pixels remain for tasks in which the brightness itself matters.
    """

    def forward(self, pixels_BCHW: Tensor) -> Tensor:
        centered_BCHW = pixels_BCHW - pixels_BCHW.mean(dim=(1, 2, 3), keepdim=True)
        variance_B111 = centered_BCHW.square().mean(dim=(1, 2, 3), keepdim=True)
        return torch.cat([centered_BCHW / (variance_B111 + 1e-5).sqrt(), pixels_BCHW - 0.5], dim=1)


class ImageClassification(Classifier[ImageOptions]):
    """Predicts one label for an image."""

    options_type = ImageOptions
    base_model = "optional"
    defaults = DraftDefaults(inputs=_INPUT_COLUMNS, learning_rate=1e-3, batch_size=16, epochs=3.0)

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None:
        super().__init__(data, model_folder)
        self._scale = parse_scale(data.options)
        if model_folder is not None:
            self.defaults = replace(self.defaults, learning_rate=1e-4, epochs=1.0)
            try:
                processor = json.loads((model_folder / IMAGE_PROCESSOR_FILE).read_bytes())
            except (OSError, ValueError) as error:
                raise InvalidInputError(f"the base model has no valid {IMAGE_PROCESSOR_FILE}") from error
            self._mean, self._std = processor.get("image_mean", 0.0), processor.get("image_std", 1.0)

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[Fields], model_folder: Path | None) -> Fields:
        """Take size and channels from the base model, or else from the first images."""
        if model_folder is not None:
            config = load_config(model_folder)
            size = getattr(config, "image_size", _PRETRAINED_SIZE)
            return {
                "image_size": size if isinstance(size, int) and size <= _MAX_SIZE else _PRETRAINED_SIZE,
                "channels": getattr(config, "num_channels", 3),
            }
        sizes, channels = [], []
        for row in rows[:100]:
            with suppress(InvalidRecordError):
                values = Pixels.decode(data.inputs[0], row[data.inputs[0]]).values
                sizes.append(max(values.shape[:2]))
                channels.append(1 if values.ndim == 2 else 3)
        return {
            "image_size": propose_size(sizes, _MAX_SCRATCH_SIZE),
            "channels": max(find_shared_maximum(channels), 1),
        }

    def prepare(self, fields: Fields) -> Fields:
        """Store the windowed and resized pixels as a PNG, without the original's metadata."""
        # It names the task's window, so that a task with another one does not train on it.
        return {**fields, self.data.inputs[0]: Pixels(self._read_pixels(fields), self._scale).encode()}

    def parse(self, fields: Fields) -> tuple[NDArray[np.float64], int]:
        """Return the pixels from 0 to 1, `(C, H, W)`, and the label's index."""
        return np.atleast_3d(self._read_pixels(fields)).transpose(2, 0, 1) / 255, self.parse_label(fields)

    def synthesize(self, label: int) -> tuple[NDArray[np.float64], int]:
        """Return a black image."""
        return np.zeros((self.options.channels, self.options.image_size, self.options.image_size)), label

    def build_model(self) -> nn.Module:
        """Return the base model with a new head, or else three convolutional blocks and a linear layer."""
        if self.model_folder is not None:
            from tier_local.extras.kinds.pretrained import load_encoder

            return load_encoder(self.model_folder, _AUTO_CLASS, self.labels)
        model = nn.Sequential(_AddStandardizedChannels())
        for before, after in pairwise((2 * self.options.channels, 16, 32, 64)):
            # Batch statistics differ between hospitals, and average badly (arXiv:1910.00189).
            model.extend([nn.Conv2d(before, after, 3, padding=1), nn.GroupNorm(4, after), nn.ReLU()])
            model.append(nn.MaxPool2d(2, ceil_mode=True))
        features = after * math.ceil(self.options.image_size / 8) ** 2
        return model.extend([nn.Flatten(), Mlp(features, (), len(self.labels))])

    def forward(self, model: nn.Module, inputs: Tensor) -> Tensor:
        """Return the logits, after normalizing the pixels as a base model expects."""
        if self.model_folder is None:
            return super().forward(model, inputs)
        logits: Tensor = model(pixel_values=self._normalize(inputs)).logits
        return logits

    def attach(self, model: nn.Module, adapter: Adapter) -> AttachedAdapter:
        """Train all weights, or a vision transformer's LoRA matrices and head."""
        if self.model_folder is None:
            return super().attach(model, adapter)
        from tier_local.extras.kinds.pretrained import attach_to_encoder

        return attach_to_encoder(model, adapter, self.data.kind)

    def list_per_example_layers(self, model: nn.Module) -> Sequence[nn.Module]:
        """Return the small network's trained layers, none of which mixes images."""
        is_faster = self.options.image_size <= _MAX_SHARED_CPU_SIZE or next(model.parameters()).is_cuda
        layers = model.modules() if self.model_folder is None and is_faster else ()
        return [each for each in layers if isinstance(each, nn.Conv2d | nn.GroupNorm | nn.Linear)]

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of the images' mean brightness."""
        return {"brightness": _BRIGHTNESS_BINS.names}

    def assign_bins(self, example: ArrayExample) -> Sequence[int]:
        """Return the bin of an image's mean brightness."""
        return [_BRIGHTNESS_BINS.assign(float(example.inputs.mean()))]

    def save(self, model: nn.Module, options: ExportOptions, folder: Path) -> tuple[str, str]:
        """Export a pretrained model for PEFT or Transformers, and any other to ONNX."""
        size, channels = self.options.image_size, self.options.channels
        if self.model_folder is None:
            description = "`inputs` holds bilinearly resized pixels from 0 to 1."
            return save_onnx(model, [channels, size, size], description, folder, PROBABILITIES)
        # This processor resizes without cropping, as training did.
        processor = {
            "image_processor_type": "ViTImageProcessor",
            "size": {"height": size, "width": size},
            "resample": Image.Resampling.BILINEAR,
            "do_convert_rgb": channels == 3,
            "image_mean": self._mean,
            "image_std": self._std,
        }
        atomic_write(folder / IMAGE_PROCESSOR_FILE, json.dumps(processor, indent=2).encode())
        from tier_local.extras.kinds.pretrained import save_encoder

        return save_encoder(model, _AUTO_CLASS, _CALL, options, folder)

    def describe_preprocessing(self) -> str:
        """Return the modality, and the code that applies the window."""
        return describe_scale(self._scale)

    def load_export(self, options: ExportOptions, folder: Path) -> nn.Module:
        """Compare a pretrained model's processor with the trainer's preprocessing, and load the model."""
        if self.model_folder is None:
            return super().load_export(options, folder)
        from transformers import ViTImageProcessorPil

        from tier_local.extras.kinds.pretrained import load_exported_encoder

        pixels = np.random.RandomState(0).randint(256, size=(20, 30, self.options.channels), dtype=np.uint8)
        stored = Pixels(pixels.squeeze(), self._scale).encode()
        expected_CHW, _ = self.parse({self.data.inputs[0]: stored, self.data.target: self.labels[0]})
        processor = ViTImageProcessorPil.from_pretrained(folder, local_files_only=True)
        (found_CHW,) = processor(Image.fromarray(pixels.squeeze()), return_tensors="pt").pixel_values
        if not found_CHW.allclose(self._normalize(torch.from_numpy(expected_CHW).float()), atol=1e-4):
            raise ExportMismatchError(folder, "its preprocessing")
        return load_exported_encoder(folder, _AUTO_CLASS, self.model_folder, self.labels)

    def _normalize(self, pixels: Tensor) -> Tensor:
        mean_C11, std_C11 = (torch.tensor(each).to(pixels).view(-1, 1, 1) for each in (self._mean, self._std))
        return (pixels - mean_C11) / std_C11

    def _read_pixels(self, fields: Fields) -> NDArray[np.uint8]:
        (column,), size = self.data.inputs, self.options.image_size
        image = Image.fromarray(apply_scale(column, Pixels.decode(column, fields[column]), self._scale))
        image = image.convert("L" if self.options.channels == 1 else "RGB")
        return np.asarray(image.resize((size, size), Image.Resampling.BILINEAR))
