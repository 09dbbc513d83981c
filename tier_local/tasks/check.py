"""Validation of a dataset against a task: which records are usable, and why the others are not.

Each record passes through the trainer's own `RecordReader` and `Encoder`, so the check and the trainer always
agree. Rejection reasons never quote a record.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from collegium.system.files import atomic_writer
from contracts.sanitize import sanitize_text
from contracts.task.data import LanguageData
from tier_local.data.columns import Columns
from tier_local.data.records import HELDOUT_FILE, TRAINING_FILE, InvalidRecordError, Record, RecordReader
from tier_local.data.row_files import Row, RowFile
from tier_local.data.split import Split, split_independently, split_patients, split_records
from tier_local.errors import InvalidInputError
from tier_local.files import make_output_folder
from tier_local.kinds.language.encoding import Encoder, Example
from tier_local.kinds.language.layouts import Conversation, Layout
from tier_local.kinds.language.synthetic import build_synthetic_conversation

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_MAX_LOCATIONS = 5
_MIN_PROSE_WORDS = 5
_MIN_DISTINCT = 0.8
"""Identical rows stay on one side of a split, and count once in a vote. Too many would distort both."""
_PROGRESS_RECORDS = 1000
UNLIMITED_TOKENS = 1 << 20
"""A `max_tokens` that no record exceeds, because a record has at most this many bytes."""


@dataclass
class Rejections:
    """The number of records rejected for one reason, and the locations of the first few."""

    records: int = 0
    locations: list[str] = field(default_factory=list)

    def add(self, location: str) -> None:
        """Count one rejected record, given its location, such as `line 7`."""
        self.records += 1
        if len(self.locations) < _MAX_LOCATIONS:
            self.locations.append(location)


@dataclass
class CheckResult:
    """The result of checking a dataset.

    Attributes:
        lines: The usable records, as JSON lines in the trainer's format.
        strata: The stratum index of each line.
        patients: The patient's identifier for each line; empty if the files have no such column.
        lengths: Tokens per record, including the completion, before truncation. Also covers records that were
            rejected as too long.
        rejected: The rejected records, by reason.
        truncated: Number of usable records that will be truncated.
        features: For each feature, the number of usable records in each of its bins.
    """

    lines: list[bytes] = field(default_factory=list)
    strata: list[int] = field(default_factory=list)
    lengths: list[int] = field(default_factory=list)
    rejected: dict[str, Rejections] = field(default_factory=dict)
    truncated: int = 0
    patients: list[str] = field(default_factory=list)
    features: dict[str, dict[str, int]] = field(default_factory=dict)

    def add(self, line: bytes, stratum: int, patient: str | None) -> None:
        """Keep one usable record."""
        self.lines.append(line)
        self.strata.append(stratum)
        if patient is not None:
            self.patients.append(patient)


class AnyLayout(Protocol):
    """The assignment of a file's columns, for any kind of task."""

    @property
    def columns(self) -> Columns:
        """The column names by role."""

    def read(self, file: RowFile) -> Iterator[Row]:
        """Return one row for each of the file's records."""


def check_rows(
    files: Mapping[RowFile, AnyLayout],
    add: Callable[[RowFile, Mapping[str, Any]], None],
    result: CheckResult,
    progress: Callable[[int], None],
) -> None:
    """Call `add` with every row. If it raises, count the row in `result` as rejected for that reason."""
    if len({"patient" in layout.columns for layout in files.values()}) > 1:
        raise InvalidInputError("only some of the files have a patient column: give all of them one")
    rows = ((file, row) for file, layout in files.items() for row in layout.read(file))
    for done, (file, row) in enumerate(rows, 1):
        try:
            add(file, row.require_fields())
        except (InvalidRecordError, InvalidInputError) as reason:
            named = f"{file.path.name} " if len(files) > 1 else ""
            result.rejected.setdefault(str(reason), Rejections()).add(f"{named}{file.unit} {row.number}")
        if done % _PROGRESS_RECORDS == 0:
            progress(done)


class DataChecker:
    """Validates, tokenizes and previews records exactly as a task's trainer would.

    Args:
        data: The `data` section of the task spec.
        tokenizer: The base model's tokenizer.

    Raises:
        InvalidInputError: The chat template or tokenizer cannot represent the task.
    """

    def __init__(self, data: LanguageData, tokenizer: PreTrainedTokenizerFast) -> None:
        self._data, self._tokenizer = data, tokenizer
        self._reader = RecordReader(data)
        self._encoder = Encoder(tokenizer, data)
        self._unlimited_encoder = Encoder(tokenizer, data.model_copy(update={"max_tokens": UNLIMITED_TOKENS}))

    def check(self, files: Mapping[RowFile, Layout], progress: Callable[[int], None]) -> CheckResult:
        """Parse and tokenize every row as the trainer would, and collect the usable and the rejected ones.

        An invalid row does not raise; it is counted in the result under its reason.

        Args:
            files: The files, each with its column layout.
            progress: Called every 1,000 rows with the number done.

        Raises:
            InvalidInputError: A file is too corrupt to read to the end, or only some name their patients.
        """
        result = CheckResult()
        check_rows(
            files, lambda file, fields: self._add(result, files[file].parse_row(fields)), result, progress
        )
        return result

    def count_tokens(self, line: bytes) -> tuple[int, int]:
        """Return the total length of a record and the length of its first prompt, in tokens.

        Raises:
            InvalidRecordError: The JSON line does not fit the task.
            InvalidInputError: The chat template rejects the record.
        """
        example = self._encode_untruncated(self._reader.record(line))
        prompt_length = int(example.loss_mask.argmax()) if example.loss_mask.any() else len(example.input_ids)
        return self._count_tokens(example), prompt_length

    def list_token_ids(self, line: bytes) -> list[int]:
        """Return the token ids of a record. Raises as `count_tokens` does."""
        return [*self._encode_untruncated(self._reader.record(line)).input_ids.tolist()]

    def preview_synthetic(self, line: bytes, has_options: bool) -> str:
        """Render a synthetic record as the model sees it, with the loss mask between ⟦ and ⟧.

        Args:
            line: A real record. Only its sequence of roles is used.
            has_options: Whether to show a multiple-choice question.
        """
        return self._preview(build_synthetic_conversation(line, self._data, has_options))

    def preview_row(self, file: RowFile, layout: Layout, number: int) -> str:
        """Render one row of a file as the model sees it, with the loss mask between ⟦ and ⟧.

        Args:
            file: The data file.
            layout: Its column layout.
            number: The row's `Row.number`.

        Raises:
            InvalidInputError: The row does not exist or is not usable.
        """
        row = next((row for row in file.rows() if row.number == number), None)
        if row is None:
            raise InvalidInputError(f"{file.path} has no record at {file.unit} {number}")
        try:
            return self._preview(layout.parse_row(row.require_fields()))
        except InvalidRecordError as reason:
            raise InvalidInputError(f"{file.unit} {number} is not usable: {reason}") from None

    def _preview(self, conversation: Conversation) -> str:
        """Decode the tokenized record, with ⟦ and ⟧ around the tokens in the loss mask."""
        record = self._reader.record(conversation.to_json_line(self._data))
        example = self._encode(record) or self._encode_untruncated(record)
        tokens, loss_mask = example.input_ids.tolist(), example.loss_mask.tolist()
        if self._encoder.label_token_ids:
            label_ids = self._encoder.label_token_ids[record.stratum]
            tokens, loss_mask = [*tokens, *label_ids], [*loss_mask, *(True for _ in label_ids)]
        changes = [at for at in range(1, len(tokens)) if loss_mask[at] != loss_mask[at - 1]]
        parts = []
        for start, end in pairwise([0, *changes, len(tokens)]):
            text = self._tokenizer.decode(tokens[start:end], clean_up_tokenization_spaces=False)
            parts.append(f"⟦{text}⟧" if loss_mask[start] else text)
        return sanitize_text("".join(parts))

    def _add(self, result: CheckResult, conversation: Conversation) -> None:
        record = self._reader.record(line := conversation.to_json_line(self._data))
        tokens = self._count_tokens(self._encode_untruncated(record))
        result.lengths.append(tokens)
        if tokens > self._data.max_tokens:
            if self._encode(record) is None:
                raise InvalidRecordError("the record", f"longer than max_tokens ({self._data.max_tokens})")
            result.truncated += 1
        result.add(line, record.stratum, conversation.patient)

    def _count_tokens(self, example: Example) -> int:
        return len(example.input_ids) + max(map(len, self._encoder.label_token_ids), default=0)

    def _encode_untruncated(self, record: Record) -> Example:
        return self._unlimited_encoder.encode([record]).examples[0]

    def _encode(self, record: Record) -> Example | None:
        """Return the example as it is trained on, or None if it is skipped."""
        try:
            return self._encoder.encode([record]).examples[0]
        except InvalidInputError:
            return None


def write_split(
    checked: CheckResult, folder: Path, patient_hashes: Sequence[bytes] = (), *, is_private: bool = False
) -> Split:
    """Hold out about 10% of the usable records; write `train.jsonl` and `heldout.jsonl` into `folder`.

    The split is deterministic, and keeps each patient, or else near-duplicates, on one side. Existing files
    are replaced, and only their owner can read the new ones.

    Args:
        checked: The usable records.
        folder: Created if needed.
        patient_hashes: The keyed hash of each record's patient. Without them, the files name no patient.
        is_private: Split by hashes alone, as differential privacy needs, without regard to rare strata and
            near-duplicates.

    Raises:
        InvalidInputError: One of the two sets would be empty, or the files cannot be written.
    """
    if (
        checked.features
        and not checked.patients
        and len(set(checked.lines)) < _MIN_DISTINCT * len(checked.lines)
    ):
        raise InvalidInputError(
            "many records are identical; remove the copies, or tell them apart with --column patient=NAME"
        )
    texts, strata_N = list(map(record_text, checked.lines)), np.array(checked.strata, dtype=np.int64)
    if is_private:
        split = split_independently(checked.patients or [" ".join(each.casefold().split()) for each in texts])
    elif checked.patients:
        split = split_patients(checked.patients, texts, strata_N)
    else:
        split = split_records(texts, strata_N)
    is_held_out = split.is_held_out
    if is_held_out.all() or not is_held_out.any():
        if is_private:
            raise InvalidInputError("cannot hold out a tenth of so few patients or records")
        if checked.patients:
            raise InvalidInputError("cannot hold out any records: no stratum has two patients")
        raise InvalidInputError(
            "cannot hold out any records: no stratum has two usable records that are not near-duplicates; "
            "move text that all records share to the start of the prompt, or into a system message"
        )
    lines = map(_add_patient, checked.lines, patient_hashes) if patient_hashes else checked.lines
    make_output_folder(folder)
    try:
        with (
            atomic_writer(folder / TRAINING_FILE, is_private=True) as train,
            atomic_writer(folder / HELDOUT_FILE, is_private=True) as heldout,
        ):
            for line, is_out in zip(lines, is_held_out.tolist(), strict=True):
                (heldout if is_out else train).write(line + b"\n")
    except OSError as error:
        raise InvalidInputError(f"cannot write into {folder}: {error.strerror}") from error
    return split


def _add_patient(line: bytes, patient: bytes) -> bytes:
    return json.dumps(json.loads(line) | {"patient": patient.hex()}, ensure_ascii=False).encode()


def record_text(line: bytes) -> str:
    """Return the text of a JSON Lines record for duplicate detection: all content but the system message."""
    fields = json.loads(line)
    if "fields" in fields:
        first, *others = fields["fields"].values()
        if len(others) == 1 and isinstance(first, str) and len(first.split()) >= _MIN_PROSE_WORDS:
            return first
        # As JSON, all rows of a table resemble each other, so only identical ones count.
        return sha256(line).hexdigest()
    if "text" in fields:
        return str(fields["text"])
    return "\n".join(turn["content"] for turn in fields["messages"] if turn["role"] != "system")
