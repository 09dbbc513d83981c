"""Finding image files in a folder or a zip archive. A file is read only when its pixels are needed."""

import os
import re
import zipfile
import zlib
from dataclasses import dataclass
from glob import glob
from pathlib import Path, PurePosixPath

from tier_local.learning.data.records import InvalidRecordError

MAX_FILE_BYTES = 1 << 28
MAGIC_BYTES = 132
METADATA_FILES = ("metadata.csv", "metadata.jsonl", "metadata.parquet")
IMAGE_SUFFIXES = (".png", ".jpg", ".jpeg", ".tif", ".tiff", ".bmp", ".webp", ".dcm", ".dicom")
_WITHOUT_PREAMBLE = re.compile(rb"[\x02\x08]\0[\0-\x20]\0([A-Z]{2}.\0|.\0\0\0)", re.DOTALL)
"""Matches the first element of a DICOM file as older archives store it."""


def is_dicom(start: bytes) -> bool:
    """Return whether a file is DICOM, given at least its first `MAGIC_BYTES`."""
    return start[128:MAGIC_BYTES] == b"DICM" or _WITHOUT_PREAMBLE.match(start) is not None


@dataclass(frozen=True)
class ImageFile:
    """A cell that stands for a file's content. `name` must stay within `root`, a folder or an archive."""

    root: Path | zipfile.ZipFile
    name: str

    def read(self, size_bytes: int = MAX_FILE_BYTES + 1) -> bytes:
        """Return the file's content, or its start. Raises `InvalidRecordError`."""
        name = self.name.replace("\\", "/")
        try:
            if isinstance(self.root, zipfile.ZipFile):
                member = self.root.getinfo(os.path.normpath(name))
                # With other methods, zipfile decompresses without a limit.
                if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                    raise NotImplementedError
                file = self.root.open(member)
            elif (path := self.root / name).is_file() and path.resolve().is_relative_to(self.root.resolve()):
                file = path.open("rb")
            else:
                raise FileNotFoundError
            with file:
                data = file.read(size_bytes)
        except (FileNotFoundError, KeyError, ValueError):
            raise InvalidRecordError("the image", "no such file in the folder") from None
        except (OSError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error):
            raise InvalidRecordError("the image", "protected, damaged, or zipped without Deflate") from None
        if len(data) > MAX_FILE_BYTES:
            raise InvalidRecordError("the image", f"larger than {MAX_FILE_BYTES >> 20} MiB")
        return data

    def is_dicom(self) -> bool:
        """Return whether the file exists and is DICOM, whatever its name."""
        try:
            return is_dicom(self.read(MAGIC_BYTES))
        except InvalidRecordError:
            return False

    def is_image(self) -> bool:
        """Return whether the file is named like an image, or is DICOM."""
        return self.name.lower().endswith(IMAGE_SUFFIXES) or self.is_dicom()


def list_files(root: Path | zipfile.ZipFile) -> list[PurePosixPath]:
    """Return the sorted paths below a root, without hidden files and DICOM's index."""
    if isinstance(root, Path):
        names = [each for each in glob("**", root_dir=root, recursive=True) if (root / each).is_file()]
    else:
        names = [each.filename for each in root.infolist() if not each.is_dir()]
    return sorted(PurePosixPath(each) for each in names if not re.search(r"(^|/)(\.|DICOMDIR$)", each))


def has_images(root: Path | zipfile.ZipFile) -> bool:
    """Return whether any file below a root is an image."""
    return any(ImageFile(root, str(each)).is_image() for each in list_files(root))
