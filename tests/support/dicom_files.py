"""Synthetic CT slices."""

import io
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image
from pydicom import Dataset, uid

UNSCALED = {"RescaleSlope": None, "RescaleIntercept": None}


def make_slice(number: int = 0) -> NDArray[np.uint16]:
    """Return HU + 1024: air around tissue of 80 HU, and metal in one corner if the number is odd."""
    stored = np.full((16, 16), 24, np.uint16)
    stored[4:12, 4:12], stored[1 + number // 16 % 3, number % 16] = 1104, 1100
    stored[0, 0] = 4095 if number % 2 else 24
    return stored


def make_png(values: NDArray[Any]) -> bytes:
    Image.fromarray(values).save(file := io.BytesIO(), "PNG")
    return file.getvalue()


def make_dicom(
    number: int = 0, stored: NDArray[Any] | None = None, *, syntax: str | None = None, **elements: Any
) -> bytes:
    """Return a file. Each patient has two numbers, and an element that is None is left out."""
    dataset, stored = Dataset(), make_slice(number) if stored is None else stored
    dataset.set_pixel_data(stored, "MONOCHROME2", min(12, 8 * stored.itemsize))
    defaults = {
        "SOPClassUID": uid.CTImageStorage,
        "Modality": "CT",
        "RescaleSlope": 1,
        "RescaleIntercept": -1024,
        "WindowCenter": [40, -600],
        "WindowWidth": [400, 1500],
        "PatientID": f"SECRET{number // 2}",
        "PatientName": "SECRET",
    }
    dataset.update({name: value for name, value in (defaults | elements).items() if value is not None})
    dataset.file_meta.TransferSyntaxUID = syntax or uid.ExplicitVRLittleEndian
    dataset.save_as(file := io.BytesIO(), enforce_file_format=True)
    return file.getvalue()


def write_folder(
    folder: Path, make: Callable[[int], bytes] = make_dicom, name: str = "IM{}", count: int = 24
) -> Path:
    """Write `LABEL/NAME` for each number."""
    for number in range(count):
        file = folder / ("plain", "metal")[number % 2] / name.format(number)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(make(number))
    return folder
