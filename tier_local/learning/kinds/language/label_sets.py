"""Sets of labels: a list, a text with separators, or one row for each label."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Any, Self

from tier_local.learning.data.cells import parse_cell, parse_text
from tier_local.learning.data.layout import Columns, get_nested
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import Row

_EMPTY = "empty; write [] if no label applies"


@dataclass(frozen=True)
class LabelSets:
    """The notation of a file's label sets.

    Attributes:
        splits_commas: Whether commas separate labels. They do only in a file that has no other way.
        merged: The whole set of each record that has several rows, by the number of its first row.
        skipped: The numbers of those records' other rows.
    """

    splits_commas: bool = True
    merged: Mapping[int, list[str]] = field(default_factory=dict, repr=False)
    skipped: frozenset[int] = field(default=frozenset(), repr=False)

    @classmethod
    def detect(cls, file: RowFile, columns: Columns) -> Self:
        """Read a file whose rows belong together if they differ only in their labels."""
        groups = defaultdict[bytes, dict[int, Any]](dict)
        for row in file.rows():
            with suppress(InvalidRecordError):
                fields = row.require_fields()
                groups[_hash_others(fields, columns)][row.number] = get_nested(fields, columns["labels"][0])
        cells = [cell for group in groups.values() for cell in group.values()]
        divided = [group for group in groups.values() if len(set(map(str, group.values()))) > 1]
        has_row_per_label = 2 * sum(map(len, divided)) > len(cells)
        has_separator = any(isinstance(cell, str) and re.search("[;|]", cell) for cell in cells)
        sets, merged, skipped = cls(not (has_separator or has_row_per_label)), {}, set[int]()
        # Without a patient column, a few equal texts may be different people's.
        for group in divided if has_row_per_label or "patient" in columns else ():
            with suppress(InvalidRecordError):
                filled = [sets.parse(cell) for cell in group.values() if cell not in (None, "")]
                first, *others = group
                if filled:
                    merged[first] = sorted({label for labels in filled for label in labels})
                    skipped.update(others)
        return replace(sets, merged=merged, skipped=frozenset(skipped))

    def merge_rows(self, rows: Iterable[Row], column: str) -> Iterator[Row]:
        """Yield one row for each record, with all its labels in `column`."""
        for row in rows:
            if row.number in self.merged:
                yield Row(row.number, {**row.require_fields(), column: self.merged[row.number]})
            elif row.number not in self.skipped:
                yield row

    def parse(self, cell: Any) -> list[str]:
        """Return a cell's distinct labels in order. Raises `InvalidRecordError`."""
        # A missing value may mean "not coded yet". Only an empty list says that no label applies.
        if cell is None:
            raise InvalidRecordError("labels", _EMPTY)
        if not isinstance(items := parse_cell(cell), list):
            items = re.split("[,;|]" if self.splits_commas else "[;|]", parse_text("labels", cell))
        # Numbers may be a multi-hot vector, or codes that have lost their zeros.
        if not all(isinstance(item, str) and not re.search(r"[\[\]{};]", item) for item in items):
            raise InvalidRecordError("labels", "neither a JSON list of strings, nor labels with separators")
        if not (labels := sorted({item.strip() for item in items} - {""})) and items:
            raise InvalidRecordError("labels", _EMPTY)
        return labels


SEPARATE_ROWS = LabelSets()
"""Each row is a record of its own."""


def _hash_others(fields: Mapping[str, Any], columns: Columns) -> bytes:
    cells = {role: [get_nested(fields, name) for name in names] for role, names in columns.items()}
    del cells["labels"]
    if "patient" in cells:
        cells["patient"] = [parse_patient(cells["patient"][0])]
    return sha256(ascii(cells).encode()).digest()
