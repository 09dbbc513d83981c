"""Withdrawals of consent: which records they cover, which rounds have used those, and what is erased."""

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import asdict, replace
from itertools import chain, compress

from pydantic import BaseModel

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import MachineStateError
from collegium.common.machine.operations.commands import delete_abandoned_files
from contracts.api.withdrawals import WithdrawalNotice
from contracts.job import JobKind
from tier_local.hospital import own_models
from tier_local.hospital.erasure import erase_withdrawn
from tier_local.hospital.hospital import Hospital
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE, InvalidRecordError, Record
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.policy import consent


class RoundUse(BaseModel):
    """A round that could have sampled some of the records. Aborted rounds are not numbered."""

    task_name: str
    task_digest: str
    round: int
    parent_digest: str
    use: JobKind
    records: int
    time_unix_s: int


class WithdrawalReport(BaseModel):
    """The rounds that used some records, and the notices that the network must pass on to the hub.

    `records_not_found` counts those that match no readable record of the site, for example because of a typo.
    `patients` also counts those of whom all records in a data set were selected.
    `patients_not_found` counts the patients of whom the site knows no record. Their future ones are excluded.
    `records_by_dataset` counts every stored copy, and shows a data set that uses other identifiers as 0.
    `identical_records_kept` counts other patients' records with the same content, which stay.
    `blocked_datasets` name no patients, so the site stops using them until they are registered with a
    patient column.
    `personalized_tasks` are those whose own models the hospital built with the records. These are erased.
    `records_erased` also counts earlier withdrawals that were still stored. `unerased_datasets` hold some of
    the records outside the site's folder, where the hospital must erase them itself.
    """

    records: int
    records_not_found: int
    records_never_used: int
    patients: int
    patients_not_found: int
    records_by_dataset: dict[str, int]
    identical_records_kept: int
    blocked_datasets: list[str]
    is_withdrawn: bool
    records_erased: int = 0
    unerased_datasets: list[str]
    rounds: list[RoundUse]
    personalized_tasks: list[str]
    notices: list[WithdrawalNotice]


def withdraw(
    hospital: Hospital,
    records: Sequence[Record],
    lines: Sequence[int],
    heldout_lines: Sequence[int],
    patients: Sequence[str] = (),
    *,
    dry_run: bool,
    dataset: str | None = None,
) -> WithdrawalReport:
    """Erase records and the hospital's own models of them, exclude them for good, and find their rounds.

    Args:
        hospital: The hospital.
        records: Records by their content.
        lines: Records by their line number in `train.jsonl`, from 1.
        heldout_lines: Likewise for `heldout.jsonl`.
        patients: Identifiers of patients whose past, present and future records are withdrawn.
        dry_run: Only report what would happen.
        dataset: The data set to which the line numbers refer, if there are several. A withdrawal applies
            to all.
    """
    if not (records or lines or heldout_lines or patients):
        raise bad_input("select a patient, or a record by its content or its line number")
    for number, identifier in enumerate(patients, 1):
        try:
            parse_patient(identifier)
        except InvalidRecordError as error:
            raise bad_input(f"entry {number} of the patients: {error}") from None
    with hospital.lock_records(), own_models.lock_results(hospital):
        selected = [*records, *_read_lines(hospital, dataset, TRAINING_FILE, lines)]
        selected += _read_lines(hospital, dataset, HELDOUT_FILE, heldout_lines)
        report = _withdraw(hospital, selected, patients, dry_run=dry_run)
        if dry_run:
            return report
        try:
            # Whoever selects records by line may go on with further numbers from the same file.
            erased = _erase(
                hospital, report.personalized_tasks, keeps_line_numbers=bool(lines or heldout_lines)
            )
        except OSError as error:
            raise CommandError(
                f"the site no longer uses these records, but could not erase them ({error}); fix that, and "
                "repeat the withdrawal",
                code="not_erased",
            ) from error
    return report.model_copy(update={"records_erased": erased})


def _erase(hospital: Hospital, personalized_tasks: Sequence[str], *, keeps_line_numbers: bool) -> int:
    """Erase the records last: while they are stored, a repeated withdrawal finds their models again."""
    delete_checkpoints(hospital.settings.state_folder)
    delete_abandoned_files(hospital.file)
    for digest in personalized_tasks:
        own_models.erase_own_models(hospital, digest)
    datasets = hospital.settings.find_datasets() if hospital.has_own_data_folder() else {}
    return sum(
        erase_withdrawn(hospital, *each, keeps_line_numbers=keeps_line_numbers) for each in datasets.items()
    )


def _withdraw(
    hospital: Hospital, selected: Sequence[Record], patients: Sequence[str], *, dry_run: bool
) -> WithdrawalReport:
    datasets = {
        name: list(hospital.open_records(folder).read_all())
        for name, folder in hospital.settings.find_datasets().items()
    }
    present = [record for each in datasets.values() for record in each]
    unnamed = [name for name, each in datasets.items() if not all(record.patient for record in each)]
    chosen = _find_chosen(selected, present)
    # Only `check_dataset` writes patients' hashes, and only into the site's own folder.
    if patients and (not hospital.has_own_data_folder() or 0 < len(unnamed) == len(datasets)):
        raise MachineStateError(
            "nothing was withdrawn: the site's records name no patients. Register them with a patient "
            "column, or select the records themselves",
            "no_patient_column",
        )
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        hashes, copies = ledger.hash_records(chosen), ledger.hash_copies(chosen)
        stored = {name: ledger.hash_records(each) for name, each in datasets.items()}
        not_found = hashes.difference(*stored.values())
        ledger.link_patients(present)
        by_patient = {
            each: ledger.find_patient_records(each)
            for each in chain.from_iterable(map(ledger.find_patient_hashes, patients))
        }
        # A row's hash changes with a task's columns, so all of somebody's rows stand for the person.
        emptied = ledger.find_emptied_patients(selected, datasets.values(), copies)
        people, earlier = emptied.union(by_patient), ledger.withdrawn_hashes()
        hashes.update(*by_patient.values(), *map(ledger.find_patient_records, emptied))
        shared = ledger.find_shared(hashes, present, people | copies)
        # What nobody else has stays withdrawn even if a later export uses other identifiers.
        excluded = hashes - shared
        own_copies = [
            each
            for each in chosen
            if ledger.hash_records([each]) <= shared and not ledger.hash_copies([each]) <= earlier
        ]
        leaving = excluded | emptied | ledger.hash_copies(own_copies)
        affected = {
            name: list(compress(each, ledger.mark_withdrawn(each, leaving | people)))
            for name, each in datasets.items()
        }
        alike = sum(ledger.mark_withdrawn(present, leaving | people | shared))
        # Once somebody's copy of a shared text is erased, later uses of that text are other patients'.
        hashes = excluded.union(
            *map(ledger.find_patient_records, people - earlier),
            *map(ledger.hash_records, (own_copies, *affected.values())),
        )
        uses, is_own = ledger.find_uses(hashes), hospital.has_own_data_folder()
        # Models from after an erasure have none of its records, so a repeated list leaves them alone.
        erased_before = earlier.difference(*(stored.values() if is_own else ()))
        personalized = {
            use.round_info.task_digest
            for use in uses
            if use.round_info.use == "personalize"
            and use.hashes - erased_before
            and own_models.has_results(hospital, use.round_info.task_digest)
        }
        if not dry_run:
            ledger.withdraw(leaving, int(time.time()))
            ledger.withdraw_patients(by_patient, int(time.time()))
            ledger.recall(present, int(time.time()))
    return WithdrawalReport(
        records=len(hashes),
        records_not_found=len(not_found),
        records_never_used=len(hashes.difference(*(use.hashes for use in uses))),
        patients=len(people),
        patients_not_found=sum(not found for found in by_patient.values()),
        records_by_dataset={name: len(each) for name, each in affected.items()},
        identical_records_kept=alike - sum(map(len, affected.values())),
        blocked_datasets=unnamed if patients else [],
        is_withdrawn=not dry_run,
        unerased_datasets=[] if is_own else [name for name, each in affected.items() if each],
        rounds=[
            RoundUse(**asdict(use.round_info), records=len(use.hashes), time_unix_s=use.time_unix_s)
            for use in uses
            if use.round_info.use != "personalize"
        ],
        personalized_tasks=sorted(personalized),
        notices=[
            WithdrawalNotice(
                task_digest=use.round_info.task_digest,
                parent_digest=use.round_info.parent_digest,
                records=len(use.hashes),
            )
            for use in consent.find_first_training_uses(uses)
        ],
    )


def _find_chosen(selected: Sequence[Record], present: Sequence[Record]) -> list[Record]:
    """Return the selected records. One that names no patient is replaced by the stored ones that it means."""
    given, matches = {each.identity for each in selected if not each.patient}, defaultdict(list)
    for each in present if given else ():
        if (identity := replace(each, patient=None).identity) in given:
            matches[identity].append(each)
    chosen = []
    for number, record in enumerate(selected, 1):
        found = [] if record.patient else matches[record.identity]
        patients = len({each.patient for each in found} - {None})
        if patients > 1 and not (found := [each for each in found if not each.patient]):
            raise bad_input(
                f"nothing was withdrawn: {patients} patients have record {number}, which names none of "
                "them. Give it with its `patient` as it is stored, or withdraw the patient",
                "ambiguous_record",
            )
        chosen += found or [record]
    return chosen


def _read_lines(hospital: Hospital, dataset: str | None, name: str, numbers: Sequence[int]) -> list[Record]:
    if not numbers:
        return []
    if dataset is None:
        if len(names := list(hospital.settings.find_datasets())) != 1:
            raise bad_input(f"the site has {len(names)} data sets, so name one with --dataset", "no_dataset")
        (dataset,) = names
    by_line = hospital.open_records(folder := hospital.find_dataset(dataset)).read_lines(name)
    if missing := set(numbers) - by_line.keys():
        raise bad_input(f"{folder / name} has no record in line {min(missing)}")
    return [by_line[number] for number in numbers]
