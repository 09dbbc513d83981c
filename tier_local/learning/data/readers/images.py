"""One image, or a folder or zip archive of images, as rows."""

import re
import tempfile
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.image_files import METADATA_FILES, ImageFile, has_images, list_files
from tier_local.learning.data.readers.text import FileCompression, detect_compression
from tier_local.learning.data.readers.workbook import IN_WORKBOOKS
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.rows import Row

TableReader = Callable[[Path], Iterator[Row]]

_SPLIT_FOLDER = re.compile("train(ing)?|test(ing)?|val(id(ation)?)?|dev", re.IGNORECASE)


def holds_images(path: Path, compression: FileCompression | None) -> bool:
    """Return whether a file is an image, or an archive of images."""
    if compression != "zip":
        return _as_image_file(path).is_image()
    with zipfile.ZipFile(path) as archive:
        # A workbook can hold a thumbnail.
        return IN_WORKBOOKS.isdisjoint(archive.namelist()) and has_images(archive)


def _as_image_file(path: Path) -> ImageFile:
    return ImageFile(Path("/"), str(path.absolute()))


def read_images(path: Path, compression: FileCompression | None, read_table: TableReader) -> Iterator[Row]:
    """Read one image, or Hugging Face's ImageFolder: `LABEL/FILE`, or `metadata.*` with a `file_name`."""
    if path.is_file() and compression != "zip":
        yield Row(1, {"image": _as_image_file(path)})
        return
    # An archive closes with the last cell that refers to it.
    root = path if path.is_dir() else zipfile.ZipFile(path)
    files, top = list_files(root), PurePosixPath()
    is_wrapped = any(len(each.parts) > 2 or each.name in METADATA_FILES for each in files)
    if compression and is_wrapped and len({each.parts[0] for each in files}) == 1:
        # The archive holds the folder itself.
        top /= files[0].parts[0]
    if metadata := next((top / name for name in METADATA_FILES if top / name in files), None):
        for row in _metadata_rows(path, ImageFile(root, str(metadata)), read_table):
            if isinstance(row.fields, InvalidRecordError):
                yield row
            else:
                fields = dict(row.fields)
                image = ImageFile(root, str(top / str(fields.pop("file_name", ""))))
                yield Row(row.number, fields | {"image": image})
        return
    for number, file in enumerate(files, 1):
        image, (label, *inner) = ImageFile(root, str(file)), file.parent.parts[len(top.parts) :] or [""]
        # An inner folder is often named after the patient, whom only a DICOM file names itself.
        if inner and image.is_image() and (_SPLIT_FOLDER.fullmatch(label) or not image.is_dicom()):
            raise InvalidInputError(f"{path} has folders below those of its labels; add a metadata.csv")
        yield Row(number, {"label": label, "image": image})


def _metadata_rows(path: Path, metadata: ImageFile, read_table: TableReader) -> list[Row]:
    if path.is_dir():
        return list(read_table(path / metadata.name))
    with tempfile.TemporaryDirectory() as folder:
        try:
            (copy := Path(folder, PurePosixPath(metadata.name).name)).write_bytes(metadata.read())
        except InvalidRecordError:
            raise InvalidInputError(
                f"{path} is encrypted or damaged, or its table too large; unpack it"
            ) from None
        if detect_compression(copy):
            raise InvalidInputError(f"{path} has a compressed {copy.name}; unpack it")
        return list(read_table(copy))
