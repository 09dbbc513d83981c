"""The number of rows that a data set's registration left out, for a study's cohort flow."""

from pathlib import Path
from typing import Self

from pydantic import BaseModel, NonNegativeInt, ValidationError

from collegium.common.system.files import atomic_write
from tier_local.common.errors import InvalidInputError, explain_os_error

REJECTED_FILE = "rejected.json"


class RejectedCounts(BaseModel, frozen=True, extra="forbid"):
    """The rejected rows, and the patients who have no other. Without a patient column: the distinct rows."""

    records: NonNegativeInt = 0
    patients: NonNegativeInt = 0

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read a data set's counts. Raises `InvalidInputError`."""
        with explain_os_error(f"cannot read {(file := folder / REJECTED_FILE)}"):
            try:
                return cls.model_validate_json(file.read_bytes()) if file.exists() else cls()
            except ValidationError:
                raise InvalidInputError(f"{file} is damaged; register the records again") from None

    def write(self, folder: Path) -> None:
        """Replace a data set's counts. Raises `InvalidInputError`."""
        with explain_os_error(f"cannot write into {folder}"):
            if self.records:
                atomic_write(folder / REJECTED_FILE, self.model_dump_json().encode(), is_private=True)
            else:
                (folder / REJECTED_FILE).unlink(missing_ok=True)
