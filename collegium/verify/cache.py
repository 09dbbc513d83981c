"""What has been computed from artifacts, so that they need not be fetched and aggregated again.

An entry is a digest, found by the digests of all that it was computed from. It says nothing about a chain:
no reorganisation and no lie of an endpoint can make it false.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path

from contracts.digests import sha256_digest

MAX_ENTRIES = 200_000
"""27 MB; a round makes about fifty at most. What comes later is computed each time."""
_ENTRY = re.compile(r"(0x[0-9a-f]{64})=(0x[0-9a-f]{64});")


class Cache:
    """The entries in ``file``, or in memory only. Raises OSError where the file cannot be used."""

    def __init__(self, file: Path | None = None) -> None:
        self._file = file
        text = file.read_text("ascii", errors="replace") if file and file.exists() else ""
        # What a killed process left of an entry does not match.
        self._entries: dict[str, str] = dict(_ENTRY.findall(text))

    def get(self, inputs: Sequence[object]) -> str | None:
        """The digest that was computed from ``inputs``, if one was."""
        return self._entries.get(_key(inputs))

    def put(self, inputs: Sequence[object], digest: str) -> None:
        """Keep what was computed from ``inputs``."""
        key = _key(inputs)
        if key in self._entries or len(self._entries) >= MAX_ENTRIES:
            return
        self._entries[key] = digest
        if self._file:
            with self._file.open("a") as file:
                file.write(f"{key}={digest};\n")


def _key(inputs: Sequence[object]) -> str:
    return sha256_digest(json.dumps(inputs).encode())
