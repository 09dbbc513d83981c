"""Decoding an image's pixels, with what their values mean and no other metadata."""

import base64
import io
import math
import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray
from PIL import Image, ImageOps
from PIL.PngImagePlugin import PngInfo
from pydantic import ValidationError

from contracts.task.images import IntensityWindow, PixelScale
from tier_local.learning.data.cells import parse_cell
from tier_local.learning.data.records import InvalidRecordError

MAX_PIXELS = 8192 * 8192
_FORMATS = ("PNG", "JPEG", "TIFF", "BMP", "WEBP")
_PNG_KEY, _TIFF_TAG = "collegium", 65000
_SIGMOID_TAG = 65001


@dataclass(frozen=True)
class Pixels:
    """A decoded image.

    Attributes:
        values: float32 `(H, W)` if they need a window, and otherwise uint8 `(H, W)` or `(H, W, 3)`.
        scale: Their meaning. With uint8 values, its window has been applied.
        is_sigmoid: Whether the file's own window is DICOM's function `SIGMOID`.
    """

    values: NDArray[Any]
    scale: PixelScale = field(default_factory=PixelScale)
    is_sigmoid: bool = False

    @classmethod
    def decode(cls, column: str, cell: Any) -> Self:
        """Decode an image file in base64, a square of grey bytes in hex, or rows of pixels from 0 to 255.

        Raises:
            InvalidRecordError: The cell is none of these.
        """
        if isinstance(cell, dict):
            # The layout of Hugging Face's Parquet files.
            cell = cell.get("bytes")
        # A decoder can raise anything for a damaged file, and its message could quote the record.
        with suppress(Exception):
            if isinstance(cell, str) and re.fullmatch("[0-9a-fA-F]+", cell):
                grey = np.frombuffer(bytes.fromhex(cell), np.uint8)
                return cls(grey.reshape(2 * [math.isqrt(grey.size)]))
            if isinstance(cell, str) and not cell.startswith("["):
                return cls._open(base64.b64decode(cell.rpartition("base64,")[2]))
            values = np.array(parse_cell(cell), dtype=np.float64).squeeze()
            if values.ndim > 1 and values.size and np.array_equal(values, values.clip(0, 255).round()):
                return cls(_to_array(Image.fromarray(values.astype(np.uint8))))
        raise InvalidRecordError(
            column, f"not one image in DICOM, {', '.join(_FORMATS)}, or rows of pixels from 0 to 255"
        )

    @classmethod
    def _open(cls, data: bytes) -> Self:
        file = Image.open(io.BytesIO(data), formats=_FORMATS)
        if file.format == "TIFF" and getattr(file, "n_frames", 1) > 1:
            raise ValueError("a stack of slices")
        note, scale = getattr(file, "tag_v2", {}).get(_TIFF_TAG, file.info.get(_PNG_KEY, "{}")), PixelScale()
        # Other programs may use the same private tag.
        with suppress(ValidationError):
            scale = PixelScale.model_validate_json(note)
        return cls(
            _to_array(ImageOps.exif_transpose(file)),
            scale,
            getattr(file, "tag_v2", {}).get(_SIGMOID_TAG) == "SIGMOID",
        )

    @property
    def needs_window(self) -> bool:
        """Whether the values are measurements, and not yet grey levels or colours."""
        return bool(self.values.dtype != np.uint8)

    def encode(self) -> str:
        """Return a file in base64 for `decode`: a float32 TIFF if the values need a window, or else a PNG."""
        image, file = Image.fromarray(self.values), io.BytesIO()
        note = self.scale.model_dump_json(exclude_none=True)
        if self.needs_window:
            image.save(
                file,
                "TIFF",
                tiffinfo={_TIFF_TAG: note} | ({_SIGMOID_TAG: "SIGMOID"} if self.is_sigmoid else {}),
            )
        else:
            (info := PngInfo()).add_text(_PNG_KEY, note)
            image.save(file, "PNG", pnginfo=None if self.scale == PixelScale() else info)
        return base64.b64encode(file.getvalue()).decode()


def apply_window(
    values: NDArray[Any], window: IntensityWindow, *, is_sigmoid: bool = False
) -> NDArray[np.uint8]:
    """Return grey levels from 0 to 255, by DICOM's function `LINEAR_EXACT` or `SIGMOID`."""
    linear = (values - window.low) / window.width
    shares = (1 + np.tanh(2 * linear - 1)) / 2 if is_sigmoid else linear.clip(0, 1)
    grey: NDArray[np.uint8] = (255 * shares).round().astype("u1")
    return grey


def _to_array(image: Image.Image) -> NDArray[Any]:
    if image.mode.startswith(("I", "F")):
        return np.asarray_chkfinite(image, dtype=np.float32)
    return np.asarray(image.convert("L" if image.mode in ("1", "L", "LA") else "RGB"))
