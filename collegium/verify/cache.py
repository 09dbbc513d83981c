"""A cache of results computed from artifacts, which saves downloading and aggregating them again.

Each entry is a digest, keyed by the digests of all its inputs. It contains nothing about a chain, so neither
a reorganisation nor a lying endpoint can make it wrong.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path

from contracts.digests import sha256_digest

MAX_ENTRIES = 200_000
"""About 27 MB; a round adds at most about fifty entries. Later results are not cached."""
_ENTRY = re.compile(r"(0x[0-9a-f]{64})=(0x[0-9a-f]{64});")


class Cache:
    """An append-only cache of digests. Raises ``OSError`` if its file cannot be used.

    Args:
        file: Where entries are stored, or None to keep them in memory only.
    """

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        text = file.read_text("ascii", errors="replace") if file and file.exists() else ""
        # A partial entry that a killed process left behind does not match the pattern.
        self._entries: dict[str, str] = dict(_ENTRY.findall(text))

    @property
    def is_empty(self) -> bool:
        """Whether nothing is cached, so that a verification reads every artifact."""
        return not self._entries

    def get(self, inputs: Sequence[object]) -> str | None:
        """Return the digest that an earlier verification computed from ``inputs``, or None if not cached."""
        return self._entries.get(_key(inputs))

    def put(self, inputs: Sequence[object], digest: str) -> None:
        """Cache the digest computed from ``inputs`` for later verifications, also on disk if a file is set.

        Does nothing if ``inputs`` already has an entry, or the cache holds ``MAX_ENTRIES``.
        """
        key = _key(inputs)
        if key in self._entries or len(self._entries) >= MAX_ENTRIES:
            return
        self._entries[key] = digest
        if self._file:
            with self._file.open("a") as file:
                file.write(f"{key}={digest};\n")


def _key(inputs: Sequence[object]) -> str:
    return sha256_digest(json.dumps(inputs).encode())
