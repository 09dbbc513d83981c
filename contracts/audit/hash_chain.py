"""Hash-chained log rows, and detection of tampering with them.

A row's hash is the SHA-256 of its canonical JSON (RFC 8785), including ``previous_hash`` and excluding
``hash``. The chain exposes any change unless all later rows are rewritten too. To detect that, the latest
hash must be stored where the log's writer cannot change it.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Annotated, Any, Literal, Self

import rfc8785
from pydantic import BaseModel, ConfigDict, Field

from contracts.digests import ZERO_DIGEST, Digest, sha256_digest

MAX_SAFE_INTEGER = (1 << 53) - 1
"""The largest integer that canonical JSON represents exactly."""
SafeInteger = Annotated[int, Field(ge=0, le=MAX_SAFE_INTEGER)]

TamperingKind = Literal["edited", "dropped", "inserted", "reordered", "replaced", "rewritten", "unanchored"]


class LogModel(BaseModel):
    """Base class of logged data. It is parsed strictly, so that it hashes as it was written."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)


class ChainedRow(LogModel):
    """Base class for a row of a hash chain. Subclasses add the payload fields."""

    number: Annotated[int, Field(ge=1, le=MAX_SAFE_INTEGER)]
    previous_hash: Digest
    """Hash of the preceding row; zeros in the first row."""
    hash: Digest

    @classmethod
    def after(cls, previous: "ChainedRow | None", **payload: Any) -> Self:
        """Build the row that appends ``payload`` after ``previous`` (None for an empty log)."""
        number, previous_hash = (previous.number + 1, previous.hash) if previous else (1, ZERO_DIGEST)
        draft = cls(**payload, number=number, previous_hash=previous_hash, hash=ZERO_DIGEST)
        return draft.model_copy(update={"hash": draft.computed_hash()})

    def follows(self, previous: "ChainedRow | None") -> bool:
        """Return whether the row is unedited and links to ``previous``. Row numbers are not compared."""
        previous_hash = previous.hash if previous else ZERO_DIGEST
        try:
            return self.previous_hash == previous_hash and self.hash == self.computed_hash()
        except ValueError:  # a value that no valid row can have
            return False

    def computed_hash(self) -> str:
        """Compute the hash of the row's contents. It equals ``hash`` unless the row was edited."""
        return sha256_digest(rfc8785.dumps(self.model_dump(mode="json", exclude={"hash"})))

    def line(self) -> str:
        """Serialize the row as one line of canonical JSON, without a newline."""
        return rfc8785.dumps(self.model_dump(mode="json")).decode()


@dataclass(frozen=True)
class Tampering:
    """A detected modification of rows ``first`` to ``last``, described for humans in ``sentence``."""

    kind: TamperingKind
    first: int
    last: int
    sentence: str


def check_chain(rows: Sequence[ChainedRow], last_number: int = 0) -> tuple[Tampering, ...]:
    """Find edited, dropped, inserted, reordered and replaced rows in a hash-chained log.

    Args:
        rows: The entire log, in stored order.
        last_number: A row number known from another source to exist; detects truncation.

    Returns:
        The findings, sorted by row; empty if the chain is intact.
    """
    found = [*_misplaced(rows), *_missing(rows, last_number), *_edited(rows)]
    by_number = {row.number: row for row in rows}
    found += _replaced(by_number, {each.first for each in found if each.kind == "edited"})
    return tuple(sorted(found, key=lambda each: (each.first, each.last)))


def describe_rows(first: int, last: int) -> str:
    """Return ``row 3 is`` or ``rows 3 to 5 are``, to start a message."""
    return f"row {first} is" if first == last else f"rows {first} to {last} are"


def _misplaced(rows: Sequence[ChainedRow]) -> Iterator[Tampering]:
    for number, count in Counter(row.number for row in rows).items():
        if count > 1:
            sentence = f"there are {count} rows {number}: all but one were inserted"
            yield Tampering("inserted", number, number, sentence)
    for current, following in pairwise(rows):
        if following.number < current.number:
            sentence = f"row {following.number} appears after row {current.number}"
            yield Tampering("reordered", following.number, current.number, sentence)


def _missing(rows: Sequence[ChainedRow], last_number: int) -> Iterator[Tampering]:
    """Find gaps in the row numbers, including a truncation before ``last_number``."""
    numbers = sorted({0} | {row.number for row in rows})
    if last_number > numbers[-1]:
        numbers.append(last_number + 1)
    for current, following in pairwise(numbers):
        if following > current + 1:
            first, last = current + 1, following - 1
            yield Tampering("dropped", first, last, f"{describe_rows(first, last)} missing")


def _edited(rows: Sequence[ChainedRow]) -> Iterator[Tampering]:
    for row in rows:
        if row.computed_hash() != row.hash:
            sentence = f"row {row.number} was edited: its contents do not match its hash"
            yield Tampering("edited", row.number, row.number, sentence)


def _replaced(rows: Mapping[int, ChainedRow], edited: set[int]) -> Iterator[Tampering]:
    """Find rows whose own hash is valid but differs from the next row's ``previous_hash``."""
    for number in sorted(rows):
        row, before = rows[number], rows.get(number - 1)
        if number == 1 and row.previous_hash != ZERO_DIGEST:
            yield Tampering("replaced", 1, 1, "row 1 follows another row: the log's beginning was replaced")
        if before is None or number in edited or row.previous_hash == before.hash:
            continue
        sentence = f"row {number - 1} was replaced: row {number} links to a different row"
        yield Tampering("replaced", number - 1, number - 1, sentence)
