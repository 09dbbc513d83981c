"""Loading the images in a table's column, which holds files or their paths.

A DICOM file is reduced to its pixels here, so that neither a kind nor a plugin gets its metadata.
"""

import base64
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tier_local.learning.data.image_files import MAGIC_BYTES, ImageFile, is_dicom
from tier_local.learning.data.layout import get_nested
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import BinaryText, Row

DICOM_PATIENT = "DICOM.PatientID"
"""The column that an `ImageTable` adds."""
_MAX_PATH_CHARACTERS = 1000


@dataclass(frozen=True, kw_only=True)
class ImageTable(RowFile):
    """The rows of `source`, with an `ImageFile` for each path in `column`, and with DICOM's patient."""

    source: RowFile
    column: str

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order."""
        for row in self.source.rows():
            yield Row(row.number, self.complete(row.fields)) if isinstance(row.fields, Mapping) else row

    def complete(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields of one of the source's rows as `rows` does."""
        cell = get_nested(fields, self.column)
        if isinstance(cell, list) and len(cell) == 1 and isinstance(cell[0], str | bytes | dict):
            # TRL's column `images`.
            (cell,) = cell
        if isinstance(cell, dict):
            # The layout of Hugging Face's Parquet files.
            cell = cell.get("bytes") or cell.get("path")
        if isinstance(cell, str | os.PathLike) and len(name := str(cell)) <= _MAX_PATH_CHARACTERS:
            # A file may be an upload, so it reaches only its own folder. Rows in memory are the caller's own.
            is_own = self.format == "in memory"
            file = (
                ImageFile(Path("/"), str(Path.cwd() / name)) if is_own else ImageFile(self.path.parent, name)
            )
            cell = file if file.is_image() else cell
        found = {self.column: cell}
        with suppress(InvalidRecordError):
            if data := _find_dicom(cell):
                # Imported late, because it loads pydicom.
                from tier_local.learning.data.dicom import read_patient_id

                found[DICOM_PATIENT] = read_patient_id(data)
        return {**fields, **found}


def encode_file(cell: ImageFile | bytes | str) -> str:
    """Return a file in base64, but of DICOM only the pixels. Any other text stays as it is.

    Raises:
        InvalidRecordError: The file is unreadable, or is DICOM but no usable image.
    """
    if data := _find_dicom(cell):
        from tier_local.learning.data.dicom import read_pixels

        return read_pixels("the image", data).encode()
    if isinstance(cell, str):
        return str(cell)
    return base64.b64encode(cell.read() if isinstance(cell, ImageFile) else cell).decode()


def _find_dicom(cell: object) -> bytes | None:
    """Return the content of a cell's DICOM file, if it has one."""
    if isinstance(cell, ImageFile):
        return cell.read() if cell.is_dicom() else None
    if isinstance(cell, BinaryText) and "\0" in cell:
        cell = cell.encode(errors="surrogateescape")
    if isinstance(cell, str) and len(cell) > MAGIC_BYTES:
        text = cell.partition("base64,")[2] if cell.startswith("data:") else cell
        start = "".join(text[: 2 * MAGIC_BYTES].splitlines())[: MAGIC_BYTES // 3 * 4]
        with suppress(ValueError):
            # Only with a preamble: a DNA sequence can decode to what looks like a first element.
            return base64.b64decode(text) if base64.b64decode(start).endswith(b"DICM") else None
    return cell if isinstance(cell, bytes) and is_dicom(cell) else None
