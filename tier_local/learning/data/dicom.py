"""Reading two-dimensional DICOM images with pydicom. Errors never quote a file's own text."""

import io
import logging
import warnings
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, get_args

import numpy as np
import pydicom
from numpy.typing import NDArray
from pydicom import Dataset, uid
from pydicom.filereader import read_dataset, read_preamble
from pydicom.pixels.decoders.base import get_decoder
from pydicom.pixels.processing import apply_color_lut, apply_modality_lut
from pydicom.pixels.utils import pixel_array

from contracts.task.images import IntensityWindow, Modality, PixelScale
from tier_local.learning.data.image_files import MAX_FILE_BYTES
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.pixels import MAX_PIXELS, Pixels, apply_window
from tier_local.learning.data.records import InvalidRecordError

_IMPLIED_SYNTAXES = {
    (True, True): uid.ImplicitVRLittleEndian,
    (False, True): uid.ExplicitVRLittleEndian,
    (False, False): uid.ExplicitVRBigEndian,
}

# Its messages quote the values of malformed elements, such as a patient's name.
logging.getLogger("pydicom").propagate = False


def read_patient_id(data: bytes) -> str | None:
    """Return a file's `PatientID`; None if it has none or a placeholder, or is unreadable."""
    with suppress(InvalidRecordError), _open("", data) as dataset:
        parse_patient(patient := str(dataset.get("PatientID") or "").strip())
        return patient
    return None


def read_pixels(column: str, data: bytes) -> Pixels:
    """Return a file's colours, or its rescaled grey values, of which the higher ones are brighter.

    Raises:
        InvalidRecordError: It is damaged, too large or no single image, or has burned-in annotation.
    """
    with _open(column, data) as dataset:
        if reason := _explain_refusal(dataset):
            raise InvalidRecordError(column, reason)
        stored = _decode(column, dataset)
        modality = dataset.Modality if dataset.get("Modality") in get_args(Modality) else None
        if dataset.PhotometricInterpretation == "PALETTE COLOR":
            stored, bits = (
                apply_color_lut(stored, dataset)[..., :3],
                dataset.RedPaletteColorLookupTableDescriptor[2],
            )
        elif stored.ndim == 3:
            bits = dataset.BitsStored
        else:
            return _read_grey(dataset, stored, modality)
        return Pixels(_to_bytes(stored, bits), PixelScale(modality=modality))


@contextmanager
def _open(column: str, data: bytes) -> Iterator[Dataset]:
    """Parse a file. pydicom reads elements on access, so the block's errors are translated too."""
    try:
        with warnings.catch_warnings(action="ignore"):
            if _inflates_too_much(data):
                raise InvalidRecordError(column, f"larger than {MAX_FILE_BYTES >> 20} MiB when decompressed")
            dataset = pydicom.dcmread(io.BytesIO(data), force=True)
            if not dataset.file_meta.get("TransferSyntaxUID"):
                is_implicit, is_little_endian = map(bool, dataset.original_encoding)
                dataset.file_meta.TransferSyntaxUID = _IMPLIED_SYNTAXES[is_implicit, is_little_endian]
            yield dataset
    except InvalidRecordError:
        raise
    except Exception as error:  # pydicom has no exception class of its own for a damaged file.
        raise InvalidRecordError(column, f"a damaged DICOM file ({type(error).__name__})") from None


def _inflates_too_much(data: bytes) -> bool:
    """Check the one transfer syntax that pydicom decompresses without a limit."""
    read_preamble(file := io.BytesIO(data), force=True)
    meta = read_dataset(file, False, True, stop_when=lambda tag, *_: tag.group != 2)
    if meta.get("TransferSyntaxUID") != uid.DeflatedExplicitVRLittleEndian:
        return False
    return len(zlib.decompressobj(-zlib.MAX_WBITS).decompress(file.read(), MAX_FILE_BYTES)) == MAX_FILE_BYTES


def _explain_refusal(dataset: Dataset) -> str | None:
    if not any(name in dataset for name in ("PixelData", "FloatPixelData", "DoubleFloatPixelData")):
        return "a DICOM file without an image, such as a report"
    if int(dataset.get("NumberOfFrames") or 1) > 1:
        return "a multi-frame DICOM file; export each frame as a file of its own"
    if str(dataset.get("BurnedInAnnotation")).strip().upper() == "YES":
        return "has burned-in annotation, which can identify the patient; export the image without it"
    if dataset.Rows * dataset.Columns > MAX_PIXELS:
        return f"more than {MAX_PIXELS:,} pixels; export a smaller image"
    return None


def _decode(column: str, dataset: Dataset) -> NDArray[Any]:
    """Return the stored values, with colours as RGB."""
    syntax = dataset.file_meta.TransferSyntaxUID
    name = syntax.name if syntax in uid.AllTransferSyntaxes else "a private transfer syntax"
    try:
        get_decoder(syntax)
    except NotImplementedError:
        raise InvalidRecordError(column, f"cannot decode {name}; export it uncompressed") from None
    try:
        return pixel_array(dataset, index=0)
    except RuntimeError:
        remedy = "export it uncompressed, or install a decoder for pydicom, such as pylibjpeg[all]"
        raise InvalidRecordError(column, f"cannot decode {name}; {remedy}") from None


def _read_grey(dataset: Dataset, stored: NDArray[Any], modality: Modality | None) -> Pixels:
    rescale = _find_group(dataset, "PixelValueTransformationSequence")
    values = np.asarray_chkfinite(apply_modality_lut(stored, rescale), np.float32)
    bits, is_signed = dataset.get("BitsStored", 32), bool(dataset.get("PixelRepresentation"))
    first = -(1 << bits - 1) if is_signed else 0
    low, high = map(float, apply_modality_lut(np.array([first, first + (1 << bits) - 1]), rescale))
    is_inverted = dataset.PhotometricInterpretation == "MONOCHROME1"
    if bits <= 8 and (low, high) == (0, (1 << bits) - 1):
        return Pixels(
            _to_bytes(high - values if is_inverted else values, bits), PixelScale(modality=modality)
        )
    window = _read_window(display := _find_group(dataset, "FrameVOILUTSequence"))
    is_sigmoid = str(display.get("VOILUTFunction")).strip().upper() == "SIGMOID"
    unit = rescale.get("RescaleType") or "US"  # Unspecified.
    if unit == "HU" or (unit == "US" and modality == "CT" and "RescaleIntercept" in rescale):
        # A tissue has the same Hounsfield units however the file wants them displayed.
        return Pixels(values, PixelScale(modality=modality, unit="HU", window=window), is_sigmoid)
    if is_inverted:
        values = low + high - values
        window = window and IntensityWindow(center=low + high - window.center, width=window.width)
    return Pixels(values, PixelScale(modality=modality, window=window), is_sigmoid)


def _find_group(dataset: Dataset, name: str) -> Dataset:
    """Return a functional group of an enhanced image, or else the data set, which has the same elements."""
    groups = (
        *dataset.get("PerFrameFunctionalGroupsSequence", ()),
        *dataset.get("SharedFunctionalGroupsSequence", ()),
    )
    return next((item for group in groups for item in group.get(name, ())), dataset)


def _read_window(dataset: Dataset) -> IntensityWindow | None:
    """Return the first of a file's windows, if it has a valid one."""
    with suppress(IndexError, TypeError, ValueError):
        center, width = (
            float(np.ravel(dataset.get(name, ()))[0]) for name in ("WindowCenter", "WindowWidth")
        )
        return IntensityWindow(center=center, width=width)
    return None


def _to_bytes(values: NDArray[Any], bits: int) -> NDArray[np.uint8]:
    white = (1 << bits) - 1
    return apply_window(values.astype(np.float32), IntensityWindow(center=white / 2, width=white))
