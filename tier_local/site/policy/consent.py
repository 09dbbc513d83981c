"""Consent ledger: which records each round used, and which records and patients were withdrawn.

The ledger is a SQLite database that never leaves the hospital. It stores keyed hashes, not text. A round
counts as using every record that it could sample from, even if its steps drew only some. The ledger also
holds private tasks' patients, whose budgets they have used, and their noisy label offsets.

Invariants:

* A use is on disk before the reply is sent.
* Uses and withdrawals are serialized: either the withdrawal reports the use, or the use is refused.
* Without the ledger's key all work is refused, because withdrawn records could not be recognized.
* Likewise if the key was replaced or withdrawals have disappeared, which high-water marks show (see `marks`).
* Likewise if the ledger has another `_PATIENT_HASH_VERSION`.
"""

import hashlib
import hmac
import json
import os
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence, Set
from contextlib import closing, contextmanager
from dataclasses import astuple, dataclass, replace
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Literal, NamedTuple, Self

from collegium.common.system.files import atomic_write
from contracts.digests import sha256_digest
from contracts.job import JobKind
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.patient_ids import list_earlier_spellings, normalize_patient_id
from tier_local.learning.data.records import Record
from tier_local.site.policy.marks import MARKS_FOLDER, Mark, Marks

Use = JobKind | Literal["personalize"]
LEDGER_FILE = "records.sqlite"
KEY_FILE = "records.key"
_KEY_BYTES = 32
_HASH_BYTES = 16
_LOCK_TIMEOUT_S = 60.0
_PATIENT_HASH_VERSION = 2
"""Raise it if `list_earlier_spellings` cannot cover a change of `normalize_patient_id`."""
_MARKED_COLUMNS = {
    "key": "fingerprint",
    "withdrawn": "hash",
    "withdrawn_patients": "hash",
    "participants": "entry",
    "same_patients": "entry",
}
"""The tables that only grow, and whose loss would bring withdrawn records or spent budget back."""
_TABLES = """
CREATE TABLE IF NOT EXISTS key (fingerprint BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS withdrawn (hash BLOB PRIMARY KEY, time_unix_s INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS withdrawn_patients (hash BLOB PRIMARY KEY, time_unix_s INTEGER NOT NULL);
-- Patients may withdraw after their records have left the data files.
CREATE TABLE IF NOT EXISTS patient_records (patient BLOB, hash BLOB, PRIMARY KEY (patient, hash));
-- Most rounds use the same set of records, so each set is stored once.
CREATE TABLE IF NOT EXISTS sets (digest BLOB PRIMARY KEY, hashes BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS uses (
    task_name TEXT, task_digest TEXT, round INTEGER, parent_digest TEXT, use TEXT, records BLOB,
    time_unix_s INTEGER, UNIQUE (task_digest, round, parent_digest, use, records)
);
CREATE TABLE IF NOT EXISTS vote_groups (min_records INTEGER NOT NULL, hashes BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS private_uses (task TEXT, unit BLOB, use TEXT, PRIMARY KEY (task, unit));
CREATE TABLE IF NOT EXISTS private_offsets (task TEXT PRIMARY KEY, offsets TEXT NOT NULL);
-- An entry is a `TaskParticipation` as a line of JSON, and then the hashes of the patients that it adds.
CREATE TABLE IF NOT EXISTS participants (entry BLOB NOT NULL);
-- An entry joins the participants' hashes that are spellings of one patient's identifier.
CREATE TABLE IF NOT EXISTS same_patients (entry BLOB PRIMARY KEY);
"""


class TaskParticipation(NamedTuple):
    """A way to take part in a private task: in its statistics, or else in its training, votes or tests."""

    task_digest: str
    is_statistics: bool

    @classmethod
    def from_use(cls, task_digest: str, use: JobKind) -> Self:
        """Return the participation that a kind of job stands for."""
        return cls(task_digest, use == "statistics")


@dataclass(frozen=True)
class RoundInfo:
    """A round as the hospital sees it. `round` skips aborted rounds, so the chain's may be higher."""

    task_name: str
    task_digest: str
    round: int
    parent_digest: str
    use: Use


@dataclass(frozen=True)
class RecordUse:
    """A round, and the hashes of those queried records that it used."""

    round_info: RoundInfo
    hashes: frozenset[bytes]
    time_unix_s: int


class _KnownPatients(NamedTuple):
    hashes: set[bytes]
    """Those with records, and the withdrawn ones."""
    withdrawn: set[bytes]
    tasks: Counter[bytes]
    """Each participant's number of participations."""
    has_unlinked: bool
    """Whether a participant has no known record, as after a restore."""


class ConsentLedger:
    """The consent ledger within one transaction. Obtain it from `open_ledger`."""

    def __init__(self, database: sqlite3.Connection, key: bytes) -> None:
        self._database, self._key = database, key
        self._key_id = self.keyed_hash(b"key id")
        self._added: dict[str, set[bytes]] = {table: set() for table in _MARKED_COLUMNS}
        self._stored_patients = set[bytes]()
        self._patient_mac = hmac.new(key, b"patient\0", "sha256")

    def hash_records(self, records: Iterable[Record]) -> set[bytes]:
        """Return the HMACs that identify patient records in the consent database."""
        return set(map(self._hash, records))

    def hash_copies(self, records: Iterable[Record]) -> set[bytes]:
        """Return hashes that stand for these patients' own copies of records that others have too."""
        return {self._hash_copy(each.patient, self._hash(each)) for each in records}

    def without_withdrawn(self, records: Sequence[Record]) -> Sequence[Record]:
        """Return the records whose patients have not withdrawn consent, in their original order.

        Raises:
            PolicyRefusalError: Patients were withdrawn, but their records cannot be recognized.
        """
        if self.has_withdrawn_patients() and any(record.patient is None for record in records):
            raise PolicyRefusalError(
                Rule.CONSENT, "patients were withdrawn, but records name no patient: register them again"
            )
        return [
            each for each, is_out in zip(records, self.mark_withdrawn(records), strict=True) if not is_out
        ]

    def mark_withdrawn(self, records: Iterable[Record], planned: Set[bytes] | None = None) -> list[bool]:
        """Return whether each record or its patient has been withdrawn, or else is among `planned`."""
        withdrawn = self.withdrawn_hashes() if planned is None else planned
        return [bool(withdrawn) and not withdrawn.isdisjoint(self._list_hashes(each)) for each in records]

    def log_use(self, round_info: RoundInfo, records: Sequence[Record], now_unix_s: int) -> None:
        """Store the keyed hashes of the records that a round used, so that a withdrawal can be traced to it.

        Args:
            round_info: The round.
            records: All records that it could sample from.
            now_unix_s: The time to store.

        Raises:
            PolicyRefusalError: One of the records has been withdrawn in the meantime.
        """
        hashes, withdrawn = self.hash_records(records), self.withdrawn_hashes()
        if withdrawn and withdrawn & {*hashes, *self.hash_copies(records), *(r.patient for r in records)}:
            raise PolicyRefusalError(Rule.CONSENT, "records were withdrawn while the job was using them")
        self.link_patients(records)
        joined = b"".join(sorted(hashes))
        digest = hashlib.sha256(joined).digest()
        self._database.execute("INSERT OR IGNORE INTO sets VALUES (?, ?)", (digest, joined))
        row = (*astuple(round_info), digest, now_unix_s)
        self._database.execute("INSERT OR IGNORE INTO uses VALUES (?, ?, ?, ?, ?, ?, ?)", row)

    def withdraw(self, hashes: set[bytes], now_unix_s: int) -> None:
        """Mark records as withdrawn, by their own hashes or their patients', so no later job uses them."""
        rows = [(each, now_unix_s) for each in hashes]
        self._added["withdrawn"] |= hashes
        vars(self).pop("_known_patients", None)
        self._database.executemany("INSERT OR IGNORE INTO withdrawn VALUES (?, ?)", rows)

    def hash_patient(self, identifier: str) -> bytes:
        """Return the keyed hash that stands for a patient's identifier in the ledger and the data files."""
        return self.find_patient_hashes(identifier)[0]

    def find_patient_hashes(self, identifier: str) -> list[bytes]:
        """Return each hash under which the site knows a patient, or else a new one.

        Releases up to 0.3.0 hashed spellings such as `'007` apart. Such a hash stays in use, with its
        withdrawal and its budget. Of several, a withdrawn one comes first, and then the one in most tasks.
        From then on, they share one budget.
        """
        known, patient = self._known_patients, normalize_patient_id(identifier)
        is_empty = not (known.hashes or known.tasks or self._stored_patients)
        hashes = []
        for spelling in (patient, *([] if is_empty else list_earlier_spellings(patient))):
            (mac := self._patient_mac.copy()).update(spelling.encode(errors="surrogatepass"))
            hashes.append(mac.digest()[:_HASH_BYTES])
        found = [
            each
            for each in hashes
            if each in known.hashes
            or each in self._stored_patients
            or (known.has_unlinked and self.keyed_hash(each) in known.tasks)
        ]
        if len(found) > 1:
            found.sort(key=lambda each: (each not in known.withdrawn, -known.tasks[self.keyed_hash(each)]))
            self._added["same_patients"].add(entry := b"".join(sorted(map(self.keyed_hash, found))))
            self._database.execute("INSERT OR IGNORE INTO same_patients VALUES (?)", [entry])
        return found or hashes[:1]

    def recall(self, stored: Iterable[Record], now_unix_s: int) -> None:
        """Prepare to recognize the site's stored records, and their patients, in a later export.

        Readers compose accents, which releases up to 0.3.0 did not. So a withdrawn record's composed form is
        withdrawn too.
        """
        withdrawn, composed = self.withdrawn_hashes(), set[bytes]()
        for record in stored:
            self._stored_patients.update([record.patient] if record.patient else [])
            if withdrawn and (other := record.normalize("NFC")) != record:
                for hash_all in (self.hash_records, self.hash_copies):
                    composed |= hash_all([other]) if hash_all([record]) <= withdrawn else set()
        self.withdraw(composed, now_unix_s)

    @cached_property
    def _known_patients(self) -> _KnownPatients:
        linked = {each for (each,) in self._database.execute("SELECT DISTINCT patient FROM patient_records")}
        withdrawn, tasks = self.withdrawn_hashes(), Counter(chain(*_read_entries(self._database).values()))
        has_unlinked = bool(tasks) and bool(tasks.keys() - set(map(self.keyed_hash, linked)))
        return _KnownPatients(linked | withdrawn, withdrawn, tasks, has_unlinked)

    def link_patients(self, records: Iterable[Record]) -> None:
        """Remember to which patient each record belongs, if it names one."""
        rows = [(each.patient, self._hash(each)) for each in records if each.patient is not None]
        self._stored_patients.update(patient for patient, _ in rows)
        self._database.executemany("INSERT OR IGNORE INTO patient_records VALUES (?, ?)", rows)

    def find_patient_records(self, patient: bytes) -> set[bytes]:
        """Return the hashes of all records that were ever linked to a patient."""
        rows = self._database.execute("SELECT hash FROM patient_records WHERE patient = ?", (patient,))
        return {each for (each,) in rows}

    def find_emptied_patients(
        self, selected: Iterable[Record], datasets: Iterable[Sequence[Record]], copies: set[bytes]
    ) -> set[bytes]:
        """Return the patients of `selected` whose last record in some data set goes with `copies`."""
        named, gone = {each.patient for each in selected if each.patient}, copies | self.withdrawn_hashes()
        emptied = set[bytes]()
        for records in datasets:
            own = [each for each in records if each.patient in named]
            remaining = {each.patient for each in own if gone.isdisjoint(self._list_hashes(each))}
            emptied |= named.intersection(each.patient for each in own) - remaining
        return emptied

    def find_shared(self, hashes: set[bytes], stored: Iterable[Record], leaving: set[bytes]) -> set[bytes]:
        """Return those of `hashes` that also match another patient's record, stored now or known earlier.

        `leaving` has the hashes of the patients and the copies that are about to be withdrawn.
        """
        gone = leaving | self.withdrawn_hashes()
        shared = {
            each
            for patient, each in self._database.execute("SELECT patient, hash FROM patient_records")
            if each in hashes and gone.isdisjoint((patient, self._hash_copy(patient, each)))
        }
        for record in stored:
            if record.patient and gone.isdisjoint(own := list(self._list_hashes(record))):
                shared |= hashes.intersection(own)
        return shared

    def withdraw_patients(self, patients: Iterable[bytes], now_unix_s: int) -> None:
        """Exclude all present and future records of these patients, given by their keyed hashes."""
        rows = [(each, now_unix_s) for each in patients]
        self._added["withdrawn_patients"].update(each for each, _ in rows)
        vars(self).pop("_known_patients", None)
        self._database.executemany("INSERT OR IGNORE INTO withdrawn_patients VALUES (?, ?)", rows)

    def has_withdrawn_patients(self) -> bool:
        """Return whether any patient was withdrawn as a whole."""
        return self._database.execute("SELECT 1 FROM withdrawn_patients").fetchone() is not None

    def find_uses(self, hashes: set[bytes]) -> list[RecordUse]:
        """Return the rounds that used any of the records with these hashes, oldest first."""
        matches = {
            digest: frozenset(hashes.intersection(_split_hashes(joined)))
            for digest, joined in self._database.execute("SELECT digest, hashes FROM sets")
        }
        return [
            RecordUse(RoundInfo(*round_info), matches[digest], time_unix_s)
            for *round_info, digest, time_unix_s in self._database.execute(
                "SELECT * FROM uses ORDER BY rowid"
            )
            if matches[digest]
        ]

    def mark_used(self, task_digest: str, records: Sequence[Record]) -> list[bool]:
        """Return whether each record's patient, or else the record itself, trained or voted in a task."""
        sets = self._database.execute(
            "SELECT hashes FROM sets WHERE digest IN "
            "(SELECT records FROM uses WHERE task_digest = ? AND use IN ('train', 'evaluate'))",
            (task_digest,),
        )
        used = {each for (joined,) in sets for each in _split_hashes(joined)}
        links = [
            row
            for row in self._database.execute("SELECT patient, hash FROM patient_records")
            if row[1] in used
        ]
        # A record may have been used before its data set had a patient column.
        unnamed = used.difference(each for _, each in links)
        patients = {patient for patient, _ in links}
        return [
            each.patient in patients
            or self._hash_without_patient(each) in (unnamed if each.patient else used)
            for each in records
        ]

    def withdrawn_hashes(self) -> set[bytes]:
        """Return the keyed hashes of all withdrawn records and patients."""
        rows = self._database.execute("SELECT hash FROM withdrawn UNION SELECT hash FROM withdrawn_patients")
        return {each for (each,) in rows}

    def vote_groups(self, min_records: int) -> list[list[bytes]]:
        """Return the stored groups of held-out records, as keyed hashes, formed with this minimum size.

        A group is only ever evaluated as a whole, so that no reported loss singles out a patient.
        """
        rows = self._database.execute("SELECT hashes FROM vote_groups WHERE min_records = ?", (min_records,))
        return [list(_split_hashes(joined)) for (joined,) in rows]

    def add_vote_groups(self, min_records: int, groups: Iterable[Sequence[bytes]]) -> None:
        """Permanently store new groups of held-out records that may only be evaluated as a whole.

        Args:
            min_records: The minimum group size with which they were formed.
            groups: The keyed hashes of each group's records.
        """
        rows = [(min_records, b"".join(group)) for group in groups]
        self._database.executemany("INSERT INTO vote_groups VALUES (?, ?)", rows)

    def claim_units(self, task_digest: str, use: JobKind, unit_ids: Iterable[bytes]) -> list[bool]:
        """Reserve patients or records for a private task's training, votes or tests, whichever asks first.

        Returns:
            For each of `unit_ids`, whether it is reserved for `use`.
        """
        hashes = list(map(self.keyed_hash, unit_ids))
        self._add_private_uses((task_digest, each, use) for each in hashes)
        uses = dict(
            self._database.execute("SELECT unit, use FROM private_uses WHERE task = ?", [task_digest])
        )
        return [uses[each] == use for each in hashes]

    def read_participants(self) -> dict[TaskParticipation, set[bytes]]:
        """Return who took part in each private task, as the `keyed_hash` of each patient's hash."""
        return _read_participants(self._database)

    def count_other_enrollments(self, own: TaskParticipation) -> int:
        """Count how often `add_participants` has added someone to any participation but `own`."""
        header = _encode_header(own)
        query = "SELECT count(*) FROM participants WHERE substr(entry, 1, ?) != ?"
        return int(self._database.execute(query, (len(header), header)).fetchone()[0])

    def list_private_patients(self) -> set[bytes]:
        """Return everyone who is in `read_participants`."""
        return set[bytes]().union(*self.read_participants().values())

    def add_participants(self, participation: TaskParticipation, hashes: set[bytes]) -> None:
        """Store that these patients take part in a private task, or that it has found nobody to take part."""
        known = _read_entries(self._database).get(participation)
        if known is None or (hashes := hashes - known):
            entry = b"".join([_encode_header(participation), *sorted(hashes)])
            self._added["participants"].add(entry)
            self._database.execute("INSERT INTO participants VALUES (?)", [entry])

    def add_offsets(self, task_digest: str, offsets: Sequence[float]) -> None:
        """Store a private task's noisy counts by label, unless it has some: its ε covers only one draw."""
        row = task_digest, json.dumps(offsets)
        self._database.execute("INSERT OR IGNORE INTO private_offsets VALUES (?, ?)", row)

    def find_offsets(self, task_digest: str) -> list[float] | None:
        """Return the first values that `add_offsets` got for a task, if any."""
        rows = self._database.execute("SELECT offsets FROM private_offsets WHERE task = ?", [task_digest])
        return next((json.loads(text) for (text,) in rows), None)

    def copy_private_state(self, folder: Path) -> None:
        """Add the private tasks' state and the withdrawals of a newer copy, if `folder` has one."""
        if (file := folder.resolve() / LEDGER_FILE).exists():
            with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True)) as other:
                _require_current_hashes(other, file)
                rows = other.execute("SELECT * FROM private_uses").fetchall()
                participants = _read_participants(other)
                records = dict(other.execute("SELECT hash, time_unix_s FROM withdrawn"))
                patients = dict(other.execute("SELECT hash, time_unix_s FROM withdrawn_patients"))
                for task_digest, text in other.execute("SELECT * FROM private_offsets"):
                    self.add_offsets(task_digest, json.loads(text))
            if (participants or records or patients) and (folder / KEY_FILE).read_bytes() != self._key:
                raise PolicyRefusalError(Rule.CONSENT, f"{file} has another key than this site's ledger")
            self._add_private_uses(rows)
            for participation, hashes in participants.items():
                self.add_participants(participation, hashes)
            for each, time_unix_s in records.items():
                self.withdraw({each}, time_unix_s)
            for each, time_unix_s in patients.items():
                self.withdraw_patients([each], time_unix_s)

    def verify(self, marks: Marks) -> list[Mark]:
        """Return the marks for the key, the withdrawals and the participants as they are now.

        Raises:
            ValueError: They lack something that `marks` cover, or that this transaction has added.
        """
        return [mark for table in _MARKED_COLUMNS if (mark := self._verify_table(table, marks)).length]

    def _verify_table(self, table: str, marks: Marks) -> Mark:
        query = f"SELECT {_MARKED_COLUMNS[table]} FROM {table} ORDER BY rowid"  # constant names
        values, sequence = [each for (each,) in self._database.execute(query)], f"ledger-{table}"

        def find_digest(length: int) -> str | None:
            return sha256_digest(b" ".join(values[:length])) if length <= len(values) else None

        # A site's process can also change the schema, so that an insertion is ignored or undone.
        is_whole = all(isinstance(each, bytes) for each in values) and self._added[table].issubset(values)
        if not is_whole or marks.find_violation(sequence, find_digest):
            raise ValueError(f"the table {table} has lost entries")
        return Mark(sequence, len(values), sha256_digest(b" ".join(values)))

    def _add_private_uses(self, rows: Iterable[tuple[str, bytes, str]]) -> None:
        self._database.executemany("INSERT OR IGNORE INTO private_uses VALUES (?, ?, ?)", rows)

    def keyed_hash(self, content: bytes) -> bytes:
        """Return the truncated HMAC-SHA256 of `content` under the consent database's secret key."""
        return hmac.digest(self._key, content, "sha256")[:_HASH_BYTES]

    def _hash(self, record: Record) -> bytes:
        if self._key_id not in (hashes := record.ledger_hashes):
            hashes[self._key_id] = self.keyed_hash(record.identity.encode())
        return hashes[self._key_id]

    def _list_hashes(self, record: Record) -> Iterator[bytes | None]:
        """Yield each hash by which a record can have been withdrawn."""
        yield record.patient
        for each in (record, record.normalize("NFD")):
            # A row may have been withdrawn before its table had a patient column.
            yield from (self._hash(each), self._hash_without_patient(each))
            yield self._hash_copy(each.patient, self._hash(each))

    def _hash_copy(self, patient: bytes | None, record_hash: bytes) -> bytes:
        return self.keyed_hash(b"copy\0" + record_hash + (patient or b""))

    def _hash_without_patient(self, record: Record) -> bytes:
        # Only a table's row has its patient in its identity.
        is_same = record.fields is None or record.patient is None
        return self._hash(record if is_same else replace(record, patient=None))


def find_first_training_uses(uses: Iterable[RecordUse]) -> list[RecordUse]:
    """Return, for each task, the first round that trained on any of a set of records.

    Each result's `hashes` is the union over all of that task's training rounds. Evaluations are ignored.

    Args:
        uses: The rounds that used the records, oldest first, from `ConsentLedger.find_uses`.
    """
    first: dict[str, RecordUse] = {}
    for each in uses:
        if each.round_info.use == "train":
            known = first.get(each.round_info.task_digest, each)
            first[each.round_info.task_digest] = replace(known, hashes=known.hashes | each.hashes)
    return list(first.values())


@contextmanager
def open_ledger(folder: Path) -> Iterator[ConsentLedger]:
    """Open the hospital's SQLite database of used and withdrawn records, in one write transaction.

    Creates the state folder, the database and its secret hashing key if they are new. Other writers wait
    meanwhile. Commits durably when the block ends, and rolls back if it raises.

    Raises:
        PolicyRefusalError: The ledger cannot be read or written, has lost withdrawals, or its key is missing
            or wrong.
    """
    file = folder / LEDGER_FILE
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.touch(mode=0o600)
        with closing(sqlite3.connect(file, timeout=_LOCK_TIMEOUT_S, isolation_level=None)) as database:
            database.executescript(f"PRAGMA synchronous = EXTRA; BEGIN IMMEDIATE; {_TABLES}")
            if database.execute("SELECT 1 FROM key").fetchone() is None:
                database.execute(f"PRAGMA user_version = {_PATIENT_HASH_VERSION}")
            _require_current_hashes(database, file)
            ledger, marks = (
                ConsentLedger(database, _load_or_create_key(database, folder / KEY_FILE)),
                Marks(folder),
            )
            _require_marks(ledger, marks, folder)
            yield ledger
            newest = _require_marks(ledger, marks, folder)
            database.execute("COMMIT")
        # After a kill at this point, the next transaction adds them.
        for mark in newest:
            marks.advance(mark)
    except (OSError, sqlite3.Error) as error:
        raise PolicyRefusalError(Rule.CONSENT, f"{file}: {error}") from error


def _require_current_hashes(database: sqlite3.Connection, file: Path) -> None:
    is_current = database.execute("PRAGMA user_version").fetchone() == (_PATIENT_HASH_VERSION,)
    # Release 0.2.0 raises the version at once, and lists the opt-outs that are yet to be repeated.
    if is_current and database.execute("PRAGMA table_info(outdated_opt_outs)").fetchall():
        is_current = not database.execute("SELECT 1 FROM outdated_opt_outs").fetchall()
    if not is_current:
        raise PolicyRefusalError(
            Rule.CONSENT,
            f"{file} hashes patients in another way, so its opt-outs could match nobody. If it is from "
            "before release 0.2.0, repeat all opt-outs and register the records again with that release",
        )


def _require_marks(ledger: ConsentLedger, marks: Marks, folder: Path) -> list[Mark]:
    try:
        return ledger.verify(marks)
    except ValueError as error:
        raise PolicyRefusalError(
            Rule.CONSENT,
            f"{folder / LEDGER_FILE} was deleted, rolled back or edited: {error}. Pause the site, put the "
            f"latest backup's ledger back, delete {folder / MARKS_FOLDER}/ledger-*, and repeat all "
            "later opt-outs",
        ) from None


def _encode_header(participation: TaskParticipation) -> bytes:
    return json.dumps(participation).encode() + b"\n"


def _read_participants(database: sqlite3.Connection) -> dict[TaskParticipation, set[bytes]]:
    """Return the participants, each under all spellings of their identifier."""
    found = _read_entries(database)
    if database.execute("PRAGMA table_info(same_patients)").fetchall():
        for (entry,) in database.execute("SELECT entry FROM same_patients"):
            for patients in found.values():
                if not patients.isdisjoint(_split_hashes(entry)):
                    patients.update(_split_hashes(entry))
    return found


def _read_entries(database: sqlite3.Connection) -> dict[TaskParticipation, set[bytes]]:
    found = defaultdict[TaskParticipation, set[bytes]](set)
    if database.execute("PRAGMA table_info(participants)").fetchall():
        for (entry,) in database.execute("SELECT entry FROM participants"):
            header, _, joined = entry.partition(b"\n")
            found[TaskParticipation(*json.loads(header))].update(_split_hashes(joined))
    # Release 0.2.0 stored only these reservations.
    for task_digest, unit in database.execute("SELECT task, unit FROM private_uses"):
        found[TaskParticipation(task_digest, is_statistics=False)].add(unit)
    return dict(found)


def _split_hashes(joined: bytes) -> Iterator[bytes]:
    return (joined[start : start + _HASH_BYTES] for start in range(0, len(joined), _HASH_BYTES))


def _load_or_create_key(database: sqlite3.Connection, file: Path) -> bytes:
    known = database.execute("SELECT fingerprint FROM key").fetchone()
    if known is None and not file.exists():
        atomic_write(file, os.urandom(_KEY_BYTES), is_private=True)
    key = file.read_bytes()
    fingerprint = hashlib.sha256(key).digest()
    if known is None:
        database.execute("INSERT INTO key VALUES (?)", (fingerprint,))
    elif known != (fingerprint,):
        raise PolicyRefusalError(
            Rule.CONSENT, f"{file} is not the key of {LEDGER_FILE}: restore both from the same backup"
        )
    return key
