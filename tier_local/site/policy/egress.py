"""A hospital's egress log: a hash-chained record of data sent and training started.

Step, reply and privacy budgets are computed from these rows, so there is no second counter that a crash could
leave inconsistent. These invariants hold wherever the process is killed:

* Write-ahead: a row is on disk before its bytes are sent or its steps start. A crash in between overcounts,
  and never undercounts.
* A partial last line was never acted on, and is dropped before the next row is written.
* A log that fails verification accepts no more rows, so nothing can be sent.

`head.json` holds the newest row's number and hash, which exposes truncation. So does a high-water mark, which
the site's sandbox cannot take back (see `marks`). Anyone outside the sandbox who can write the folder can
rewrite the log, so the head's hash should regularly be copied off the machine.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from operator import not_
from pathlib import Path
from typing import Annotated, Any, Literal, Self, TypeVar

import rfc8785
from pydantic import Field, ValidationError

from collegium.common.system.files import atomic_write, sync_folder, wait_for_lock
from contracts.api.status import Privacy
from contracts.audit.hash_chain import (
    MAX_SAFE_INTEGER,
    ChainedRow,
    LogModel,
    SafeInteger,
    Tampering,
    check_chain,
)
from contracts.digests import Digest, sha256_digest
from contracts.job import JobKind
from contracts.sanitize import describe_validation_error
from contracts.task.privacy import DifferentialPrivacy
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy.marks import Mark, Marks

LOG_FILE = "egress.jsonl"
HEAD_FILE = "head.json"
ROW_MARKS, TASK_MARKS = "egress", "private-task"
"""The sequences of marks for the log's rows, and for the digests of the tasks that it has charged."""
_LOCK_FILE = "lock"

PayloadKind = Literal[
    "adapter",
    "gradient",
    "average",
    "metrics",
    "loss_sums",
    "probe_losses",
    "statistics",
    "validation",
    "masking_key",
    "dry_run",
    "receipt",
    "participation",
    "refusal",
    "failure",
    "summary",
]


class _Entry(LogModel):
    time_unix_s: SafeInteger
    task_digest: Digest
    parent_digest: Digest
    policy_digest: Digest
    """Digest of the policy that was in force."""


class Payload(LogModel):
    """Size and digest of one item sent: an update's or an average's file, or else canonical JSON."""

    kind: PayloadKind
    size_bytes: SafeInteger
    digest: Digest

    @classmethod
    def from_json(cls, kind: PayloadKind, body: dict[str, Any]) -> Self:
        """Describe an item by its canonical JSON (RFC 8785)."""
        data = rfc8785.dumps(body)
        return cls(kind=kind, size_bytes=len(data), digest=sha256_digest(data))


class TrainingEvent(_Entry):
    """Log entry for training that was started."""

    kind: Literal["training"] = "training"
    steps: SafeInteger
    """0 for a retry, whose steps an earlier row counts."""


class EgressEvent(_Entry):
    """Log entry for data that was sent, or was about to be sent when the process died."""

    kind: Literal["egress"] = "egress"
    recipient: Annotated[str, Field(min_length=1, max_length=200)]
    payloads: Annotated[tuple[Payload, ...], Field(min_length=1, max_length=8, strict=False)]
    privacy_cost: dict[str, float] | None = None
    """Unused. It stays because the hashes of existing rows cover it."""
    charge: int | None = Field(None, exclude_if=not_)
    """The `PrivacyEvent` that pays for this release: 1 for the log's first, and so on."""
    result_id: str | None = Field(None, exclude_if=not_)
    """Identifies the computation behind a charged release, so that resending it is free."""
    depends_on_records: bool = False
    """Whether the records were opened for this reply; such replies count against the policy's limit."""


class PrivacyEvent(_Entry):
    """Log entry for a charge to the privacy budget. It pays for one release."""

    kind: Literal["privacy"] = "privacy"
    dataset: str
    settings: DifferentialPrivacy
    use: JobKind
    count: SafeInteger
    """Training steps, or else jobs."""
    is_assumed: bool
    """Whether it stands for work whose own rows may have been lost with the machine."""
    task_total: Privacy
    dataset_total: Privacy
    """An upper bound on every patient's total, in all data sets. Both totals include this charge."""


class RetryEvent(_Entry):
    """Log entry for a job that took over a charge under which nothing was released."""

    kind: Literal["retry"] = "retry"
    charge: SafeInteger
    """The `PrivacyEvent` that it took over: 1 for the log's first, and so on."""


class UnmaskingEvent(_Entry):
    """Log entry for a sum that the site let the server unmask. `parent_digest` is the starting adapter's."""

    kind: Literal["unmasking"] = "unmasking"
    use: JobKind
    cohort: Annotated[tuple[str, ...], Field(strict=False)]
    counts: Annotated[tuple[int, ...], Field(strict=False)]
    """The numbers of records by which the cohort was weighted."""


Entry = TrainingEvent | EgressEvent | PrivacyEvent | RetryEvent | UnmaskingEvent
_Event = TypeVar("_Event", bound=_Entry)


class EgressRow(ChainedRow):
    """A log entry with its position and hashes in the chain."""

    entry: Annotated[Entry, Field(discriminator="kind")]


class _Head(LogModel):
    number: Annotated[int, Field(ge=1, le=MAX_SAFE_INTEGER)]
    hash: Digest


class EgressLog:
    """A verified, exclusively locked egress log. Obtain it from `lock_egress_log`."""

    def __init__(self, folder: Path, descriptor: int, rows: list[EgressRow], marks: Marks) -> None:
        self._folder, self._descriptor = folder, descriptor
        self._rows, self._marks = rows, marks

    @property
    def rows(self) -> Sequence[EgressRow]:
        """Every row, oldest first."""
        return self._rows

    @property
    def newest_unix_s(self) -> int:
        """The newest row's time; 0 in an empty log."""
        return max((row.entry.time_unix_s for row in self._rows), default=0)

    def append(self, entry: Entry) -> EgressRow:
        """Append an entry to the hash chain, fsync it, update the marks and `head.json`, and return the row.

        Raises:
            PolicyRefusalError: The log cannot be written.
        """
        row = EgressRow.after(self._rows[-1] if self._rows else None, entry=entry)
        try:
            _write_all(self._descriptor, row.line().encode() + b"\n")
            os.fsync(self._descriptor)
            _mark_rows(self._marks, [row])
            head = _Head(number=row.number, hash=row.hash)
            atomic_write(self._folder / HEAD_FILE, head.model_dump_json().encode())
        except OSError as error:
            raise PolicyRefusalError(Rule.EGRESS_LOG, f"{self._folder}: {error.strerror}") from error
        self._rows.append(row)
        return row


@contextmanager
def lock_egress_log(folder: Path) -> Iterator[EgressLog]:
    """Open or create the egress log in `folder`, verify its hash chain, and yield it under a file lock.

    Waits for the exclusive lock. A partial last line, left by a crash, is removed from the file.

    Raises:
        PolicyRefusalError: The log cannot be read or written, or has been tampered with.
    """
    flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
    with ExitStack() as opened:
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            opened.callback(os.close, lock := os.open(folder / _LOCK_FILE, flags, 0o600))
            wait_for_lock(lock)
            opened.callback(os.close, descriptor := os.open(folder / LOG_FILE, flags | os.O_APPEND, 0o600))
            marks, data = Marks(folder), (folder / LOG_FILE).read_bytes()
            rows = _get_verifier(folder).verify(data)
            if tampering := _check_marks(marks, rows):
                raise ValueError(tampering[0].sentence)
            _drop_partial_line(folder, descriptor, data)
            if rows and Mark(ROW_MARKS, rows[-1].number, rows[-1].hash) not in marks.select(ROW_MARKS):
                # Its writer was killed, perhaps before the row was on disk, or the log is a copy.
                os.fsync(descriptor)
            _mark_rows(marks, rows)
        except OSError as error:
            raise PolicyRefusalError(Rule.EGRESS_LOG, f"{folder}: {error}") from error
        except ValueError as error:
            remedy = "find the cause, then run `collegium hospital budget --recover --assume-spent`"
            raise PolicyRefusalError(Rule.EGRESS_LOG, f"{folder}: {error}; {remedy}") from error
        yield EgressLog(folder, descriptor, rows, marks)


def read_rows(folder: Path) -> tuple[EgressRow, ...]:
    """Read the egress log in `folder` without locking or verifying it. Skips a partial last line.

    Raises:
        OSError: The log cannot be read.
        ValueError: A line is not a valid row; the message gives its number.
    """
    return tuple(_parse_rows((folder / LOG_FILE).read_bytes()))


def select_events(rows: Sequence[EgressRow], event_type: type[_Event]) -> list[_Event]:
    """Return the rows' entries of one type, oldest first."""
    entries: list[_Entry] = [row.entry for row in rows]
    return [entry for entry in entries if isinstance(entry, event_type)]


def verify_log(folder: Path, rows: Sequence[EgressRow]) -> tuple[Tampering, ...]:
    """Check an egress log for edited, deleted, inserted or reordered rows, and return the findings.

    Verifies the hash chain of `rows`, and compares it with the newest row number and hash stored in
    `folder/head.json` and with the high-water marks, which exposes truncation. The result is empty if the log
    is intact.

    Raises:
        OSError: The head file or the marks cannot be read.
        ValueError: The head file is malformed.
    """
    return _check_head(folder, rows) or _check_marks(Marks(folder), rows)


def _check_marks(marks: Marks, rows: Sequence[EgressRow]) -> tuple[Tampering, ...]:
    """Compare the marks with rows whose chain is intact."""
    mark = marks.find_violation(
        ROW_MARKS, lambda number: rows[number - 1].hash if 0 < number <= len(rows) else None
    )
    if mark is None:
        return ()
    if mark.length > len(rows):
        sentence = f"the log has {len(rows)} rows, but once had {mark.length}"
        return (Tampering("dropped", len(rows) + 1, mark.length, sentence),)
    return (Tampering("replaced", mark.length, mark.length, f"row {mark.length} does not match its mark"),)


def _mark_rows(marks: Marks, newest: Sequence[EgressRow]) -> None:
    for task_digest in {each.task_digest for each in select_events(newest, PrivacyEvent)}:
        marks.add(Mark(TASK_MARKS, 0, task_digest))
    if newest:
        marks.advance(Mark(ROW_MARKS, newest[-1].number, newest[-1].hash))


def _check_head(folder: Path, rows: Sequence[EgressRow]) -> tuple[Tampering, ...]:
    head = _read_head(folder)
    if head is None:
        # A crash can leave a single row without a head file; that is not tampering.
        missing = Tampering("dropped", len(rows) + 1, len(rows) + 1, f"{HEAD_FILE} is missing")
        return check_chain(rows) + ((missing,) if len(rows) > 1 else ())
    problems = check_chain(rows, head.number)
    head_rows = [row for row in rows if row.number == head.number]
    if head_rows and head_rows[0].hash != head.hash:
        sentence = f"row {head.number} does not match the hash in {HEAD_FILE}"
        problems += (Tampering("replaced", head.number, head.number, sentence),)
    return problems


class _IncrementalVerifier:
    """Verifies a log, without parsing and hashing again the part that is unchanged since the last call.

    A site opens its log several times per reply, and with gradient averaging it replies at every step.
    """

    def __init__(self, folder: Path) -> None:
        self._folder, self._data = folder, b""
        self._rows: list[EgressRow] = []

    def verify(self, data: bytes) -> list[EgressRow]:
        """Return the rows. Raises `ValueError` if one is invalid, or the log was tampered with."""
        rows = self._extend(data)
        if rows is None:
            rows = list(_parse_rows(data))
            if tampering := _check_head(self._folder, rows):
                raise ValueError(tampering[0].sentence)
        self._data, self._rows = data[: data.rfind(b"\n") + 1], rows
        return rows.copy()

    def _extend(self, data: bytes) -> list[EgressRow] | None:
        """Return all rows if `data` continues the verified chain up to the head file, else None."""
        if not (self._rows and data.startswith(self._data)):
            return None
        rows = self._rows.copy()
        for row in _parse_rows(data[len(self._data) :], first_line=len(rows) + 1):
            if row.number != rows[-1].number + 1 or not row.follows(rows[-1]):
                return None
            rows.append(row)
        return rows if _read_head(self._folder) == _Head(number=rows[-1].number, hash=rows[-1].hash) else None


_get_verifier = lru_cache(maxsize=16)(_IncrementalVerifier)


def _drop_partial_line(folder: Path, descriptor: int, data: bytes) -> None:
    complete_bytes = data.rfind(b"\n") + 1
    if complete_bytes < len(data):
        os.ftruncate(descriptor, complete_bytes)
    if complete_bytes == 0:
        # Make the new file's directory entry durable too.
        sync_folder(folder)


def _parse_rows(data: bytes, first_line: int = 1) -> Iterator[EgressRow]:
    for number, line in enumerate(data.split(b"\n")[:-1], start=first_line):
        try:
            yield EgressRow.model_validate_json(line)
        except ValidationError as error:
            fault = describe_validation_error(error, "the line")
            raise ValueError(f"{LOG_FILE} line {number} is not a valid row: {fault}") from None


def _read_head(folder: Path) -> _Head | None:
    try:
        return _Head.model_validate_json((folder / HEAD_FILE).read_bytes())
    except FileNotFoundError:
        return None
    except ValidationError:
        raise ValueError(f"{HEAD_FILE} does not hold a row's number and hash") from None


def _write_all(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]
