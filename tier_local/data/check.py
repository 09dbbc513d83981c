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
from contracts.sanitize import readable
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
        self._whole = Encoder(tokenizer, data.model_copy(update={"max_tokens": UNLIMITED_TOKENS}))

    def check(self, files: Mapping[RowFile, Layout], progress: Callable[[int], None]) -> CheckResult:
        """Go through all records of the files; ``progress`` is told now and then how many are done.

        Raises:
            InvalidInputError: a file is damaged, so that its other records cannot be found.
        """
        found = CheckResult()
        done = 0
        for file, layout in files.items():
            named = f"{file.path.name} " if len(files) > 1 else ""
            for row in file.rows():
                try:
                    if isinstance(row.fields, InvalidRecordError):
                        raise row.fields
                    self._add(found, layout.parse_row(row.fields).to_json_line(self._data))
                except (InvalidRecordError, InvalidInputError) as reason:
                    found.rejected.setdefault(str(reason), Rejections()).add(
                        f"{named}{file.unit} {row.number}"
                    )
                done += 1
                if done % _PROGRESS_RECORDS == 0:
                    progress(done)
        return found

    def count_tokens(self, line: bytes) -> tuple[int, int]:
        """How many tokens the record in a line has, its answer included, and how many the first question.

        Raises:
            InvalidRecordError, InvalidInputError: the trainer would refuse it.
        """
        example = self._any_length(self._reader.record(line))
        asked = int(example.loss_mask.argmax()) if example.loss_mask.any() else len(example.input_ids)
        return self._tokens_of(example), asked

    def preview_synthetic(self, line: bytes, has_options: bool) -> str:
        """A record that nobody wrote, in the shape of the one in ``line``, marked."""
        return self._marked(synthetic_conversation(line, self._data, has_options))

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
            return self._marked(layout.parse_row(row.fields))
        except InvalidRecordError as reason:
            raise InvalidInputError(f"{file.unit} {place} is not usable: {reason}") from None

    def _marked(self, conversation: Conversation) -> str:
        """The record as the model gets it, with ⟦ and ⟧ around what it learns."""
        record = self._reader.record(conversation.to_json_line(self._data))
        example = self._fitting(record) or self._any_length(record)
        tokens, learnt = example.input_ids.tolist(), example.loss_mask.tolist()
        if self._encoder.label_token_ids:
            answer = self._encoder.label_token_ids[record.stratum]
            tokens, learnt = [*tokens, *answer], [*learnt, *(True for _ in answer)]
        changes = [at for at in range(1, len(tokens)) if learnt[at] != learnt[at - 1]]
        parts = []
        for start, end in pairwise([0, *changes, len(tokens)]):
            text = self._tokenizer.decode(tokens[start:end], clean_up_tokenization_spaces=False)
            parts.append(f"⟦{text}⟧" if learnt[start] else text)
        return readable("".join(parts))

    def _add(self, found: CheckResult, line: bytes) -> None:
        record = self._reader.record(line)
        tokens = self._tokens_of(self._any_length(record))
        found.lengths.append(tokens)
        if tokens > self._data.max_tokens:
            if self._fitting(record) is None:
                raise InvalidRecordError(
                    "the record", f"longer than the task's {self._data.max_tokens} tokens"
                )
            found.truncated += 1
        found.lines.append(line)
        found.strata.append(record.stratum)

    def _tokens_of(self, example: Example) -> int:
        return len(example.input_ids) + max(map(len, self._encoder.label_token_ids), default=0)

    def _any_length(self, record: Record) -> Example:
        return self._whole.encode([record]).examples[0]

    def _fitting(self, record: Record) -> Example | None:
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
    parted = split_records(
        [record_text(line) for line in checked.lines], np.array(checked.strata, dtype=np.int64)
    )
    is_held_out = parted.is_held_out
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
    return parted


def record_text(line: bytes) -> str:
    """What makes a record this one and no other; one system message stands before many."""
    fields = json.loads(line)
    if "text" in fields:
        return str(fields["text"])
    return "\n".join(turn["content"] for turn in fields["messages"] if turn["role"] != "system")
