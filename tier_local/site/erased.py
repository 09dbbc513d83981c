"""The records that withdrawals keep out of a data set's files, as keyed hashes, for a study's cohort flow."""

from collections.abc import Iterable
from pathlib import Path
from typing import Self

from pydantic import BaseModel, ValidationError

from collegium.common.system.files import atomic_write
from tier_local.common.errors import InvalidInputError, explain_os_error
from tier_local.learning.data.records import Message, Record
from tier_local.site.policy.consent import ConsentLedger

ERASED_FILE = "erased.json"


class ErasedRecords(BaseModel, frozen=True, extra="forbid", ser_json_bytes="hex", val_json_bytes="hex"):
    """The consent ledger's hashes of each erased record and of its patient, if it named one."""

    hashes: tuple[tuple[bytes, bytes | None], ...] = ()

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read those of a data set. Raises `InvalidInputError`."""
        with explain_os_error(f"cannot read {(file := folder / ERASED_FILE)}"):
            try:
                return cls.model_validate_json(file.read_bytes()) if file.exists() else cls()
            except ValidationError:
                raise InvalidInputError(f"{file} is damaged; register the records again") from None

    def add(self, ledger: ConsentLedger, records: Iterable[Record]) -> Self:
        """Return a copy that also has these records."""
        added = ((ledger.hash_records([each]).pop(), each.patient) for each in records)
        return self.model_copy(update={"hashes": (*self.hashes, *added)})

    def write(self, folder: Path) -> None:
        """Replace those of a data set. Raises `InvalidInputError`."""
        with explain_os_error(f"cannot write into {folder}"):
            if self.hashes:
                atomic_write(folder / ERASED_FILE, self.model_dump_json().encode(), is_private=True)
            else:
                (folder / ERASED_FILE).unlink(missing_ok=True)

    def to_records(self) -> list[Record]:
        """Return stand-ins without content, which count as the same records and patients as the originals."""
        return [
            Record((Message(role="user", content=own.hex()),), 0, patient) for own, patient in self.hashes
        ]
