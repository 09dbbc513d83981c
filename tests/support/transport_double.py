"""An in-memory transport for the adapters that a job's processes exchange."""

from typing import BinaryIO

from tier_local.common.errors import JobFailedError
from tier_local.messages import FileReference


class TransportDouble:
    """An in-memory file transport, shared by all processes of a job."""

    def __init__(self) -> None:
        self._offered: dict[str, bytes] = {}

    def publish(self, file: BinaryIO) -> FileReference:
        """Make a file available and return its reference."""
        file.seek(0)
        reference = f"R{len(self._offered)}"
        self._offered[reference] = file.read()
        return FileReference(owner_cell="double", reference=reference)

    def fetch(self, offered: FileReference, into: BinaryIO, size_bytes: int) -> None:
        """Copy a published file into ``into``; it must have the expected size."""
        data = self._offered.get(offered.reference)
        if data is None or len(data) != size_bytes:
            raise JobFailedError("file download failed")
        into.write(data)

    def close(self) -> None:
        """Withdraw all published files."""
        self._offered.clear()
