"""The coordinator's journal of timings: one JSON line per completed request."""

import json
import logging
from dataclasses import asdict, dataclass
from pathlib import Path

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class JournalEntry:
    """One request and its reply.

    ``seconds`` is the round-trip time measured by the coordinator. ``node_seconds`` is reported by the node,
    and is not verified.
    """

    task: int
    round: int
    stage: str
    node: str
    seconds: float
    node_seconds: dict[str, float]


class Journal:
    """Journal in a JSONL file, if one is given. Write errors are logged and never fail the round."""

    def __init__(self, path: Path | None) -> None:
        self._path = path

    def write(self, entry: JournalEntry) -> None:
        """Append an entry to the round coordinator's timing log as one JSON line; only log I/O errors."""
        if self._path is None:
            return
        line = json.dumps(asdict(entry)) + "\n"
        try:
            with self._path.open("a", encoding="utf-8") as file:
                file.write(line)
        except OSError as error:
            log.warning("the journal cannot be written: %s", error)
