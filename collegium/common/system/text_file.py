"""Reading of text files that users edit or copy: settings, policies, drafts, tokens, invites and keys.

Editors and shells add byte order marks, write UTF-16 and use different line endings; all are accepted.
"""

import codecs
import errno
from pathlib import Path

MAX_BYTES = 1 << 20


def decode_text(data: bytes) -> str:
    """Decode UTF-8 or UTF-16, drop the byte order mark, and normalize line endings to LF.

    Raises:
        OSError: The data is neither UTF-8 nor UTF-16 with a byte order mark. The message quotes none of it.
    """
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError:
        raise OSError(errno.EILSEQ, "not UTF-8 text; save it as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path, max_bytes: int = MAX_BYTES) -> str:
    """Read a text file of at most ``max_bytes`` and decode it with ``decode_text``.

    Raises:
        OSError: The file is unreadable, too large or not text; ``strerror`` says which.
    """
    with path.open("rb") as file:
        data = file.read(max_bytes + 1)
    try:
        if len(data) > max_bytes:
            raise OSError(errno.EFBIG, f"larger than {max_bytes} bytes")
        return decode_text(data)
    except OSError as error:
        error.filename = str(path)
        raise
