"""The erasure of withdrawn records from a hospital's data sets, and from later uploads."""

import codecs
import re
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, sync_folder
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.hospital.datasets import DatasetProtection
from tier_local.hospital.hospital import Hospital
from tier_local.learning.data.records import InvalidRecordError, Record, hash_record_lines, parse_record
from tier_local.site.erased import ErasedRecords
from tier_local.site.policy.consent import ConsentLedger, open_ledger

_PATIENT_HASH = re.compile(rb'"([0-9a-f]{32})"')


class RemainingLines(NamedTuple):
    """A data set's lines without the withdrawn ones, by file name, and the records that are left out."""

    files: dict[str, list[bytes]]
    withdrawn: list[Record]


def remove_withdrawn(
    ledger: ConsentLedger, files: Mapping[str, Sequence[bytes]], *, keeps_line_numbers: bool = False
) -> RemainingLines:
    """Leave out the lines of withdrawn records. With `keeps_line_numbers`, empty lines take their place."""
    if not ledger.withdrawn_hashes():
        return RemainingLines({name: list(lines) for name, lines in files.items()}, [])
    remainder = RemainingLines({}, [])
    for name, lines in files.items():
        kept = remainder.files[name] = []
        for line, is_withdrawn in zip(lines, ledger.mark_withdrawn(map(_identify, lines)), strict=True):
            if is_withdrawn:
                remainder.withdrawn.append(_identify(line))
                kept.extend([b"\n"] * keeps_line_numbers)
            else:
                kept.append(line)
        if not any(map(bytes.strip, kept)):
            kept.clear()
    return remainder


def erase_withdrawn(hospital: Hospital, name: str, folder: Path, *, keeps_line_numbers: bool) -> int:
    """Erase all withdrawn records of a data set, and return their number. Needs `Hospital.lock_records`.

    The hospital's declarations and the data set's check hold for the remaining records too.
    """
    for unfinished in list(folder.glob(f"{PARTIAL_PREFIX}*")):
        unfinished.unlink()
    stored, provenance, erased = hospital.open_records(folder).read_files(), None, ErasedRecords()
    # No damaged file may keep a patient's records on the disk.
    with suppress(InvalidInputError):
        provenance = hospital.read_provenance(name, folder)
    with suppress(InvalidInputError):
        erased = ErasedRecords.read(folder)
    with open_ledger(hospital.settings.state_folder) as ledger:
        files, withdrawn = remove_withdrawn(ledger, stored, keeps_line_numbers=keeps_line_numbers)
        erased = erased.add(ledger, withdrawn)
    if not withdrawn:
        return 0
    with ExitStack() as stack:
        # Nor may a policy that cannot be read or written. Its declarations then no longer match the files.
        with suppress(PolicyRefusalError, InvalidInputError, OSError):
            stack.enter_context(DatasetProtection(hospital.settings.site_file(), name).erasing(files))
        for file, lines in files.items():
            if lines != stored[file]:
                atomic_write(folder / file, b"".join(lines), is_private=True)
        erased.write(folder)
        sync_folder(folder)
        if provenance is not None:
            digest = hash_record_lines(files)
            hospital.write_provenance(name, provenance.model_copy(update={"records_digest": digest}))
    return len(withdrawn)


def _identify(line: bytes) -> Record:
    """Return a line's record. A damaged line is known by its patient alone."""
    try:
        return parse_record(line.removeprefix(codecs.BOM_UTF8))
    except InvalidRecordError:
        patient = _PATIENT_HASH.search(line)
        return Record((), 0, bytes.fromhex(patient[1].decode()) if patient else None)
