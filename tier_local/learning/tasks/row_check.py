"""The check of single rows with the trainer's own reader and encoder, on all cores."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from itertools import tee
from typing import Any

from contracts.task.data import is_builtin_kind
from contracts.task.privacy import PrivacyUnit
from tier_local.common.errors import InvalidInputError
from tier_local.common.parallel import map_in_forks
from tier_local.learning.data.dictionary_check import DictionaryCheck
from tier_local.learning.data.layout import Layout
from tier_local.learning.data.records import InvalidRecordError, Record, RecordReader
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import Row
from tier_local.learning.kinds.base import AnyKind, Inspection

_MAX_SAMPLED_UNITS = 2000


@dataclass(frozen=True)
class UsableRow:
    """A row as a site would store it, with its stratum, its patient's identifier, and its inspection."""

    line: bytes
    stratum: int
    patient: str | None
    inspection: Inspection


@dataclass(frozen=True)
class RejectedRow:
    """The reason why a row is not usable, and its number of tokens if it is too long."""

    reason: str
    tokens: int | None = None


def check_rows(
    kind: AnyKind, layouts: Mapping[RowFile, Layout], check: DictionaryCheck, *, encodes: bool = True
) -> Iterator[tuple[RowFile, Row, UsableRow | RejectedRow]]:
    """Yield the files' rows in order, each with its result.

    Args:
        kind: The task's kind.
        layouts: The files, each with the roles of its columns.
        check: Converts the rows to the task's values, and sees all of them.
        encodes: If false, rows are only parsed, and their inspections are empty.
    """
    reader, ordered = RecordReader(kind.data), list(layouts.items())

    def check_row(item: tuple[int, Mapping[str, Any] | RejectedRow]) -> UsableRow | RejectedRow:
        index, fields = item
        if isinstance(fields, RejectedRow):
            return fields
        try:
            line, patient = kind.parse_row(ordered[index][1], fields)
            record = reader.record(line)
        except (InvalidRecordError, InvalidInputError) as reason:
            return RejectedRow(str(reason))
        found = _inspect(kind, record) if encodes else Inspection()
        return found if isinstance(found, RejectedRow) else UsableRow(line, record.stratum, patient, found)

    rows, ahead = tee((index, row) for index, each in enumerate(ordered) for row in check.read(*each))
    items = (
        (index, RejectedRow(str(row.fields)) if isinstance(row.fields, InvalidRecordError) else row.fields)
        for index, row in ahead
    )
    # A plugin's kind has one connection to its sandbox.
    results = map_in_forks(check_row, items) if is_builtin_kind(kind.data.kind) else map(check_row, items)
    for result, (index, row) in zip(results, rows, strict=True):
        yield ordered[index][0], row, result


def count_units(
    kind: AnyKind, layouts: Mapping[RowFile, Layout], check: DictionaryCheck
) -> tuple[int, PrivacyUnit]:
    """Count the patients who have a usable row; without a patient column, the usable rows.

    Of more than 2,000, only a pseudorandom sample is encoded, whose usable share is taken for that of all.
    The arguments are those of `check_rows`.
    """
    ranks, sample, stride = dict[str | int, int](), defaultdict[int, list[bytes]](list), 1
    unit: PrivacyUnit = "record"
    for number, (*_, row) in enumerate(check_rows(kind, layouts, check, encodes=False)):
        if isinstance(row, RejectedRow):
            continue
        if row.patient is not None:
            unit = "patient"
        rank = ranks.setdefault(number if row.patient is None else row.patient, len(ranks))
        if _scramble(rank) % stride == 0:
            sample[rank].append(row.line)
        if len(sample) > _MAX_SAMPLED_UNITS:
            stride *= 2
            for dropped in [each for each in sample if _scramble(each) % stride]:
                del sample[dropped]
    read = RecordReader(kind.data).record
    usable = sum(
        any(isinstance(_inspect(kind, read(line)), Inspection) for line in lines) for lines in sample.values()
    )
    return round(len(ranks) * usable / max(1, len(sample))), unit


def _scramble(rank: int) -> int:
    """Hash a rank, so that a sample cannot follow a period in the file's order."""
    return int.from_bytes(blake2b(str(rank).encode(), digest_size=8).digest())


def _inspect(kind: AnyKind, record: Record) -> Inspection | RejectedRow:
    try:
        found = kind.inspect(record)
    except (InvalidRecordError, InvalidInputError) as reason:
        return RejectedRow(str(reason))
    if found.tokens and (limit := kind.data.max_tokens) and found.is_skipped:
        return RejectedRow(
            str(InvalidRecordError("the record", f"longer than max_tokens ({limit})")), found.tokens
        )
    return found
