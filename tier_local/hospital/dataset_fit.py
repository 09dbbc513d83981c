"""Checks of whether records that were stored for one task can serve another.

Registration keeps only a task's columns, converted to its dictionary. So two things are compared with the
other task: the stored values, and the task for which they were converted. A reason names at most a column:
the task's author chooses the limits, so counts or positions of the values outside them would reveal records.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple, Self

from pydantic import BaseModel

from contracts.digests import Digest
from contracts.job import GrantedUse
from contracts.sanitize import quote, quote_all
from contracts.task import TaskSpec
from contracts.task.data import Data, is_builtin_kind
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.learning.data.mapping import DEFAULT_MAX_LEFT_OUT, ColumnMapping
from tier_local.learning.data.records import (
    RECORD_FILES,
    InvalidRecordError,
    Record,
    RecordReader,
    parse_record,
)
from tier_local.learning.tasks.left_out import TRUNCATED, leaves_out_too_much
from tier_local.site.policy.budgets import Workload, round_down_count
from tier_local.site.policy.schema import Policy
from tier_local.site.records import InventoryPermit

if TYPE_CHECKING:
    from tier_local.learning.tasks.check import CheckResult

_LENGTH_PARTS = 100


class DatasetCheck(BaseModel):
    """The result of the check with which a data set's records were registered.

    Warnings are only counted, because their texts point to single rows.
    """

    time_unix_s: int
    task_name: str
    columns: list[str]
    rejected_rows: int
    warnings: int


class RejectionReason(BaseModel):
    """Why some rows were left out, and where the first ones are in the file."""

    reason: str
    records: int
    first: list[str]


class DatasetReport(BaseModel):
    """The check report of the file from which a data set was registered. It quotes no record.

    `identifiers` counts the records that seem to contain a direct identifier, by its kind.
    """

    files: list[str]
    usable: int
    withdrawn: int
    rejected: list[RejectionReason]
    warnings: list[str]
    identifiers: dict[str, int]


class Lengths(BaseModel):
    """The lengths of a data set's records, in the tokens of one base model.

    Attributes:
        model_digest: That model.
        tokens: The middle one of each of up to 100 equal parts of the sorted lengths.
    """

    model_digest: Digest
    tokens: list[int]

    @classmethod
    def from_check(cls, spec: TaskSpec, checked: "CheckResult") -> Self | None:
        """Summarize the records that a check accepted; None if they have no tokens."""
        if not (tokens := sorted(checked.usable_lengths)):
            return None
        parts = min(_LENGTH_PARTS, len(tokens))
        middles = [tokens[(2 * part + 1) * len(tokens) // (2 * parts)] for part in range(parts)]
        return cls(model_digest=spec.base_model.digest, tokens=middles)


class Provenance(BaseModel):
    """The origin of the records with this digest: the data section that they were converted to."""

    records_digest: Digest
    data: Data
    has_patient_column: bool
    check: DatasetCheck
    max_left_out: float = DEFAULT_MAX_LEFT_OUT
    lengths: Lengths | None = None
    report: DatasetReport | None = None


class DatasetSize(NamedTuple):
    """The number of records in each part of a data set."""

    training: int
    heldout: int
    test: int

    @classmethod
    def from_files(cls, files: Mapping[str, Sequence[bytes]]) -> Self:
        """Count lines that are given by file name."""
        return cls(*(len(files[name]) for name in RECORD_FILES))

    @classmethod
    def measure(cls, stored: InventoryPermit) -> Self:
        """Count a data set's records. A missing or damaged file has none."""
        counts = dict.fromkeys(RECORD_FILES, 0)
        for name in counts:
            with suppress(InvalidInputError):
                counts[name] = stored.count(name)
        return cls(*counts.values())

    def list_shortfalls(self, policy: Policy, spec: TaskSpec, uses: Iterable[GrantedUse]) -> list[str]:
        """Return why the site would refuse a task's work on so few records, for each of these uses."""
        found = ((use, _find_shortfall(self, policy, spec, use)) for use in uses)
        return [f"for the use {use}, {reason}" for use, reason in found if reason]


@dataclass(frozen=True)
class IncomingRecords:
    """The records that are about to replace those of a data set.

    Attributes:
        spec: The task for which the hospital registers them.
        files: Their lines, by file name.
        provenance: Their origin.
        export_digest: The digest that they would have together with the withdrawn records of their export.
        stored: The records that they replace.
    """

    spec: TaskSpec
    files: Mapping[str, Sequence[bytes]]
    provenance: Provenance
    export_digest: str
    stored: InventoryPermit

    @property
    def size(self) -> DatasetSize:
        """Their number in each part."""
        return DatasetSize.from_files(self.files)

    def find_misfits(self, other: TaskSpec) -> list[str]:
        """Return the reasons why another task cannot use them."""
        return find_misfits(other, chain(*self.files.values()), self.provenance)

    def find_shortfalls(self, policy: Policy, spec: TaskSpec) -> list[str]:
        """Return why they are too few for an approved task, in the uses for which the stored ones suffice."""
        old = DatasetSize.measure(self.stored)
        uses = [use for use in policy.grants[spec.digest].uses if not _find_shortfall(old, policy, spec, use)]
        return self.size.list_shortfalls(policy, spec, uses)

    def measure_retained_share(self) -> float:
        """Return the share of the stored patients that are among them. An unnamed one is known by the row."""
        patients = {each.owner for each in self.stored.read_all()}
        lost = patients.difference(each.owner for each in map(parse_record, chain(*self.files.values())))
        return 1 - len(lost) / max(1, len(patients))


def find_conflicts(stored: Data, wanted: Data) -> Iterator[str]:
    """Yield the reasons why no records that are converted for `stored` can serve `wanted`."""
    if stored == wanted:
        return
    if _describe_encoding(stored) != _describe_encoding(wanted):
        yield "the records are encoded for another kind of task, or with other options"
        return
    missing = set(wanted.columns) - set(stored.columns)
    missing |= set(wanted.subgroup_columns) - {*stored.columns, *stored.subgroup_columns}
    if missing:
        yield f"the records lack the column(s) {quote_all(tuple(sorted(missing)))}"
    for name in sorted(stored.dictionary.keys() & wanted.dictionary.keys()):
        old, new = stored.dictionary[name], wanted.dictionary[name]
        if old.unit and new.unit and old.unit != new.unit:
            yield f"{quote(name)} is stored in {quote(old.unit)}, but needed in {quote(new.unit)}"
        is_closed = bool(old.categories) and not old.allow_other
        if lost := tuple(
            each
            for each in new.categories
            if each in old.missing_values or (is_closed and each not in old.categories)
        ):
            yield f"{quote(name)} is stored without the categories {quote_all(lost)}"
    has_same_target = stored.outcomes == wanted.outcomes
    if has_same_target and stored.labels and (added := set(wanted.labels or ()) - set(stored.labels)):
        yield f"the records are stored without the label(s) {quote_all(tuple(sorted(added)))}"


def find_misfits(spec: TaskSpec, lines: Iterable[bytes], provenance: Provenance | None) -> list[str]:
    """Return the reasons why a task cannot use stored records. A few unusable records are no reason.

    Args:
        spec: The task.
        lines: The records, as JSON lines. They are read only if `provenance` does not settle the matter.
        provenance: None if the hospital wrote the files itself.
    """
    if provenance is not None:
        if spec.privacy and spec.privacy.unit == "patient" and not provenance.has_patient_column:
            return ["the task protects patients, but the records name none"]
        if provenance.data == spec.data:
            return []
        if conflicts := list(find_conflicts(provenance.data, spec.data)):
            return conflicts
    reader, records, reasons = RecordReader(spec.data), list[Record](), Counter[str]()
    for line in lines:
        try:
            records.append(reader.record(line))
        except InvalidRecordError as reason:
            reasons[str(reason)] += 1
    losses = {**reasons, **_estimate_length_losses(spec, provenance, len(records))}
    limit = provenance.max_left_out if provenance else DEFAULT_MAX_LEFT_OUT
    if losses and (not records or leaves_out_too_much(losses, len(records) + reasons.total(), limit)):
        return [f"too many records would be left out ({max(losses, key=losses.__getitem__)})"]
    return _find_contradictions(spec.data, records, provenance)


def _estimate_length_losses(spec: TaskSpec, provenance: Provenance | None, records: int) -> dict[str, float]:
    """Return how many records a task would lose by their lengths, as far as their registration tells."""
    lengths, data = provenance and provenance.lengths, spec.data
    if not lengths or lengths.model_digest != spec.base_model.digest or data.max_tokens is None:
        return {}
    cut = [1 - data.max_tokens / each for each in lengths.tokens if each > data.max_tokens]
    by_setting = {"skip": ("longer than max_tokens", len(cut)), "cut": (TRUNCATED, sum(cut))}
    if data.too_long not in by_setting:
        return {}
    cause, parts = by_setting[data.too_long]
    return {cause: records * parts / len(lengths.tokens)}


def _find_shortfall(size: DatasetSize, policy: Policy, spec: TaskSpec, use: GrantedUse) -> str | None:
    records = {"train": size.training, "evaluate": size.heldout}.get(use, sum(size))
    rounded = round_down_count(records, policy.min_group_records)
    steps = spec.training.select_steps(rounded, 1) if use == "train" else None
    try:
        Workload(spec, records, steps, paid_steps=0).require_records(policy)
    except PolicyRefusalError as refusal:
        return refusal.detail
    return None


def _find_contradictions(data: Data, records: Iterable[Record], provenance: Provenance | None) -> list[str]:
    checked = provenance.data.dictionary if provenance else {}
    names = [name for name, column in data.dictionary.items() if checked.get(name) != column]
    if not names or _has_own_encoding(data):
        return []
    # Imported late, because it loads PyArrow.
    from tier_local.learning.data.dictionary_check import DictionaryCheck

    # Whoever wrote the files may have confirmed unusual values, and has no other way to do so.
    check = DictionaryCheck(data, dict.fromkeys(names, ColumnMapping(confirmed=provenance is None)))
    for record in records:
        cells = {**(record.subgroup_fields or {}), **(record.fields or {})}
        # The check has counted the unreadable number, and objects if there are many.
        with suppress(InvalidRecordError):
            check.convert({name: cells[name] for name in names if name in cells}, "")
    if (name := check.find_contradicted_column()) is None:
        return []
    return [f"the values of {quote(name)} contradict the task's dictionary"]


def _has_own_encoding(data: Data) -> bool:
    """Return whether the kind's options decide how cells are stored, as a window does for pixels."""
    from tier_local.learning.data.image_scale import IMAGE_KINDS

    return data.kind in IMAGE_KINDS or not is_builtin_kind(data.kind)


def _describe_encoding(data: Data) -> object:
    if _has_own_encoding(data):
        return data.model_dump(include={"kind", "options"})
    return data.record_encoding
