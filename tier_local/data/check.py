"""What a trainer makes of people's files: how many records it takes, and why not the others.

Each record goes through the trainer's own code, ``RecordReader`` and ``Encoder``: what is refused here would
be refused there, and what is written here is read there. No reason quotes a record.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from collegium.system.files import atomic_writer
from contracts.sanitize import sanitize_text
from contracts.task.data import ChatData, ChoicesData
from tier_local.data.layouts import Conversation, Layout
from tier_local.data.row_files import RowFile
from tier_local.data.split import Split, split_records
from tier_local.data.synthetic import synthetic_conversation
from tier_local.errors import InvalidInputError
from tier_local.files import make_output_folder
from tier_local.training.encoding import Encoder, Example
from tier_local.training.records import HELDOUT_FILE, TRAINING_FILE, InvalidRecordError, Record, RecordReader

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_MAX_LOCATIONS = 5
_PROGRESS_RECORDS = 1000
UNLIMITED_TOKENS = 1 << 20
"""No record has more: it has at most as many bytes."""


@dataclass
class Rejections:
    """How many records a reason keeps out, and where the first of them are."""

    records: int = 0
    locations: list[str] = field(default_factory=list)

    def add(self, place: str) -> None:
        """Count one more."""
        self.records += 1
        if len(self.locations) < _MAX_LOCATIONS:
            self.locations.append(place)


@dataclass
class CheckResult:
    """What was found in the files.

    ``lines`` are the usable records as a trainer reads them, and ``strata`` their strata's numbers.
    ``lengths`` are in tokens, answers included and before anything is cut; also of records that are too long.
    """

    lines: list[bytes] = field(default_factory=list)
    strata: list[int] = field(default_factory=list)
    lengths: list[int] = field(default_factory=list)
    rejected: dict[str, Rejections] = field(default_factory=dict)
    truncated: int = 0


class DataChecker:
    """Does with records what the trainer of one task does."""

    def __init__(self, data: ChatData | ChoicesData, tokenizer: PreTrainedTokenizerFast) -> None:
        """Raises InvalidInputError when the base model's template cannot ask what the task asks."""
        self._data, self._tokenizer = data, tokenizer
        self._reader = RecordReader(data)
        self._encoder = Encoder(tokenizer, data)
        self._unlimited_encoder = Encoder(tokenizer, data.model_copy(update={"max_tokens": UNLIMITED_TOKENS}))

    def check(self, files: Mapping[RowFile, Layout], progress: Callable[[int], None]) -> CheckResult:
        """Go through all records of the files; ``progress`` is told now and then how many are done.

        Raises:
            InvalidInputError: a file is damaged, so that its other records cannot be found.
        """
        result = CheckResult()
        done = 0
        for file, layout in files.items():
            named = f"{file.path.name} " if len(files) > 1 else ""
            for row in file.rows():
                try:
                    if isinstance(row.fields, InvalidRecordError):
                        raise row.fields
                    self._add(result, layout.parse_row(row.fields).to_json_line(self._data))
                except (InvalidRecordError, InvalidInputError) as reason:
                    result.rejected.setdefault(str(reason), Rejections()).add(
                        f"{named}{file.unit} {row.number}"
                    )
                done += 1
                if done % _PROGRESS_RECORDS == 0:
                    progress(done)
        return result

    def count_tokens(self, line: bytes) -> tuple[int, int]:
        """How many tokens the record in a line has, its answer included, and how many the first question.

        Raises:
            InvalidRecordError, InvalidInputError: the trainer would refuse it.
        """
        example = self._encode_untruncated(self._reader.record(line))
        prompt_length = int(example.loss_mask.argmax()) if example.loss_mask.any() else len(example.input_ids)
        return self._count_tokens(example), prompt_length

    def preview_synthetic(self, line: bytes, has_options: bool) -> str:
        """A record that nobody wrote, in the shape of the one in ``line``, marked."""
        return self._preview(synthetic_conversation(line, self._data, has_options))

    def preview_row(self, file: RowFile, layout: Layout, place: int) -> str:
        """The file's record at a place, marked.

        Raises:
            InvalidInputError: there is none, or it is not usable.
        """
        row = next((row for row in file.rows() if row.number == place), None)
        if row is None:
            raise InvalidInputError(f"{file.path} has no record at {file.unit} {place}")
        try:
            if isinstance(row.fields, InvalidRecordError):
                raise row.fields
            return self._preview(layout.parse_row(row.fields))
        except InvalidRecordError as reason:
            raise InvalidInputError(f"{file.unit} {place} is not usable: {reason}") from None

    def _preview(self, conversation: Conversation) -> str:
        """The record as the model gets it, with ⟦ and ⟧ around what it learns."""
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

    def _add(self, result: CheckResult, line: bytes) -> None:
        record = self._reader.record(line)
        tokens = self._count_tokens(self._encode_untruncated(record))
        result.lengths.append(tokens)
        if tokens > self._data.max_tokens:
            if self._encode(record) is None:
                raise InvalidRecordError(
                    "the record", f"longer than the task's {self._data.max_tokens} tokens"
                )
            result.truncated += 1
        result.lines.append(line)
        result.strata.append(record.stratum)

    def _count_tokens(self, example: Example) -> int:
        return len(example.input_ids) + max(map(len, self._encoder.label_token_ids), default=0)

    def _encode_untruncated(self, record: Record) -> Example:
        return self._unlimited_encoder.encode([record]).examples[0]

    def _encode(self, record: Record) -> Example | None:
        """The record as it is learnt; None where it is left out."""
        try:
            return self._encoder.encode([record]).examples[0]
        except InvalidInputError:
            return None


def write_split(checked: CheckResult, folder: Path) -> Split:
    """Write the hospital's two files into ``folder``; which record is in which.

    Raises:
        InvalidInputError: there are no two unlike records, or the files cannot be written.
    """
    split = split_records(
        [record_text(line) for line in checked.lines], np.array(checked.strata, dtype=np.int64)
    )
    is_held_out = split.is_held_out
    if is_held_out.all() or not is_held_out.any():
        raise InvalidInputError(
            "no stratum has two usable records that are not nearly the same: none can be held out; an "
            "instruction that all have in common belongs before what differs, or into a system message"
        )
    make_output_folder(folder)
    try:
        with (
            atomic_writer(folder / TRAINING_FILE, is_private=True) as train,
            atomic_writer(folder / HELDOUT_FILE, is_private=True) as heldout,
        ):
            for line, is_out in zip(checked.lines, is_held_out.tolist(), strict=True):
                (heldout if is_out else train).write(line + b"\n")
    except OSError as error:
        raise InvalidInputError(f"cannot write into {folder}: {error.strerror}") from error
    return split


def record_text(line: bytes) -> str:
    """What makes a record this one and no other; one system message stands before many."""
    fields = json.loads(line)
    if "text" in fields:
        return str(fields["text"])
    return "\n".join(turn["content"] for turn in fields["messages"] if turn["role"] != "system")
