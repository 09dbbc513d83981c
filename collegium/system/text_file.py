"""Text files that people edit or pass on: settings, policies, drafts, tokens, invites, orders, keys.

Editors and shells add byte order marks, write UTF-16, and end lines in their own ways. None of that counts.
"""

import codecs
import errno
from pathlib import Path

MAX_BYTES = 1 << 20


def decode_text(data: bytes) -> str:
    """The text in a file's bytes, without a byte order mark, each line ended by a line feed.

    Raises:
        OSError: it is neither UTF-8 nor UTF-16 with a mark; nothing of the file is quoted.
    """
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError:
        raise OSError(errno.EILSEQ, "it is not text in UTF-8; save it as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path, max_bytes: int = MAX_BYTES) -> str:
    """The text of a small file, as ``decode_text`` gives it.

    Raises:
        OSError: it cannot be read, is too large, or is no text; ``strerror`` says which.
    """
    with path.open("rb") as file:
        data = file.read(max_bytes + 1)
    try:
        if len(data) > max_bytes:
            raise OSError(errno.EFBIG, f"it has more than {max_bytes} bytes")
        return decode_text(data)
    except OSError as error:
        error.filename = str(path)
        raise
