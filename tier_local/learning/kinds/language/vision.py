"""Images in prompts: a vision-language model's processor, and the features of its frozen vision tower.

All images of a task have one size. An image therefore always takes the same tokens, and tokenizing a record
needs no pixels.

Shapes: B batch size, T sequence length.
"""

import copy
import hashlib
import shutil
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from inspect import signature
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from contracts.task.images import ImageSettings
from tier_local.common.devices import upload
from tier_local.common.errors import InvalidInputError, summarize_error
from tier_local.learning.data.image_scale import load_image, store_image
from tier_local.learning.data.pixels import Pixels
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.model_files import IMAGE_PROCESSOR_FILE

FEATURE_CACHE_BYTES = 1 << 30
_PROCESSOR_FILES = (IMAGE_PROCESSOR_FILE, "video_preprocessor_config.json")
"""`AutoProcessor` needs one of these for the video processor that training leaves out."""
_TILING_OPTIONS = ("do_image_splitting", "do_pan_and_scan", "crop_to_patches")
"""With these, a processor cuts an image into tiles, each of which costs as much as the whole."""
_WRAP_TEXTS = (
    "{% set wrapped = namespace(messages=[]) %}{% for message in messages %}"
    "{% if message['content'] is string %}"
    "{% set message = dict(message, content=[{'type': 'text', 'text': message['content']}]) %}{% endif %}"
    "{% set wrapped.messages = wrapped.messages + [message] %}{% endfor %}"
    "{% set messages = wrapped.messages %}"
)
"""Starts a template. Many processors' templates take only lists of content parts."""


def load_processor(model_folder: Path, folder: Path | None = None) -> Any:
    """Load a model's processor, or its copy in another folder. Raises `InvalidInputError` if it has none."""
    from transformers import Idefics3Config
    from transformers.models.auto.processing_auto import PROCESSOR_MAPPING

    config = load_config(model_folder)
    if not hasattr(config, "vision_config") or type(config) not in PROCESSOR_MAPPING:
        raise InvalidInputError(f"{config.model_type} reads no images; use a vision-language model")
    try:
        # SmolVLM2's own class cannot do without videos. It adds nothing else to SmolVLM's.
        published = PROCESSOR_MAPPING[Idefics3Config if config.model_type == "smolvlm" else type(config)]
        # A video processor needs torchvision. Pillow also gives the same pixels at every site.
        parts = [name for name in published.get_attributes() if name != "video_processor"]
        own: Any = type(published.__name__, (published,), {"get_attributes": staticmethod(parts.copy)})
        return own.from_pretrained(
            folder or model_folder, local_files_only=True, trust_remote_code=False, backend="pil"
        )
    except (ImportError, OSError, TypeError, ValueError) as error:
        reason = summarize_error(error)
        raise InvalidInputError(f"the base model's processor cannot be loaded: {reason}") from error


class ImageProcessor:
    """A base model's own processor, set up for a task's images.

    Attributes:
        stock: The Transformers processor, with tiling turned off.
        chat_template: Its template.
        placeholder: The token that the template writes for an image.
        expansion: The text with which the processor replaces that token.
        probe: A synthetic image, in the form in which sites store theirs.

    Raises:
        InvalidInputError: The model has no processor or no chat template for images.
    """

    def __init__(self, folder: Path, settings: ImageSettings) -> None:
        self.folder, self.settings, self.stock = folder, settings, load_processor(folder)
        for option in _TILING_OPTIONS:
            if getattr(self.stock.image_processor, option, False):
                setattr(self.stock.image_processor, option, False)
        template = self.stock.chat_template or self.stock.tokenizer.chat_template
        if not isinstance(template, str):
            raise InvalidInputError("the base model has no chat template, which a task with images needs")
        self.chat_template, self.placeholder = _WRAP_TEXTS + template, str(self.stock.image_token)
        pixels = np.random.RandomState(0).randint(256, size=(8, 8, 3), dtype=np.uint8)
        self.probe = store_image(Pixels(pixels, settings.scale).encode(), settings)

        inputs = self._process(self.probe)
        tokens: list[int] = inputs["input_ids"][0].tolist()
        self.expansion: str = self.stock.tokenizer.decode(tokens, clean_up_tokenization_spaces=False)
        self._image_tokens = {
            name: inputs["input_ids"][marks != 0].unique()
            for name, marks in inputs.items()
            if name.endswith("token_type_ids")
        }

    def load(self, image: str) -> Image.Image:
        """Decode a stored image. Raises `InvalidRecordError` if it was stored for other settings."""
        return load_image(image, self.settings)

    def preprocess(self, image: str) -> dict[str, Tensor]:
        """Return the model's inputs that describe a stored image, such as `pixel_values`."""
        inputs = self._process(image)
        return {
            name: inputs[name]
            for name in inputs.keys() - {"input_ids", "attention_mask", *self._image_tokens}
        }

    def mark_tokens(self, input_ids_BT: Tensor) -> dict[str, Tensor]:
        """Return the model's inputs that tell an image's tokens from text, each int64 `(B, T)`."""
        return {name: torch.isin(input_ids_BT, tokens).long() for name, tokens in self._image_tokens.items()}

    def save(self, chat_template: str, folder: Path) -> None:
        """Write the processor's files, with this template and without tiling."""
        for name in _PROCESSOR_FILES:
            if (self.folder / name).is_file():
                shutil.copyfile(self.folder / name, folder / name)
        processor = copy.copy(self.stock)
        processor.chat_template = chat_template
        processor.save_pretrained(folder)

    def _process(self, image: str) -> Any:
        return self.stock(
            images=self.load(image), text=self.placeholder, add_special_tokens=False, return_tensors="pt"
        )


class _FeatureCache:
    """LRU cache of vision towers' outputs, in main memory."""

    def __init__(self) -> None:
        self._entries: OrderedDict[object, Any] = OrderedDict()
        self._size_bytes = 0

    def get(self, key: object) -> Any:
        if key in self._entries:
            self._entries.move_to_end(key)
        return self._entries.get(key)

    def add(self, key: object, features: Any) -> None:
        self._size_bytes += _count_bytes(features)
        while self._entries and self._size_bytes > FEATURE_CACHE_BYTES:
            self._size_bytes -= _count_bytes(self._entries.popitem(last=False)[1])
        self._entries[key] = features


_FEATURES = _FeatureCache()
"""Belongs to the process, because a simulation's baselines each load the same model anew."""


class VisionTower:
    """Turns a batch's images into inputs of a model. The frozen tower sees each image once, and alone.

    Raises:
        InvalidInputError: The model cannot take precomputed features.
    """

    def __init__(self, model: Any, processor: ImageProcessor, precision: str) -> None:
        if "mm_encoder_outputs" not in signature(model.forward).parameters:
            raise InvalidInputError(f"training on images does not support {model.config.model_type} models")
        self._model, self._processor = model, processor
        self._model_key = (processor.folder, precision, model.device.type)
        # Such as Qwen-VL's grid of patches, from which the decoder computes its positions.
        self._layout = {
            name: each for name, each in processor.preprocess(processor.probe).items() if "pixel" not in name
        }

    def __call__(self, input_ids_BT: Tensor, images: Sequence[str]) -> dict[str, Any]:
        """Return the arguments of the model's `forward` or `generate` for these tokens and their images."""
        from transformers.modeling_outputs import BaseModelOutputWithPooling

        features, device = list(map(self._compute_features, images)), self._model.device
        output = BaseModelOutputWithPooling()
        for name in features[0]:
            output[name] = _concatenate([each[name] for each in features], device)
        inputs = self._processor.mark_tokens(input_ids_BT)
        inputs |= {name: torch.cat([each] * len(images)) for name, each in self._layout.items()}
        return {name: upload(each, device) for name, each in inputs.items()} | {
            "mm_encoder_outputs": {"image": output}
        }

    def _compute_features(self, image: str) -> dict[str, Any]:
        key = (self._model_key, hashlib.sha256(image.encode()).digest())
        features: dict[str, Any] | None = _FEATURES.get(key)
        if features is None:
            model = self._model
            # Training cannot use tensors that an evaluation has created in inference mode.
            with torch.inference_mode(False), torch.no_grad():
                inputs = {
                    name: upload(each.to(model.dtype) if each.is_floating_point() else each, model.device)
                    for name, each in self._processor.preprocess(image).items()
                }
                output = model.base_model.get_image_features(**inputs, return_dict=True)
                # The decoder reads only the projected features.
                names = output.keys() - {"last_hidden_state", "hidden_states", "attentions"}
                features = {name: _concatenate([output[name]], torch.device("cpu")) for name in sorted(names)}
            _FEATURES.add(key, features)
        return features


def _concatenate(parts: Sequence[Any], device: torch.device) -> Any:
    """Join one output for several images. It is a batch, a list by image, or such lists by layer."""
    if isinstance(parts[0], Tensor):
        return torch.cat(list(parts)).to(device)
    if isinstance(parts[0][0], Tensor):
        return [each.to(device) for each in chain(*parts)]
    return [_concatenate(layer, device) for layer in zip(*parts, strict=True)]


def _count_bytes(features: dict[str, Any]) -> int:
    def walk(value: Any) -> Iterator[int]:
        yield from [value.nbytes] if isinstance(value, Tensor) else chain(*map(walk, value))

    return sum(walk(features.values()))
