"""The data check and loader for every kind of task: which rows are usable, and why the others are not.

Each record passes through the trainer's own reader and encoder, so the check and the trainer always agree.
Rejection reasons never quote a record.

Shapes: N usable records.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Self

import numpy as np

from collegium.common.cli.output import print_status
from collegium.common.system.files import atomic_writer
from contracts.task.data import Data, get_strata, predicts_risk
from contracts.task.privacy import PrivacyUnit
from tier_local.common.errors import DataLeftOutError, InvalidInputError, explain_os_error
from tier_local.common.files import make_output_folder
from tier_local.learning.data.dictionary_check import DictionaryCheck, refuse_contradictions
from tier_local.learning.data.identifiers import Detector, count_identifiers, match_patterns
from tier_local.learning.data.layout import Header, Layout
from tier_local.learning.data.mapping import NO_MAPPING, SiteMapping
from tier_local.learning.data.notes import review_notes
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import (
    HELDOUT_FILE,
    RECORD_FILES,
    TEST_FILE,
    TRAINING_FILE,
    InvalidRecordError,
    Record,
    RecordReader,
    read_records,
    record_text,
)
from tier_local.learning.data.rejected import RejectedCounts
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import PATIENT_COLUMNS
from tier_local.learning.data.split import (
    Split,
    normalize_text,
    split_independently,
    split_patients,
    split_records,
)
from tier_local.learning.data.tables import DataSource, PooledTable, open_tables
from tier_local.learning.kinds.base import AnyKind, review_tokens
from tier_local.learning.tasks.check_report import format_check_report
from tier_local.learning.tasks.left_out import TRUNCATED, refuse_left_out
from tier_local.learning.tasks.row_check import RejectedRow, check_rows, count_units

_MAX_LOCATIONS = 5
_MIN_DISTINCT = 0.8
"""Identical rows stay on one side of a split, and count once in a vote. Too many would distort both."""
_PROGRESS_RECORDS = 1000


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


@dataclass(repr=False)
class CheckResult:
    """The result of checking a dataset. Print it for a report, which quotes no record.

    Attributes:
        data: The `data` section of the task.
        layouts: The files, each with the roles of its columns.
        lines: The usable records, as JSON lines in the trainer's format.
        strata: The stratum index of each line.
        patients: The patient's identifier for each line; empty if the files have no such column.
        sites: Likewise, the site of each line.
        lengths: Tokens per record, including the completion, before truncation. Also covers records that were
            rejected as too long.
        usable_lengths: Those of the usable records alone.
        rejected: The rejected records, by reason.
        excluded: Their number by site, which is "" without a site column.
        losses: Likewise, the records that are lost by cause, with a fraction for each truncated one.
        truncated: Number of usable records that will be truncated.
        windowed: Number of usable records that will be split into windows.
        features: For each feature, the number of usable records in each of its bins.
        warnings: Faults that are too rare to refuse the data, such as disagreements with the dictionary.
    """

    data: Data
    layouts: Mapping[RowFile, Layout] = field(default_factory=dict, compare=False)
    lines: list[bytes] = field(default_factory=list)
    strata: list[int] = field(default_factory=list)
    lengths: list[int] = field(default_factory=list)
    usable_lengths: list[int] = field(default_factory=list)
    rejected: dict[str, Rejections] = field(default_factory=dict)
    excluded: dict[str, RejectedCounts] = field(default_factory=dict)
    losses: dict[str, dict[str, float]] = field(default_factory=dict, compare=False)
    truncated: int = 0
    windowed: int = 0
    patients: list[str] = field(default_factory=list)
    sites: list[str] = field(default_factory=list)
    features: dict[str, dict[str, int]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list, compare=False)

    def __repr__(self) -> str:
        return format_check_report(self.summarize())

    @property
    def records(self) -> list[Record]:
        """The usable records, each with an unkeyed hash of its patient."""
        records = list(map(RecordReader(self.data).record, self.lines))
        for index, patient in enumerate(self.patients):
            records[index] = replace(records[index], patient=sha256(patient.encode()).digest())
        return records

    def count_excluded(self) -> RejectedCounts:
        """Return the sum of `excluded`."""
        counts = self.excluded.values()
        return RejectedCounts(
            records=sum(each.records for each in counts), patients=sum(each.patients for each in counts)
        )

    def require_mostly_kept(self, max_left_out: float) -> None:
        """Raise `DataLeftOutError`, with the report, if the task loses a larger share of any site's data."""
        records = Counter(self.sites or {"": len(self.lines)})
        records.update({site: each.records for site, each in self.excluded.items()})
        try:
            refuse_left_out(self.losses, records, max_left_out)
        except DataLeftOutError as error:
            raise DataLeftOutError(f"{error}\n{self}") from None

    def select(self, indices: Iterable[int]) -> Self:
        """Return a copy with only some of the usable records. The counts still describe all rows."""
        kept = list(indices)

        def pick(values: list[Any]) -> list[Any]:
            return [values[index] for index in kept] if values else []

        return replace(
            self,
            lines=pick(self.lines),
            strata=pick(self.strata),
            patients=pick(self.patients),
            sites=pick(self.sites),
        )

    def summarize(self, split: Split | None = None, detector: Detector = match_patterns) -> dict[str, Any]:
        """Return the report as JSON data.

        Args:
            split: The split, if files were written.
            detector: Finds direct identifiers in the usable records.
        """
        usable = len(self.lines)
        strata_N = np.array(self.strata, dtype=np.int64)
        strata = []
        for number, name in enumerate(get_strata(self.data)):
            records, written = int((strata_N == number).sum()), {}
            if split is not None:
                held_out, test = (
                    int(each[strata_N == number].sum()) for each in (split.is_held_out, split.is_test)
                )
                written = {"training": records - held_out - test, "heldout": held_out, "test": test}
            strata.append({"name": name, "records": records, **written})
        lengths = np.array(self.lengths or [0])
        return {
            "files": [
                {"name": file.path.name, "format": str(file), "columns": str(layout)}
                for file, layout in self.layouts.items()
            ],
            "usable": usable,
            "patients": len(set(self.patients)) or None,
            "sites": len(set(self.sites)) or None,
            "rejected": [
                {"reason": reason, "records": rejected.records, "first": rejected.locations}
                for reason, rejected in sorted(self.rejected.items(), key=lambda each: -each[1].records)
            ],
            "warnings": self.warnings,
            "identifiers": count_identifiers(self.lines, detector),
            "features": self.features,
            "tokens": None
            if self.data.max_tokens is None
            else {
                "median": int(np.median(lengths)),
                "p95": int(np.percentile(lengths, 95)),
                "longest": int(lengths.max()),
                "limit": self.data.max_tokens,
                "over_limit": int((lengths > self.data.max_tokens).sum()),
                "truncated": self.truncated,
                "windowed": self.windowed,
            },
            "strata": strata,
            "kept_in_training": 0 if split is None else split.kept_in_training,
            "possible_leaks": 0 if split is None else split.possible_leaks,
            "shared_between_patients": 0 if split is None else split.shared_between_patients,
            "min_stratum_records": self.data.min_stratum_records if self.data.loss_weights == "equal" else 0,
        }


def check_data(
    kind: AnyKind,
    data: DataSource,
    columns: Mapping[str, str] | None = None,
    progress: Callable[[int], None] = lambda _: None,
    mapping: SiteMapping = NO_MAPPING,
    on_contradictions: Callable[[list[str]], None] = refuse_contradictions,
    *,
    encodes: bool = True,
) -> CheckResult:
    """Convert every row as the trainer would, and collect the usable and the rejected ones.

    Args:
        kind: The task's kind.
        data: The rows.
        columns: Column names by role; an empty name counts as none. The data may lack the `site` column.
        progress: Called every 1,000 rows with the number done.
        mapping: The site's units and spellings. Its names must be among the `columns`.
        on_contradictions: Gets what contradicts the task's dictionary. By default, that refuses the data.
        encodes: If false, rows are only parsed, which is faster but misses some faults.

    Raises:
        DictionaryError: The data contradicts the dictionary.
        InvalidInputError: The data is unreadable, or no record is usable; the message then holds the report.
    """
    check = DictionaryCheck(kind.data, mapping.rules)
    result = CheckResult(kind.data, _detect_layouts(kind, open_tables(data), columns or {}, mapping))
    bins, limit = kind.list_bins(), kind.data.max_tokens
    unusable, inspections = defaultdict[RowFile, dict[int, str]](dict), []
    for done, (file, row, checked) in enumerate(check_rows(kind, result.layouts, check, encodes=encodes), 1):
        if done % _PROGRESS_RECORDS == 0:
            progress(done)
        site = file.sites.get(row.number, "") if isinstance(file, PooledTable) else ""
        losses = result.losses.setdefault(site, defaultdict(float))
        if isinstance(checked, RejectedRow):
            losses[checked.reason] += 1
            name = f"{file.path.name} " if len(result.layouts) > 1 else ""
            result.rejected.setdefault(checked.reason, Rejections()).add(f"{name}{file.unit} {row.number}")
            result.lengths += [checked.tokens] if checked.tokens else []
            unusable[file][row.number] = sha256(ascii(row.fields).encode()).hexdigest()
            continue
        inspections.append(found := checked.inspection)
        losses[TRUNCATED] += found.cut_share
        if found.tokens and limit:
            result.lengths.append(found.tokens)
            result.usable_lengths.append(found.tokens)
            result.truncated += found.tokens > limit and not found.is_split
            result.windowed += found.is_split
        result.lines.append(checked.line)
        result.strata.append(checked.stratum)
        if checked.patient is not None:
            result.patients.append(checked.patient)
        if isinstance(file, PooledTable):
            result.sites.append(site)
        for feature, index in found.bins.items():
            result.features.setdefault(feature, dict.fromkeys(bins[feature], 0))[bins[feature][index]] += 1
    contradictions, result.warnings = check.review()
    on_contradictions(contradictions)
    result.warnings += review_tokens(inspections)
    for file, layout in result.layouts.items() if limit else ():
        result.warnings += review_notes(file, layout, learns_words=kind.data.tags.generates_text)
    if not result.lines:
        raise InvalidInputError(f"no record is usable\n{result}")
    result.excluded = _count_by_site(result, unusable)
    return result


def survey_data(
    kind: AnyKind, data: DataSource, columns: Mapping[str, str]
) -> tuple[int, PrivacyUnit, list[str]]:
    """Return the number and the kind of the units of `count_units`, and what contradicts the dictionary.

    Unlike `check_data`, this encodes only a sample. Raises `InvalidInputError` as that does.
    """
    check, files = DictionaryCheck(kind.data, {}), open_tables(data)
    count, unit = count_units(kind, _detect_layouts(kind, files, columns, NO_MAPPING), check)
    if not count:
        # The full check explains why.
        checked = check_data(kind, files, columns, on_contradictions=lambda _: None)
        count = len(set(checked.patients)) or len(checked.lines)
    return count, unit, check.review()[0]


def read_patient_ids(section: Data, data: DataSource) -> tuple[set[str], int]:
    """Return the identifiers in the patient column, if there is one, and the number of rows.

    Unlike `check_data`, this needs no base model and no plugin, so it includes unusable rows.
    """
    patients, rows = set[str](), 0
    for file in open_tables(data):
        header = Header(file)
        # In a language model's records, a `subject` is more often a topic.
        found = (
            [header.find(PATIENT_COLUMNS)] if section.tags.generates_text else header.list_patient_columns()
        )
        layout = Layout({"patient": tuple(filter(None, found[:1]))})
        for cell in layout.read_patient_cells(file).values():
            with suppress(InvalidRecordError):
                patients.add(parse_patient(cell))
        rows += sum(1 for _ in file.rows())
    return patients, rows


def _count_by_site(
    result: CheckResult, unusable: Mapping[RowFile, Mapping[int, str]]
) -> dict[str, RejectedCounts]:
    """Count rows, given as hashes by number. Differential privacy lets no patient or copy count twice."""
    records, patients, seen = Counter[str](), Counter[str](), set(result.patients)
    for file, hashes in unusable.items():
        cells = result.layouts[file].read_patient_cells(file)
        for number, row_hash in hashes.items():
            site = file.sites.get(number, "") if isinstance(file, PooledTable) else ""
            records[site] += 1
            with suppress(InvalidRecordError):
                patient = parse_patient(cells.get(number)) if result.patients else row_hash
                patients[site] += patient not in seen
                seen.add(patient)
    return {site: RejectedCounts(records=count, patients=patients[site]) for site, count in records.items()}


def _detect_layouts(
    kind: AnyKind, files: Sequence[RowFile], columns: Mapping[str, str], mapping: SiteMapping
) -> dict[RowFile, Layout]:
    named = {role: name for role, name in columns.items() if name} | mapping.absent
    if site := named.pop("site", None):
        if site in (named.get(column, column) for column in kind.data.columns):
            raise InvalidInputError(
                f"the model reads the site column {site!r}; draft the task again with site={site}"
            )
        subgroups = {name: name for name in kind.data.subgroup_columns}
        files = PooledTable.separate_sites(files, site, subgroups | named)
    layouts = {file: kind.detect_layout(file, named) for file in files}
    if len({"patient" in layout.columns for layout in layouts.values()}) > 1:
        raise InvalidInputError("only some of the files have a patient column: give all of them one")
    return layouts


PatientHasher = Callable[[Sequence[str]], Sequence[bytes]]
"""Returns the hashes by which a site knows the patients with these identifiers."""


def load_records(
    kind: AnyKind,
    data: DataSource,
    columns: Mapping[str, str] | None = None,
    on_rejected: Callable[[str], None] | None = None,
    mapping: SiteMapping = NO_MAPPING,
    hash_patients: PatientHasher | None = None,
) -> list[Record]:
    """Load the records that `check_data` accepts, or those of a file that `write_split` wrote.

    With `on_rejected`, the rows that a site would reject are left out, and it gets a message for each reason.
    The data need not have the columns that only form subgroups.

    Raises:
        InvalidInputError: The data cannot be read, or a record does not fit the task.
    """
    files = open_tables(data)
    if all(_holds_site_records(file, kind.data) for file in files):
        if mapping.columns:
            raise InvalidInputError("these records already have the task's values; omit the mapping")
        return [record for file in files for record in read_records(file.path, kind.data, on_rejected)]
    checked = check_data(kind, files, columns, mapping=mapping.without(kind.data.subgroup_columns))
    for reason, rejected in checked.rejected.items():
        message = f"{rejected.records} record(s) rejected, first {rejected.locations[0]}: {reason}"
        if on_rejected is None:
            raise InvalidInputError(message)
        on_rejected(message)
    for warning in checked.warnings:
        print_status(f"warning: {warning}")
    if hash_patients is None or not checked.patients:
        return checked.records
    hashes = hash_patients(checked.patients)
    return [replace(each, patient=own) for each, own in zip(checked.records, hashes, strict=True)]


def refuse_test_part(files: Sequence[RowFile]) -> None:
    """Raise `InvalidInputError` if a file to which a model will be fitted is a data set's test part."""
    for path in (each.path for each in files):
        if path.name == TEST_FILE and path.with_name(HELDOUT_FILE).exists():
            raise InvalidInputError(f"{path} is a data set's test part; use {HELDOUT_FILE}")


def _holds_site_records(file: RowFile, data: Data) -> bool:
    if file.format == "JSON lines" and file.compression is None:
        with suppress(InvalidRecordError):
            first = RecordReader(data).record(json.dumps(Header(file).rows[0]).encode())
            # A user's own file can have the same keys as a site's, and still need converting.
            is_part = file.path.name in RECORD_FILES and file.path.with_name(HELDOUT_FILE).exists()
            return bool(first.fields or first.patient) or is_part
    return False


def preview_record(kind: AnyKind, checked: CheckResult, number: int | None = None) -> str | None:
    """Render the row with this `Row.number`, or else a synthetic record, as the model sees it.

    Raises:
        InvalidInputError: The row does not exist, is not usable, or cannot be shown as text.
    """
    (file, layout), *others = checked.layouts.items()
    if number is None:
        return kind.preview(layout, checked.lines[0], is_synthetic=True)
    if (row := next((row for row in layout.read(file) if row.number == number), None)) is None:
        raise InvalidInputError(f"{file.path} has no record at {file.unit} {number}")
    try:
        text = kind.preview(layout, kind.parse_row(layout, row.require_fields())[0], is_synthetic=False)
    except InvalidRecordError as reason:
        raise InvalidInputError(f"{file.unit} {number} is not usable: {reason}") from None
    if others or text is None:
        raise InvalidInputError("--show works with only one data file, and a causal language model")
    return text


def write_split(
    checked: CheckResult,
    folder: Path,
    patient_hashes: Sequence[bytes] = (),
    *,
    isolates_patients: bool = False,
    allow_empty: bool = False,
) -> Split:
    """Write the files of `split_lines` into a folder. Raises as that and `write_lines` do."""
    split, files = split_lines(
        checked, patient_hashes, isolates_patients=isolates_patients, allow_empty=allow_empty
    )
    write_lines(folder, files)
    checked.count_excluded().write(folder)
    return split


def split_lines(
    checked: CheckResult,
    patient_hashes: Sequence[bytes] = (),
    *,
    isolates_patients: bool = False,
    allow_empty: bool = False,
) -> tuple[Split, dict[str, list[bytes]]]:
    """Put a tenth of the records into `heldout.jsonl`, the task's share into `test.jsonl`.

    The split is deterministic, and keeps each patient, or else near-duplicates, in one part. That of a risk
    model's records ignores their outcomes.

    Args:
        checked: The usable records.
        patient_hashes: The keyed hash of each record's patient. Without them, the files name no patient.
        isolates_patients: Split by hashes alone, without regard to rare strata and near-duplicates. See the
            task spec's property of this name.
        allow_empty: Allow empty parts, as for a hospital that only validates and tests on all three.

    Raises:
        InvalidInputError: The training or the held-out set would be empty.
    """
    if (
        checked.features
        and not checked.patients
        and len(set(checked.lines)) < _MIN_DISTINCT * len(checked.lines)
    ):
        raise InvalidInputError(
            "many records are identical; remove the copies, or tell them apart with --column patient=NAME"
        )
    texts, strata_N = map(record_text, checked.lines), np.array(checked.strata, dtype=np.int64)
    if predicts_risk(checked.data):
        # Moving a rare event into the held-out part would inflate the prevalence that recalibration fits.
        strata_N = np.zeros_like(strata_N)
    share = checked.data.test_share
    if isolates_patients:
        units = checked.patients or map(normalize_text, texts)
        split = split_independently(units, share)
    elif checked.patients:
        split = split_patients(checked.patients, texts, strata_N, share)
    else:
        split = split_records(texts, strata_N, share)
    is_held_out = split.is_held_out
    if not allow_empty and ((is_held_out | split.is_test).all() or not is_held_out.any()):
        if isolates_patients:
            problem = "a tenth of so few patients or records"
        elif checked.patients:
            problem = "any records: no stratum has two patients"
        else:
            problem = (
                "any records: no stratum has two usable records that are not near-duplicates; "
                "move text that all records share to the start of the prompt, or into a system message"
            )
        raise InvalidInputError(f"cannot hold out {problem}. Such a hospital can still join only to validate")
    lines = map(_add_patient, checked.lines, patient_hashes) if patient_hashes else checked.lines
    files: dict[str, list[bytes]] = {TRAINING_FILE: [], HELDOUT_FILE: [], TEST_FILE: []}
    for line, is_out, is_test in zip(lines, is_held_out, split.is_test, strict=True):
        files[HELDOUT_FILE if is_out else TEST_FILE if is_test else TRAINING_FILE].append(line + b"\n")
    return split, files


def write_lines(folder: Path, files: Mapping[str, Iterable[bytes]]) -> None:
    """Create or replace files that only their owner can read. Raises `InvalidInputError` if that fails."""
    make_output_folder(folder)
    with explain_os_error(f"cannot write into {folder}"), ExitStack() as opened:
        for name, lines in files.items():
            opened.enter_context(atomic_writer(folder / name, is_private=True)).writelines(lines)


def _add_patient(line: bytes, patient: bytes) -> bytes:
    return json.dumps(json.loads(line) | {"patient": patient.hex()}, ensure_ascii=False).encode()
