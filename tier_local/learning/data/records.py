"""Reading and validation of a hospital's JSON Lines datasets.

A line is `{"text": …, "label": …}` in a classification task. In a chat task it is `{"messages": [{"role": …,
"content": …}, …]}`, plus `stratum` if the task has strata. In a text task it is `{"text": …}`. In other kinds
of task it is `{"fields": {COLUMN: …, …}}`. Any line may have a `patient`, and `trainer_columns` if the task
has `trainer_roles`, and `image` if it reads images. `collegium check` converts other formats to these.

Errors name the file, the line and the problem. They never quote a record, because they end up in logs.
"""

import codecs
import hashlib
import json
import re
import unicodedata
from abc import abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

from pydantic import BaseModel, ConfigDict, Field, StrictStr, ValidationError

from contracts.digests import digest_chunks, format_digest, sha256_digest
from contracts.sanitize import sanitize_line
from contracts.task.data import Data, get_strata
from contracts.task.images import MAX_IMAGE_SIZE
from contracts.task.privacy import PrivacyUnit
from contracts.task.tags import RecordFormat
from tier_local.common.errors import InvalidInputError, explain_os_error

TRAINING_FILE = "train.jsonl"
HELDOUT_FILE = "heldout.jsonl"
TEST_FILE = "test.jsonl"
"""The records that neither train nor vote. A data set may have none."""
RECORD_FILES = (TRAINING_FILE, HELDOUT_FILE, TEST_FILE)
_MIN_PROSE_WORDS = 5
MAX_RECORD_BYTES = 1 << 20
_MAX_IMAGE_BYTES = 5 * MAX_IMAGE_SIZE**2
"""In base64, of a PNG whose colours do not compress."""

MessageRole = Literal["system", "user", "assistant"]
FileVersion = tuple[int, int, int] | None
"""A file's inode, size and time of change; None if it is missing."""
_Parsed = TypeVar("_Parsed")


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Message(_Part):
    """One turn of a conversation."""

    role: MessageRole
    content: StrictStr


@dataclass(frozen=True)
class Record:
    """One validated record, before tokenization.

    Attributes:
        messages: In a chat task, the conversation, ending with the assistant's completion. In a
            classification or text task, one user message with the text.
        stratum: Index of the record's stratum, which in a classification task is its label.
        patient: The keyed hash of the patient's identifier, if the site has registered one.
        fields: In a task without a causal language model, the values by column, instead of `messages`.
        trainer_columns: The cells from which the messages were made, as a JSON object, for a trainer.
        subgroup_fields: The values of the columns that only form subgroups. No model or plugin gets them.
        image: The image that precedes the first prompt, as `store_image` returns it.
    """

    messages: tuple[Message, ...]
    stratum: int
    patient: bytes | None = None
    fields: Mapping[str, Any] | None = None
    trainer_columns: str | None = None
    subgroup_fields: Mapping[str, Any] | None = None
    image: str | None = None

    @property
    def parts(self) -> list[tuple[str, str]]:
        """A digest of any image's original, and then each message's role and text."""
        # The URL's header names the original.
        image = [("image", sha256_digest(self.image.partition(",")[0].encode()))] if self.image else []
        return image + [(message.role, message.content) for message in self.messages]

    @cached_property
    def ledger_hashes(self) -> dict[bytes, bytes]:
        """The keyed hashes of `identity` that consent ledgers have computed, by the id of their key."""
        return {}

    @property
    def identity(self) -> str:
        """The content by which the consent ledger recognizes the record. It is larger than the record."""
        if self.fields is not None:
            # Two patients often have the same row in a table.
            return json.dumps([_normalize(self.fields), (self.patient or b"").hex()], sort_keys=True)
        # Ignore label and whitespace, so that correcting them does not change a record's identity.
        return json.dumps([(role, content.split()) for role, content in self.parts])

    @property
    def owner(self) -> bytes:
        """A short key for the record's patient or, if it names none, for its identity."""
        return self.patient or hashlib.sha256(self.identity.encode()).digest()

    def normalize(self, form: Literal["NFC", "NFD"]) -> "Record":
        """Return the record with composed or decomposed accents; itself if that changes nothing."""
        messages = tuple(
            each if text == each.content else Message(role=each.role, content=text)
            for each in self.messages
            for text in [unicodedata.normalize(form, each.content)]
        )
        fields = normalize_accents(self.fields, form)
        is_same = (messages, fields) == (self.messages, self.fields)
        return self if is_same else replace(self, messages=messages, fields=fields)

    def get_unit_id(self, unit: PrivacyUnit) -> bytes:
        """Return the bytes that all records of one unit of privacy share.

        Raises:
            InvalidInputError: The unit is the patient, and the record names none.
        """
        if unit == "record":
            return self.identity.encode()
        if self.patient is None:
            raise InvalidInputError("the task protects patients: register the records with a patient column")
        return self.patient


class _Line(_Part):
    """A stored record. There is one subclass for each `RecordFormat`."""

    patient: Annotated[StrictStr, Field(pattern="^[0-9a-f]{32}$")] | None = None
    # As text, so that `parse_record` cannot take a column's name for a key of the line.
    trainer_columns: StrictStr | None = None
    image: Annotated[StrictStr, Field(pattern="^data:image/png;original=[0-9a-f]{64};base64,")] | None = None

    @property
    def patient_hash(self) -> bytes | None:
        return None if self.patient is None else bytes.fromhex(self.patient)

    @abstractmethod
    def check(self, data: Data, strata: Mapping[str, int]) -> int:
        """Return the record's stratum, or raise `InvalidRecordError` if it does not fit the task."""

    @abstractmethod
    def to_record(self, stratum: int) -> Record: ...

    @staticmethod
    @abstractmethod
    def export(record: Record, data: Data) -> dict[str, Any]: ...


class _FieldsLine(_Line):
    fields: dict[str, Any]
    subgroup_fields: dict[str, Any] | None = None

    def check(self, data: Data, strata: Mapping[str, int]) -> int:
        if missing := [column for column in data.columns if column not in self.fields]:
            raise InvalidRecordError(missing[0], "the record has no such column")
        *_, target = data.columns
        stratum = strata.get(str(self.fields[target])) if data.labels else 0
        if stratum is None:
            raise InvalidRecordError(target, "not one of the task's labels")
        return stratum

    def to_record(self, stratum: int) -> Record:
        return Record((), stratum, self.patient_hash, self.fields, subgroup_fields=self.subgroup_fields)

    @staticmethod
    def export(record: Record, data: Data) -> dict[str, Any]:
        assert record.fields is not None
        return {column: record.fields[column] for column in data.columns}


class _TextLine(_Line):
    text: StrictStr

    def check(self, data: Data, strata: Mapping[str, int]) -> int:
        if not (self.text.strip() or self.image):
            raise InvalidRecordError("text", "empty")
        return 0

    def to_record(self, stratum: int) -> Record:
        message = Message(role="user", content=self.text)
        return Record((message,), stratum, self.patient_hash, None, self.trainer_columns, image=self.image)

    @staticmethod
    def export(record: Record, data: Data) -> dict[str, Any]:
        return {"text": record.messages[0].content}


class _ClassificationLine(_TextLine):
    label: StrictStr

    def check(self, data: Data, strata: Mapping[str, int]) -> int:
        super().check(data, strata)
        if self.label not in strata:
            raise InvalidRecordError("label", "not one of the task's labels")
        return strata[self.label]

    @staticmethod
    def export(record: Record, data: Data) -> dict[str, Any]:
        return {"text": record.messages[0].content, "label": get_strata(data)[record.stratum]}


class _ChatLine(_Line):
    messages: Annotated[tuple[Message, ...], Field(min_length=2, max_length=1000)]
    stratum: StrictStr | None = None

    def check(self, data: Data, strata: Mapping[str, int]) -> int:
        roles = [message.role for message in self.messages]
        turns = roles[1:] if roles[0] == "system" else roles
        if turns != ["user", "assistant"] * (len(turns) // 2) or not turns:
            raise InvalidRecordError(
                "messages", "roles must alternate between user and assistant, and end with assistant"
            )
        beside_image = self.messages[roles.index("user")] if self.image else None
        if any(not each.content.strip() for each in self.messages if each is not beside_image):
            raise InvalidRecordError("messages", "a message is empty")
        if len(get_strata(data)) == 1:
            return 0
        if self.stratum is None or self.stratum not in strata:
            raise InvalidRecordError("stratum", "not one of the task's strata")
        return strata[self.stratum]

    def to_record(self, stratum: int) -> Record:
        return Record(self.messages, stratum, self.patient_hash, None, self.trainer_columns, image=self.image)

    @staticmethod
    def export(record: Record, data: Data) -> dict[str, Any]:
        return {"messages": [message.model_dump() for message in record.messages]}


_LINE_TYPES: Mapping[RecordFormat, type[_Line]] = {
    "columns": _FieldsLine,
    "conversation": _ChatLine,
    "labelled-text": _ClassificationLine,
    "note": _TextLine,
}
_LINE_TYPES_BY_KEY: Mapping[bytes, type[_Line]] = {
    b"fields": _FieldsLine,
    b"messages": _ChatLine,
    b"label": _ClassificationLine,
}


class InvalidRecordError(ValueError):
    """A record does not fit the task.

    Args:
        where: Name of the field at fault.
        reason: The problem. Must not quote the record.
    """

    def __init__(self, where: str, reason: str) -> None:
        super().__init__(f"{sanitize_line(where)}: {reason}")


def read_records(
    path: Path, data: Data, on_unusable: Callable[[str], None] | None = None
) -> tuple[Record, ...]:
    """Read and validate the records of a file, in order, skipping empty lines.

    Args:
        path: A JSON Lines file.
        data: The `data` section of the task spec.
        on_unusable: If given, invalid lines are skipped, and this is called with the reason for each. The
            result may then be empty.

    Raises:
        InvalidInputError: The file cannot be read. Without `on_unusable` also: a line is invalid, or there is
            no record.
    """
    return tuple(_read(path, RecordReader(data).record, on_unusable).values())


def count_lines(path: Path) -> int:
    """Count the non-empty lines of a file without parsing them. An unchanged file is read only once.

    Raises:
        InvalidInputError: The file cannot be read or is empty.
    """
    return _scan_file(path, read_file_version(path)).lines


def read_json_lines(path: Path) -> list[bytes]:
    """Return the non-empty lines of a file, unparsed. Raises as `count_lines` does."""
    return list(_read(path, bytes).values())


def count_records(path: Path) -> int:
    """Count the records of a file, checking their format but not whether they fit a task.

    Raises:
        InvalidInputError: The file is unreadable or empty, or a line is malformed.
    """
    return len(_read(path, lambda line: bool(parse_record(line))))


def read_records_by_line(path: Path, on_unusable: Callable[[str], None] | None = None) -> dict[int, Record]:
    """Return each record by its line number (from 1), without reference to a task.

    With `on_unusable`, malformed lines are skipped as in `read_records`.

    Raises:
        InvalidInputError: The file is unreadable or empty, or a line is malformed.
    """
    return _read(path, parse_record, on_unusable)


def read_records_lazily(path: Path) -> Iterator[Record]:
    """Like `read_records_by_line`, but yield the records one by one, and skip malformed lines."""
    return (record for _, record in _iter_lines(path, parse_record, lambda _: None))


def parse_record(line: bytes) -> Record:
    """Parse one JSON line without reference to a task, so with stratum 0. Raises `InvalidRecordError`."""
    line_type = next((each for key, each in _LINE_TYPES_BY_KEY.items() if _has_key(line, key)), _TextLine)
    return _parse_line(line_type, line).to_record(0)


def export_record(record: Record, data: Data) -> dict[str, Any]:
    """Return a record as it is stored, but without its patient, or columns that the task does not name."""
    image = {"image": record.image} if record.image else {}
    return _LINE_TYPES[data.tags.record_format].export(record, data) | image


def names_patients(path: Path) -> bool:
    """Return whether any line of a file names its patient. Raises `InvalidInputError` if it is unreadable."""
    return _scan_file(path, read_file_version(path)).patients > 0


def count_stored_units(folder: Path, unit: PrivacyUnit, names: Iterable[str] = RECORD_FILES) -> int:
    """Count a data set's patients or records without parsing a line. Unreadable files count as empty."""
    count = 0
    for file in filter(Path.exists, map(folder.joinpath, names)):
        with suppress(InvalidInputError):
            scan = _scan_file(file, read_file_version(file))
            count += scan.lines if unit == "record" else scan.patients + scan.unnamed
    return count


def read_file_version(path: Path) -> FileVersion:
    """Return what changes whenever a file is written or replaced. Call it before reading the file."""
    try:
        status = path.stat()
    except OSError:
        # Reading the file reports the cause.
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


class _Scan(NamedTuple):
    lines: int
    patients: int
    unnamed: int
    """The lines that name no patient."""


@lru_cache(maxsize=64)
def _scan_file(path: Path, _version: FileVersion) -> _Scan:
    def find_patient(line: bytes) -> bytes:
        found = re.search(rb'"patient"\s*:\s*"([0-9a-f]{32})"', line)
        return found[1] if found else b""

    patients = list(_read(path, find_patient).values())
    return _Scan(len(patients), len({*patients} - {b""}), patients.count(b""))


def hash_record_files(folder: Path) -> str | None:
    """Return a digest of a data set's files, or None if it has none. Unchanged files are read only once."""
    digests = _hash_files(folder)
    return _combine_digests(digests) if digests else None


def hash_record_lines(files: Mapping[str, Iterable[bytes]]) -> str:
    """Return what `hash_record_files` will, once these lines, with their line ends, are in these files."""
    return _combine_digests({name: digest_chunks(lines) for name, lines in files.items()})


def hash_record_mixtures(folder: Path, files: Mapping[str, Iterable[bytes]]) -> tuple[str, ...]:
    """Return all that `hash_record_files` can return while these lines replace a folder's files."""
    mixtures = [_hash_files(folder)]
    for name, lines in files.items():
        new = {name: digest_chunks(lines)}
        mixtures += [each | new for each in mixtures]
    return tuple(dict.fromkeys(map(_combine_digests, mixtures)))


def _hash_files(folder: Path) -> dict[str, str]:
    digests = {}
    for name in RECORD_FILES:
        with suppress(FileNotFoundError):
            digests[name] = _hash_file(folder / name, read_file_version(folder / name))
    return digests


def _combine_digests(digests: Mapping[str, str]) -> str:
    return sha256_digest(json.dumps(digests, sort_keys=True).encode())


@lru_cache(maxsize=64)
def _hash_file(path: Path, _version: FileVersion) -> str:
    with path.open("rb") as file:
        return format_digest(hashlib.file_digest(file, "sha256").digest())


def group_by_unit(records: Iterable[Record], unit: PrivacyUnit) -> list[list[int]]:
    """Return the indices of each patient's records, or of each record's copies. See `Record.get_unit_id`."""
    groups = defaultdict(list)
    for index, record in enumerate(records):
        groups[hashlib.sha256(record.get_unit_id(unit)).digest()].append(index)
    return list(groups.values())


def sample_evenly(items: Sequence[_Parsed], limit: int | None) -> Sequence[_Parsed]:
    """Return at most `limit` evenly spaced items, because many files are sorted."""
    if limit is None or limit >= len(items):
        return items
    return [items[number * len(items) // limit] for number in range(limit)]


def load_json(field: str, text: str | bytes) -> Any:
    """Parse JSON like `json.loads`, which would silently keep only the last value of a repeated key.

    Raises:
        InvalidRecordError: An object repeats a key. The error names `field`.
        ValueError: The text is not JSON.
    """

    def build_object(members: list[tuple[str, Any]]) -> dict[str, Any]:
        if len(value := dict(members)) < len(members):
            raise InvalidRecordError(field, "an object repeats a key")
        return value

    return json.loads(text, object_pairs_hook=build_object)


def normalize_accents(value: Any, form: Literal["NFC", "NFD"] = "NFC") -> Any:
    """Return a cell with all its texts and keys in one Unicode normal form. A file's bytes stay."""
    if isinstance(value, str):
        is_file = type(value) is not str and "\0" in value
        return value if value.isascii() or is_file else unicodedata.normalize(form, value)
    if isinstance(value, dict):
        return type(value)(
            {normalize_accents(name, form): normalize_accents(part, form) for name, part in value.items()}
        )
    return [normalize_accents(part, form) for part in value] if isinstance(value, list) else value


def _normalize(value: Any) -> Any:
    """Remove the differences between exports of the same values, such as 61, 61.0 and "61"."""
    if isinstance(value, str):
        with suppress(ValueError, RecursionError):
            value = json.loads(value)
    if isinstance(value, Mapping):
        return {name: _normalize(part) for name, part in value.items()}
    if isinstance(value, list):
        return list(map(_normalize, value))
    with suppress(TypeError, ValueError, OverflowError):
        return f"{float(value):.7g}"
    return value


def _has_key(line: bytes, key: bytes) -> bool:
    # Inside a JSON string the quotation marks would be escaped, so this matches only a key.
    return re.search(rb'"%s"\s*:' % key, line) is not None


def _read(
    path: Path, read_line: Callable[[bytes], _Parsed], on_unusable: Callable[[str], None] | None = None
) -> dict[int, _Parsed]:
    records = dict(_iter_lines(path, read_line, on_unusable))
    if not records and on_unusable is None:
        raise InvalidInputError(f"{path} contains no record")
    return records


def _iter_lines(
    path: Path, read_line: Callable[[bytes], _Parsed], on_unusable: Callable[[str], None] | None
) -> Iterator[tuple[int, _Parsed]]:
    with explain_os_error(f"cannot read the records {path}"), path.open("rb") as lines:
        for number, line in enumerate(lines, start=1):
            line = line.removeprefix(codecs.BOM_UTF8) if number == 1 else line
            if not line.strip():
                continue
            try:
                yield number, read_line(line)
            except InvalidRecordError as error:
                reason = f"{path} line {number}: {error}"
                if on_unusable is None:
                    raise InvalidInputError(reason) from None
                on_unusable(reason)


class RecordReader:
    """Parser that validates JSON lines against the `data` section of a task spec."""

    def __init__(self, data: Data) -> None:
        self._data = data
        self._line_type = _LINE_TYPES[data.tags.record_format]
        self._strata: Mapping[str, int] = {name: index for index, name in enumerate(get_strata(data))}

    def record(self, line: bytes) -> Record:
        """Parse one JSON line into a record.

        Raises:
            InvalidRecordError: The line is malformed or does not fit the task.
        """
        parsed = _parse_line(self._line_type, line)
        if bool(parsed.image) != bool(self._data.image):
            raise InvalidRecordError("image", "the task reads none" if parsed.image else "missing")
        return parsed.to_record(parsed.check(self._data, self._strata))


def _parse_line(line_type: type[_Line], line: bytes) -> _Line:
    too_long = InvalidRecordError("the line", f"exceeds the limit of {MAX_RECORD_BYTES} bytes")
    if len(line) > MAX_RECORD_BYTES + _MAX_IMAGE_BYTES:
        raise too_long
    try:
        parsed = line_type.model_validate_json(line)
    except ValidationError as error:
        first = error.errors(include_input=False, include_context=False)[0]
        # An unknown key is the record's own text, so the error shows known field names only.
        known = (*_ClassificationLine.model_fields, *_ChatLine.model_fields, *Message.model_fields, "fields")
        fields = [str(part) for part in first["loc"] if part in known]
        # Pydantic's message for invalid JSON quotes the line, so it is replaced.
        reason = "not JSON" if first["type"] == "json_invalid" else first["msg"]
        raise InvalidRecordError("/".join(fields) or "the line", reason) from None
    if len(line) - len(parsed.image or "") > MAX_RECORD_BYTES:
        raise too_long
    # Pydantic, too, would keep only the last value of a repeated key.
    load_json("the line", line)
    return parsed


def record_text(line: bytes) -> str:
    """Return the text of a JSON Lines record for duplicate detection: all content but the system message."""
    record = parse_record(line)
    if record.image:
        # Many patients share a question and its response, but all questions about an image belong together.
        return record.parts[0][1]
    if record.fields is None:
        return "\n".join(message.content for message in record.messages if message.role != "system")
    first, *others = record.fields.values()
    if len(others) == 1 and isinstance(first, str) and len(first.split()) >= _MIN_PROSE_WORDS:
        return first
    # As JSON, all rows of a table resemble each other, so only identical ones count.
    return hashlib.sha256(json.dumps({"fields": record.fields}).encode()).hexdigest()
