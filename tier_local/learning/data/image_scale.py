"""The data dictionary of an image task: proposing its window, unit and modality, and applying them."""

import hashlib
import json
import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image
from pydantic import ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.dictionary import Column
from contracts.task.images import MIN_IMAGE_SIZE, ImageSettings, IntensityWindow, PixelScale
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.dictionary import CellReader, Finding
from tier_local.learning.data.disclosure import MIN_PATIENTS, find_shared_maximum
from tier_local.learning.data.mapping import ColumnMapping
from tier_local.learning.data.pixels import Pixels, apply_window
from tier_local.learning.data.records import InvalidRecordError, sample_evenly

IMAGE_KINDS = ("image-classification", "script-images")
_RADIOGRAPHS = {"CR", "DX", "RG"}
_AIR_HU = -1000
_SAMPLE_IMAGES = 200
_SIZE_STEP = 8
_MIN_VISIBLE = 0.005
"""An image is blank unless this share of its pixels is neither black nor white."""
_NEARLY_BLACK = 16
"""The brightest grey of 12-bit values in a window for 16 bits."""
_CONVERSION_KEYS = {"unit", "factor", "offset"}
_CHOOSE = """--option 'window={"center": C, "width": W}'"""
_READ_DICOM = """```python
import numpy as np
import pydicom
from PIL import Image

file = pydicom.dcmread(path)
values = pydicom.pixels.apply_modality_lut(file.pixel_array, file)
center, width = {window}
image = Image.fromarray((255 * ((values - center) / width + 0.5).clip(0, 1)).round().astype(np.uint8))
```"""


def parse_scale(options: Mapping[str, Any]) -> PixelScale:
    """Return what a task's `data.options` declare. Raises `InvalidInputError`."""
    declared = {key: options[key] for key in PixelScale.model_fields if key in options}
    try:
        return PixelScale.model_validate_json(json.dumps(declared))
    except ValidationError as error:
        raise InvalidInputError(f"data/options: {describe_validation_error(error)}") from None


def apply_scale(column: str, pixels: Pixels, task: PixelScale) -> NDArray[np.uint8]:
    """Return an image's grey levels or colours. Raises `InvalidRecordError` if it contradicts the task."""
    if finding := _compare(pixels, task):
        raise InvalidRecordError(column, f"its pixels {explain_finding(finding, task)}")
    window = pixels.scale.window if task.window == "header" else task.window
    return (
        apply_window(pixels.values, window, is_sigmoid=pixels.is_sigmoid and task.window == "header")
        if pixels.needs_window and isinstance(window, IntensityWindow)
        else pixels.values
    )


def describe_scale(scale: PixelScale) -> str:
    """Return Markdown for a model card: the modality, and the code that applies the window."""
    text = f"The model is for images of the modality {scale.modality}. " if scale.modality else ""
    if isinstance(scale.window, IntensityWindow):
        text += f"Before resizing, apply the window of {scale.window} {scale.unit or ''}".strip()
        window = f"{scale.window.center}, {scale.window.width}"
    elif scale.window:
        text += "Before resizing an image with more than 8 bits, apply its own first window"
        window = "np.ravel(file.WindowCenter)[0], np.ravel(file.WindowWidth)[0]"
    else:
        return f"{text}Images must have 8 bits per channel."
    code = _READ_DICOM.format(window=window)
    files = "a `MONOCHROME2` DICOM file" + (" whose `VOILUTFunction` is linear" * (scale.window == "header"))
    return f"{text}. `collegium predict` does that itself. For {files}:\n\n{code}"


def store_image(file: str, task: ImageSettings) -> str:
    """Window and resize an image file in base64, and return a PNG without the original's metadata.

    The result is a data URL (RFC 2397). Its parameter `original` is a digest of the original pixels, by which
    a withdrawn image is recognized under any settings.

    Raises:
        InvalidRecordError: It is no image, or contradicts the task.
    """
    pixels = Pixels.decode("image", file)
    # An identifier in hexadecimal decodes to a few pixels.
    if min(pixels.values.shape[:2]) < MIN_IMAGE_SIZE:
        raise InvalidRecordError("image", f"not an image of at least {MIN_IMAGE_SIZE} pixels on each side")
    if finding := _compare(pixels, task):
        # The remedy would be a mapping, which needs a task with columns.
        cause = explain_finding(finding, task).partition(";")[0]
        raise InvalidRecordError("image", f"its pixels {cause}; export them as the task's data.image says")
    if _is_blank(values := apply_scale("image", pixels, task)) and pixels.needs_window:
        raise InvalidRecordError("image", "nearly all black or white in the task's window")
    # Without a window, black on white may be a scanned form or an ECG.
    if values.max() <= _NEARLY_BLACK or values.min() == 255:
        raise InvalidRecordError("image", "all black or white; export it with 8 bits and no transparency")
    resized = Image.fromarray(values).resize((task.image_size, task.image_size), Image.Resampling.BILINEAR)
    original = hashlib.sha256(pixels.values.tobytes()).hexdigest()
    return f"data:image/png;original={original};base64,{Pixels(np.asarray(resized), task.scale).encode()}"


def load_image(stored: str, task: ImageSettings) -> Image.Image:
    """Return the result of `store_image` in RGB. Raises `InvalidRecordError` if it was for another task."""
    image = Image.fromarray(apply_scale("image", Pixels.decode("image", stored), task))
    if image.size != (task.image_size, task.image_size):
        raise InvalidRecordError("image", "was stored in another size; register the original files again")
    return image.convert("RGB")


def _compare(pixels: Pixels, task: PixelScale) -> Finding | None:
    own = pixels.scale
    if len(modalities := {own.modality, task.modality} - {None}) > 1 and not modalities <= _RADIOGRAPHS:
        return Finding.OTHER_MODALITY
    if not pixels.needs_window:
        if own.window:
            return None if (own.window, own.unit) == (task.window, task.unit) else Finding.OTHER_WINDOW
        return Finding.EIGHT_BITS if isinstance(task.window, IntensityWindow) else None
    if isinstance(task.window, IntensityWindow):
        return None if own.unit == task.unit else Finding.OTHER_UNIT
    return None if task.window and isinstance(own.window, IntensityWindow) else Finding.NO_WINDOW


def _is_blank(grey: NDArray[np.uint8]) -> bool:
    return bool(((grey > _NEARLY_BLACK) & (grey < 255)).mean() < _MIN_VISIBLE)


def explain_finding(finding: Finding, task: PixelScale) -> str:
    """Return the cause and the remedy, as the rest of a sentence about some values."""
    window = f"the task's window of {task.window} {task.unit or ''}".strip()
    match finding:
        case Finding.OTHER_MODALITY:
            return f"are of another modality than {task.modality}; leave these images out"
        case Finding.OTHER_WINDOW:
            return "were stored for a task with another window; register the original files for this task"
        case Finding.EIGHT_BITS if isinstance(task.window, IntensityWindow):
            return (
                f"have 8 bits or colour, but {window} needs the original values; export those or, if they "
                f"show exactly that window, give factor = {task.window.width / 255:.6g} and "
                f"offset = {task.window.low:g} in the mapping"
            )
        case Finding.OTHER_UNIT if task.unit:
            return (
                'are not known to be in HU; give unit = "HU" in the mapping, or offset = -1024 for HU + 1024'
            )
        case Finding.OTHER_UNIT:
            return "are in HU, unlike the task's; give an offset in the mapping, such as 1024 for HU + 1024"
        case Finding.NO_WINDOW if task.window:
            return "have no window of their own; export DICOM with WindowCenter and WindowWidth, or 8 bits"
        case Finding.NO_WINDOW:
            return (
                "need a window, but the task has none; export them with 8 bits, or have the task declare one"
            )
    return (
        f"are nearly all black or white in {window}; give a factor or an offset in the mapping or, if they "
        "are right, set confirmed = true there"
    )


class ImageReader(CellReader):
    """Converts images to the task's unit, and observes those that contradict its `scale`."""

    def __init__(self, name: str, scale: PixelScale, own: ColumnMapping | None = None) -> None:
        super().__init__(name, Column(type="string", unit=scale.unit), own)
        self.scale = scale

    def check_mapping(self) -> Iterator[str]:
        """Yield the reasons why the site's mapping does not fit the task."""
        keys = self.own.model_fields_set
        if unfit := keys - {"name", "confirmed", *_CONVERSION_KEYS}:
            key = ColumnMapping.model_fields[min(unfit)].alias or min(unfit)
            yield f"{self.name!r} holds images, so it takes no {key}"
        if keys & _CONVERSION_KEYS and not isinstance(self.scale.window, IntensityWindow):
            yield f"the task has no fixed window, so {self.name!r} takes no unit, factor or offset"

    def read(self, cell: Any, observe: Callable[[Any, Finding | None], None] = lambda *_: None) -> Any:
        """Return an image for the kind, which rejects one that contradicts the task. See `CellReader`."""
        pixels, keys = Pixels.decode(self.name, cell), self.own.model_fields_set
        values = pixels.values
        if "factor" in keys and values.ndim == 3 and (values == values[..., :1]).all():
            values = values[..., 0]
        if keys & (_CONVERSION_KEYS if pixels.needs_window else {"factor"}) and values.ndim == 2:
            scale = PixelScale(modality=pixels.scale.modality, unit=self.scale.unit)
            pixels = Pixels(self.own.factor * values.astype(np.float32) + self.own.offset, scale)
            cell = pixels.encode()
        finding = _compare(pixels, self.scale)
        if not (finding or self.own.confirmed) and pixels.needs_window:
            finding = Finding.BLANK if _is_blank(apply_scale(self.name, pixels, self.scale)) else None
        observe(self.name, finding)
        return cell


def propose_scale(
    cells: Sequence[Any], given: Mapping[str, Any], doubt: Callable[[str], None]
) -> dict[str, Any]:
    """Return the user's options, completed with the modality, unit and window of most images.

    Args:
        cells: One image of each sampled patient.
        given: The options that the user has chosen.
        doubt: Receives every guess, with its remedy.
    """
    cells, images = sample_evenly(cells, _SAMPLE_IMAGES), list[Pixels]()
    for cell in cells:
        with suppress(InvalidRecordError):
            images.append(_keep_range(Pixels.decode("", cell)))
    options: dict[str, Any] = {}
    if modality := given.get("modality") or _find_shared([each.scale.modality for each in images]):
        options["modality"] = modality
        images = [
            each for each in images if _compare(each, parse_scale(options)) is not Finding.OTHER_MODALITY
        ]
    form = _find_shared([(each.needs_window, each.scale.unit) for each in images])
    if form and form[0] and given.get("window") != "header":
        alike = [each for each in images if (each.needs_window, each.scale.unit) == form]
        if unit := form[1]:
            options["unit"] = unit
        else:
            remedy = "; --option window=header uses each file's own window" if alike[0].scale.window else ""
            doubt(f"the values have no known unit, so one window may not suit other scanners{remedy}")
        if "window" not in given:
            options["window"] = _propose_window(alike, doubt).model_dump()
    reader, findings = ImageReader("", parse_scale(options | dict(given))), list[Finding | None]()
    for cell in cells:
        with suppress(InvalidRecordError):
            reader.convert(cell, lambda _, finding: findings.append(finding))
    if blank := findings.count(Finding.BLANK):
        doubt(f"{blank} of {len(findings)} images are nearly all black or white; pass {_CHOOSE}")
    return options | dict(given)


def propose_size(sizes: Sequence[int], limit: int) -> int:
    """Return the side of a square that enlarges few images, given the longer side of each patient's."""
    if sizes.count(size := int(find_shared_maximum(sizes))) < MIN_PATIENTS:
        # The exact size may be that of one patient's image.
        size -= size % _SIZE_STEP
    return min(max(size, MIN_IMAGE_SIZE), limit)


def _keep_range(pixels: Pixels) -> Pixels:
    """Keep only the lowest and the highest value, apart from a few pixels such as those of metal."""
    ends = np.quantile(pixels.values, [_MIN_VISIBLE, 1 - _MIN_VISIBLE], method="nearest")
    # Scanners fill the corners with values below that of air.
    return replace(
        pixels, values=np.maximum(ends, _AIR_HU) if pixels.needs_window and pixels.scale.unit else ends
    )


def _find_shared(values: Sequence[Any]) -> Any:
    """Return the most common of the patients' values if a draft may copy it, and otherwise None."""
    return next((value for value, count in Counter(values).most_common(1) if count >= MIN_PATIENTS), None)


def _propose_window(images: Sequence[Pixels], doubt: Callable[[str], None]) -> IntensityWindow:
    windows = [each.scale.window for each in images]
    if isinstance(window := _find_shared(windows), IntensityWindow) and 2 * windows.count(window) > len(
        windows
    ):
        source = "is that of most files"
    else:
        lows, highs = np.array([each.values for each in images]).T.tolist()
        low, high = sorted([-find_shared_maximum(-each for each in lows), find_shared_maximum(highs)])
        # Rounded outwards to the first digit of half the width, because each end is one patient's value.
        step = 10.0 ** math.floor(math.log10(((high - low) or abs(high) or 1) / 2))
        first, last = math.floor(low / step), math.ceil(high / step) + 1
        window = IntensityWindow(
            center=round((first + last) * step / 2, 12), width=float(f"{(last - first) * step:g}")
        )
        source = "is guessed from the range of the values"
    doubt(f"the window of {window} {source}; choose one for the tissue in question with {_CHOOSE}")
    return window
