"""The meaning of an image's values, and the form in which a task reads images."""

from typing import Annotated, Literal

from pydantic import Field, PositiveFloat

from contracts.spec_model import SpecModel

MIN_IMAGE_SIZE, MAX_IMAGE_SIZE = 8, 1024

# fmt: off
Modality = Literal[
    "BMD", "CR", "CT", "DMS", "DX", "ES", "GM", "IO", "IVOCT", "IVUS", "MG", "MR", "NM", "OCT", "OP", "OPT",
    "PT", "PX", "RF", "RG", "RTDOSE", "RTIMAGE", "SEG", "SM", "TG", "US", "XA", "XC",
]
# fmt: on
"""DICOM's codes for kinds of images. It is a fixed list, so that no free text of a file is kept."""


class IntensityWindow(SpecModel):
    """The range of values that is shown from black to white."""

    center: float
    """The value that is mid-grey."""
    width: PositiveFloat
    """The distance from black to white."""

    def __str__(self) -> str:
        return f"{self.low:g} to {self.low + self.width:g}"

    @property
    def low(self) -> float:
        """The highest value that is black."""
        return self.center - self.width / 2


class PixelScale(SpecModel):
    """The meaning of an image's values, as a file states it or a task declares it.

    Attributes:
        modality: DICOM's code for the kind of image.
        unit: `HU` for Hounsfield units; None for the scanner's own.
        window: The values to show. In a task, `header` stands for each DICOM file's own window.
    """

    modality: Modality | None = None
    unit: Literal["HU"] | None = None
    window: IntensityWindow | Literal["header"] | None = None


class ImageSettings(PixelScale):
    """The form in which a task reads images."""

    image_size: Annotated[int, Field(ge=MIN_IMAGE_SIZE, le=MAX_IMAGE_SIZE)]
    """The side, in pixels, of the square to which a site resizes each image before it stores it."""

    @property
    def scale(self) -> PixelScale:
        """The settings without the size."""
        return PixelScale(modality=self.modality, unit=self.unit, window=self.window)

    def describe(self) -> str:
        """Tell a hospital what the task reads."""
        window = ", in its own window" if self.window else ""
        if isinstance(self.window, IntensityWindow):
            window = f", in the window of {self.window} {self.unit or ''}".rstrip()
        return (
            f"one {self.modality or 'image'} in each record, resized to {self.image_size} pixels{window}. "
            "Text within the pixels is neither removed nor searched for identifiers"
        )
