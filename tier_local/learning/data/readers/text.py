"""The text of a data file, which may be compressed."""

import bz2
import codecs
import gzip
import io
import lzma
import zipfile
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Literal, cast

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.readers.workbook import IN_WORKBOOKS, explain_unknown_workbook

FileCompression = Literal["gzip", "bzip2", "xz", "zstd", "zip"]

_COMPRESSION_MAGIC: Mapping[bytes, FileCompression] = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ\x00": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"PK\x03\x04": "zip",
}
CHUNK_CHARACTERS = 1 << 20
MAX_CHARACTERS = 1 << 24
"""Maximum length of a row with all its columns. `records.MAX_RECORD_BYTES` limits the part used."""


@dataclass(frozen=True)
class TextFile:
    """A file in UTF-8, or in UTF-16 if its byte order mark says so."""

    path: Path
    compression: FileCompression | None

    def open(self) -> IO[str]:
        """Open the text with its own line ends. Reading raises `UnicodeError` for any other encoding."""
        is_utf16 = read_start(self.path, self.compression).startswith(
            (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
        )
        file = _open_decompressed(self.path, self.compression)
        return io.TextIOWrapper(file, "utf-16" if is_utf16 else "utf-8-sig", newline="")

    def read_lines(self) -> Generator[str, None, None]:
        """Yield the lines with their ends. Raises `InvalidInputError` at one that is too long."""
        with self.open() as text:
            for number, line in enumerate(iter(lambda: text.readline(MAX_CHARACTERS + 1), ""), 1):
                if len(line) > MAX_CHARACTERS:
                    raise InvalidInputError(
                        f"{self.path}: line {number} has more than {MAX_CHARACTERS:,} characters; remove it"
                    )
                # Each of several joined files can begin with a byte order mark.
                yield line.removeprefix("\ufeff")


def detect_compression(path: Path) -> FileCompression | None:
    """Return the compression that a file's first bytes show."""
    start = read_start(path, None)
    return next((found for magic, found in _COMPRESSION_MAGIC.items() if start.startswith(magic)), None)


def read_start(path: Path, compression: FileCompression | None) -> bytes:
    """Return the first bytes of a file's content, which show its format."""
    with _open_decompressed(path, compression) as file:
        return file.read(8)


def _open_decompressed(path: Path, compression: FileCompression | None) -> IO[bytes]:
    match compression:
        case None:
            return path.open("rb")
        case "gzip":
            return cast(IO[bytes], gzip.open(path))
        case "bzip2":
            return bz2.open(path)
        case "xz":
            return lzma.open(path)
        case "zstd":
            import pyarrow

            return io.BufferedReader(pyarrow.input_stream(str(path), compression="zstd"))
        case "zip":
            return _open_zip_member(path)


def _open_zip_member(path: Path) -> IO[bytes]:
    """Open the only file in a zip archive, ignoring macOS metadata."""
    archive = zipfile.ZipFile(path)
    files = [each for each in archive.infolist() if not each.filename.startswith("__MACOSX/")]
    if IN_WORKBOOKS & {file.filename for file in files}:
        raise explain_unknown_workbook(path)
    if len(files) != 1 or files[0].flag_bits & 1:
        raise InvalidInputError(f"{path} contains several files or is encrypted; unpack it")
    return archive.open(files[0])
