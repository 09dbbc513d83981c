"""The only code that reads a hospital's registered records. All other code reaches it through a permit."""

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from pathlib import Path
from typing import Literal

from contracts.digests import sha256_digest
from contracts.job import JobKind
from contracts.task.privacy import PrivacyUnit
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import (
    HELDOUT_FILE,
    RECORD_FILES,
    TEST_FILE,
    TRAINING_FILE,
    FileVersion,
    Record,
    count_lines,
    count_records,
    count_stored_units,
    names_patients,
    read_file_version,
    read_json_lines,
    read_records,
    read_records_by_line,
    read_records_lazily,
)
from tier_local.learning.data.rejected import RejectedCounts
from tier_local.learning.kinds.base import AnyKind, EncodedDataset
from tier_local.learning.training.task_model import AnyExample
from tier_local.site.erased import ErasedRecords
from tier_local.site.policy import consent
from tier_local.site.policy.budgets import count_task_steps
from tier_local.site.scope import RequestScope

SiteDataset = EncodedDataset[AnyExample]
Part = JobKind | Literal["test"]
"""A part of a data set: that for a kind of job, or the test records."""
_FILES = {"evaluate": HELDOUT_FILE, "test": TEST_FILE}
_JOBS_ON_ALL_PARTS = ("statistics", "validate")
_MAX_LOGGED_REASONS = 3


@dataclass(frozen=True)
class Excluded:
    """A data set's exclusions: rejected rows, and withdrawn and unusable records."""

    rejected: RejectedCounts = field(default_factory=RejectedCounts)
    withdrawn: Sequence[Record] = ()
    unusable: Sequence[Record] = ()


@dataclass(frozen=True, eq=False)
class Selection:
    """The records that a request may use. Training gets no held-out ones, and a vote only those.

    Attributes:
        training: The training records with their examples.
        heldout: The held-out records with their examples.
        is_pooled: For each held-out record of a plain vote, whether its loss is summed across strata.
        test: The test records. A server can only have them counted, or validate a model on them.
        is_external: Whether the hospital only validates, so that `test` has the records of all its files.
        excluded: In a statistics job, what none of the parts has.
    """

    training: SiteDataset = field(default_factory=lambda: EncodedDataset([], [], [], 0))
    heldout: SiteDataset = field(default_factory=lambda: EncodedDataset([], [], [], 0))
    is_pooled: Sequence[bool] = ()
    test: SiteDataset = field(default_factory=lambda: EncodedDataset([], [], [], 0))
    is_external: bool = False
    excluded: Excluded = Excluded()

    @property
    def parts(self) -> tuple[SiteDataset, SiteDataset, SiteDataset]:
        """The training, the held-out and the test part."""
        return self.training, self.heldout, self.test

    @property
    def records(self) -> list[Record]:
        """The records of all parts, in their order."""
        return [record for part in self.parts for record in part.records]


@dataclass(frozen=True)
class _EncodedFile:
    """The tokenized records of one file.

    Attributes:
        version: The file's version when it was read.
        withdrawn: The hashes of the withdrawals that have been applied.
        records: All other records that could be parsed.
        dataset: Those of them that could be tokenized.
    """

    version: FileVersion
    withdrawn: Set[bytes]
    records: Sequence[Record]
    dataset: SiteDataset


@dataclass(frozen=True)
class RoundSelection:
    """The records of a round with gradient averaging, which the consent ledger has as used.

    Attributes:
        version: Stands for all that the selection depends on. It holds for the steps that have the same.
        count: The number of records to which the policy's limits apply.
        selection: The records.
    """

    version: object
    count: int
    selection: Selection


@dataclass
class RecordCache:
    """The tokenized records of one task, which only permits read.

    Attributes:
        files: The records of each file.
        rounds: For each data folder, its latest round's share of them.
    """

    files: dict[Path, _EncodedFile] = field(default_factory=dict)
    rounds: dict[Path, RoundSelection] = field(default_factory=dict)


@dataclass(frozen=True)
class InventoryPermit:
    """Permission for the hospital's staff to count and look up records, including withdrawn ones.

    Obtain it from `SitePolicy.admit`. It serves no task, and can release nothing.
    """

    _folder: Path

    def count(self, name: str) -> int:
        """Count the records of one file. Raises `InvalidInputError` if it is unreadable or malformed."""
        return count_records(self._folder / name)

    def count_units(self, unit: PrivacyUnit, names: Sequence[str] = RECORD_FILES) -> int:
        """Count the patients or the records of the files that are readable."""
        return count_stored_units(self._folder, unit, names)

    def read_lines(self, name: str) -> dict[int, Record]:
        """Return the records of one file by line number. Raises as `count` does."""
        return read_records_by_line(self._folder / name)

    def read_unparsed(self, names: Sequence[str] = RECORD_FILES) -> Iterator[bytes]:
        """Yield the lines of the files that have any and are readable. The doctor reports the others."""
        for name in names:
            with suppress(InvalidInputError):
                yield from read_json_lines(self._folder / name)

    def read_files(self) -> dict[str, list[bytes]]:
        """Return every line of each file that exists, exactly as it is stored."""
        files = filter(Path.exists, map(self._folder.joinpath, RECORD_FILES))
        return {file.name: file.read_bytes().splitlines(keepends=True) for file in files}

    def read_all(self) -> Iterator[Record]:
        """Yield all readable records. A missing or damaged file must not prevent a withdrawal."""
        for name in RECORD_FILES:
            with suppress(InvalidInputError):
                yield from read_records_lazily(self._folder / name)


class RecordStore:
    """The data set of a request's task, and its consent ledger."""

    def __init__(self, scope: RequestScope) -> None:
        self._scope, self._site = scope, scope.site

    def count_lines(self) -> int:
        """Count the lines of the job's files. None is parsed, so a task cannot influence the number."""
        lines = sum(map(count_lines, self._list_files()))
        self._scope.has_opened_records = True
        return lines

    def count_units(self, unit: PrivacyUnit) -> int:
        """Count the data set's patients or records, like `count_lines` whether or not they fit the task."""
        return count_stored_units(self._site.data_folder, unit)

    def names_patients(self) -> bool:
        """Return whether the job's files were registered with a patient column."""
        return any(map(names_patients, self._list_files()))

    def hash_permissions(self) -> str:
        """Return a digest of the hospital's current policy and of the withdrawals of consent."""
        policy = self._scope.require_policy()
        return sha256_digest(b"".join([policy.digest.encode(), *sorted(self._read_withdrawn())]))

    def read_version(self) -> str:
        """Return a text that changes with the job's file, the policy and the withdrawals of consent."""
        # The policy's digest omits the peers. Updates replayed in a smaller swarm would expose who left.
        version = " ".join([self.hash_permissions(), *sorted(self._scope.require_policy().peers)])
        # Reading the records reports a missing file.
        with suppress(OSError):
            status = self._get_file(self._scope.use).stat()
            version += f" {status.st_size} {status.st_mtime_ns}"
        return version

    def read_file_version(self) -> FileVersion:
        """Return the version of the job's file. Unlike `read_version`, it differs in every copy."""
        return read_file_version(self._get_file(self._scope.use))

    def read_raw(self, use: Part, on_unusable: Callable[[str], None] | None = None) -> Sequence[Record]:
        """Read the records of one part as `read_records` does, without the withdrawn ones.

        Raises:
            PolicyRefusalError: The request was not admitted for this use, or the policy now forbids it.
        """
        scope, file = self._scope, self._get_file(use)
        self._require_permit(use)
        if self._lacks(use):
            return ()
        records, privacy = read_records(file, scope.spec.data, on_unusable), scope.spec.privacy
        scope.has_opened_records = True
        if on_unusable is not None and privacy is not None and privacy.unit == "patient":
            # Before the ledger sees them, which may refuse such records: that would show that one fits.
            for _ in (record for record in records if record.patient is None):
                on_unusable("the record names no patient")
            records = tuple(record for record in records if record.patient is not None)
        with consent.open_ledger(self._site.state_folder) as ledger:
            return ledger.without_withdrawn(records)

    def read(self, kind: AnyKind, cache: RecordCache, check: Callable[[], None], use: Part) -> SiteDataset:
        """Read and tokenize the records that consent and the policy permit. Raises as `read_raw` does.

        Args:
            kind: Tokenizes them.
            cache: Saves reading and tokenizing a file again, unless it has changed.
            check: Called now and then. May raise to stop the work.
            use: `evaluate` reads the held-out records, `train` the training records, and `test` the rest.
        """
        self._require_permit(use)
        if self._lacks(use):
            return EncodedDataset([], [], [], 0)
        # Both are read at every call, so that an edit or a withdrawal takes effect in the next inner round.
        file, withdrawn = self._get_file(use), self._read_withdrawn()
        version = read_file_version(file)
        if (
            file in cache.files
            and cache.files[file].version == version
            and cache.files[file].withdrawn <= withdrawn
        ):
            self._scope.has_opened_records = True
            found = self._apply_withdrawals(cache.files.pop(file), withdrawn, kind, check)
        else:
            # First, or the site would hold two copies of its records.
            cache.files.pop(file, None)
            found = _EncodedFile(version, withdrawn, *self._encode(kind, check, use))
        if not (encoded := found.dataset).lacked_memory:
            cache.files[file] = found
        if use != "train" or self._scope.use == "validate":
            return encoded
        limit = self._scope.require_policy().max_completion_tokens
        return encoded.filter([limit is None or tokens <= limit for tokens in encoded.completion_lengths])

    def select(self, read: Callable[[Part], SiteDataset]) -> Selection:
        """Return the parts that the job's kind uses, given a function that reads one."""
        match use := self._scope.use:
            case "train":
                return Selection(training=read(use))
            case "evaluate":
                return Selection(heldout=read(use))
            case "statistics":
                selection = Selection(read("train"), read("evaluate"), test=read("test"))
                return replace(selection, excluded=self._find_excluded(selection.records))
        if self._validates_only():
            everything = read("train") + read("evaluate") + read("test")
            return Selection(test=self.without_used(everything, ()), is_external=True)
        # The ledger has the training records only if the network was drawn to propose.
        file = self._get_file("train")
        training = read_records_lazily(file) if file.exists() else ()
        return Selection(test=self.without_used(read("test"), chain(training, read("evaluate").records)))

    def without_used(self, test: SiteDataset, others: Iterable[Record]) -> SiteDataset:
        """Leave out the test patients who are among `others`, or trained or voted in an earlier export."""
        known = {each.owner for each in others}
        with consent.open_ledger(self._site.state_folder) as ledger:
            pairs = zip(test.records, ledger.mark_used(self._scope.spec.digest, test.records), strict=True)
        is_new = [not is_used and each.owner not in known for each, is_used in pairs]
        if used := is_new.count(False):
            self._site.log_locally(f"left out {used} test records whose patients also train or vote")
        return replace(test.filter(is_new), too_long=test.too_long)

    def log_use(self, records: Sequence[Record]) -> None:
        """Store which records the round used, so that a later withdrawal of consent can be traced to it.

        Raises:
            PolicyRefusalError: One of them was withdrawn meanwhile, or the ledger is unusable.
        """
        spec, job = self._scope.spec, self._scope.request.job
        use: consent.Use = "personalize" if self._scope.purpose == "personalize" else job.kind
        round_info = consent.RoundInfo(spec.name, spec.digest, job.round_number, job.parent_digest, use)
        with consent.open_ledger(self._site.state_folder) as ledger:
            ledger.log_use(round_info, records, int(self._scope.clock()))

    def _require_permit(self, use: Part) -> None:
        scope = self._scope
        is_covered = scope.purpose == "personalize" or scope.use in (use, *_JOBS_ON_ALL_PARTS)
        if not (scope.is_admitted and is_covered):
            raise PolicyRefusalError(Rule.DATASETS, f"no permit covers the records for '{use}'")
        scope.require_policy()

    def _read_withdrawn(self) -> set[bytes]:
        with consent.open_ledger(self._site.state_folder) as ledger:
            return ledger.withdrawn_hashes()

    def _encode(
        self, kind: AnyKind, check: Callable[[], None], use: Part
    ) -> tuple[Sequence[Record], SiteDataset]:
        """Return the records of `read_raw`, and their examples."""
        # Only a rehearsal raises for a record that does not fit the task. A server could otherwise probe,
        # with a task that omits one label, whether any patient has that label.
        strict, reasons = self._scope.purpose == "rehearse", list[str]()
        on_unusable = None if strict else reasons.append
        records = self.read_raw(use, on_unusable)
        if strict and not records:
            # The encoder would misreport an empty list as records that are too long.
            raise PolicyRefusalError(Rule.MIN_RECORDS, "there are 0 usable records: all were withdrawn")
        dataset = kind.encode(records, check, on_unusable)
        if reasons:
            first = "; ".join(reasons[:_MAX_LOGGED_REASONS])
            self._site.log_locally(f"skipped {len(reasons)} records that do not fit the task, first: {first}")
        return records, dataset

    def _apply_withdrawals(
        self, known: _EncodedFile, withdrawn: Set[bytes], kind: AnyKind, check: Callable[[], None]
    ) -> _EncodedFile:
        """Forget the records that were withdrawn since `known` was read, and keep the others' examples."""
        with consent.open_ledger(self._site.state_folder) as ledger:
            records = ledger.without_withdrawn(known.records)
        kept, too_long = set(map(id, records)), known.dataset.too_long
        dataset = known.dataset.filter([id(each) in kept for each in known.dataset.records])
        if too_long and len(records) - len(dataset.records) < len(known.records) - len(known.dataset.records):
            # A withdrawn record has no example, and must not count as too long any more.
            skipped = kept.difference(map(id, dataset.records))
            too_long = kind.encode(
                [each for each in records if id(each) in skipped], check, lambda _: None
            ).too_long
        return _EncodedFile(known.version, withdrawn, records, replace(dataset, too_long=too_long))

    def _find_excluded(self, usable: Sequence[Record]) -> Excluded:
        def identify(record: Record) -> tuple[str, bytes | None]:
            return sha256_digest(record.identity.encode()), record.patient

        known, privacy = set(map(identify, usable)), self._scope.spec.privacy
        counts_unnamed = privacy is None or privacy.unit == "record"
        others = [
            each
            for file in filter(Path.exists, map(self._site.data_folder.joinpath, RECORD_FILES))
            for each in read_records_lazily(file)
            if identify(each) not in known and (each.patient or counts_unnamed)
        ]
        with consent.open_ledger(self._site.state_folder) as ledger:
            unusable = ledger.without_withdrawn(others)
        kept = set(map(id, unusable))
        withdrawn = [each for each in others if id(each) not in kept]
        erased = ErasedRecords.read(self._site.data_folder).to_records()
        withdrawn += [each for each in erased if each.patient or counts_unnamed]
        return Excluded(RejectedCounts.read(self._site.data_folder), withdrawn, unusable)

    def _validates_only(self) -> bool:
        digest = self._scope.spec.digest
        policy = self._scope.require_policy()
        with self._scope.lock_log() as (log, _):
            return policy.validates_only(digest) and not count_task_steps(log.rows, digest)

    def _list_files(self) -> list[Path]:
        use = self._scope.use
        parts: Sequence[Part] = ("train", "evaluate", "test") if use in _JOBS_ON_ALL_PARTS else (use,)
        return [self._get_file(each) for each in parts if not self._lacks(each)]

    def _lacks(self, part: Part) -> bool:
        """Return whether a part is absent, and the job can do without it."""
        if not (file := self._get_file(part)).exists():
            return part == "test"
        return self._scope.use in _JOBS_ON_ALL_PARTS and not file.stat().st_size

    def _get_file(self, use: Part) -> Path:
        return self._site.data_folder / _FILES.get(use, TRAINING_FILE)
