"""A double of the way of adapters between the processes of a job."""

from typing import BinaryIO

from tier_local.errors import JobFailedError
from tier_local.job.exchange import FileReference


class TransportDouble:
    """A ``Wire`` in memory, the same for all processes of a job."""

    def __init__(self) -> None:
        self._offered: dict[str, bytes] = {}

    def publish(self, file: BinaryIO) -> FileReference:
        """As in ``Wire``."""
        file.seek(0)
        reference = f"R{len(self._offered)}"
        self._offered[reference] = file.read()
        return FileReference(owner_cell="double", reference=reference)

    def fetch(self, offered: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """As in ``Wire``."""
        data = self._offered.get(offered.reference)
        if data is None or len(data) != size_bytes:
            raise JobFailedError("file download failed")
        into.write(data)

    def close(self) -> None:
        """Offer nothing any more."""
        self._offered.clear()
