"""Withdrawals of consent: which records they cover, and which rounds have used those."""

import time
from collections.abc import Sequence
from dataclasses import asdict, replace
from itertools import chain

from pydantic import BaseModel

from collegium.common.cli.output import bad_input
from collegium.common.machine.errors import MachineStateError
from contracts.api.withdrawals import WithdrawalNotice
from contracts.job import JobKind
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
    `records_by_dataset` shows a data set that uses other identifiers as 0. `blocked_datasets` name no
    patients, so the site stops using them until they are registered with a patient column.
    `personalized_tasks` are those for which the hospital built models of its own with the records.
    """

    records: int
    records_not_found: int
    records_never_used: int
    patients: int
    patients_not_found: int
    records_by_dataset: dict[str, int]
    blocked_datasets: list[str]
    is_withdrawn: bool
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
    """Exclude records from all future training and voting, and find the rounds that used them.

    Args:
        hospital: The hospital.
        records: Records by their content.
        lines: Records by their line number in `train.jsonl`, from 1.
        heldout_lines: Likewise for `heldout.jsonl`.
        patients: Identifiers of patients whose past, present and future records are withdrawn.
        dry_run: Only find the rounds.
        dataset: The data set to which the line numbers refer, if there are several. A withdrawal applies
            to all.
    """
    selected = [*records, *_read_lines(hospital, dataset, TRAINING_FILE, lines)]
    selected += _read_lines(hospital, dataset, HELDOUT_FILE, heldout_lines)
    if not (selected or patients):
        raise bad_input("select a patient, or a record by its content or its line number")
    for number, identifier in enumerate(patients, 1):
        try:
            parse_patient(identifier)
        except InvalidRecordError as error:
            raise bad_input(f"entry {number} of the patients: {error}") from None
    datasets = {
        name: list(hospital.open_records(folder).read_all())
        for name, folder in hospital.settings.find_datasets().items()
    }
    present = [record for each in datasets.values() for record in each]
    unnamed = [name for name, each in datasets.items() if not all(record.patient for record in each)]
    # A row that is given without its patient stands for every row with these values.
    given = {record.identity for record in selected}
    matches = [each for each in present if replace(each, patient=None).identity in given]
    matched = {replace(each, patient=None).identity for each in matches}
    unmatched = [each for each in selected if each.identity not in matched]
    # Only `check_dataset` writes patients' hashes, and only into the site's own folder.
    if patients and (not hospital.has_own_data_folder() or 0 < len(unnamed) == len(datasets)):
        raise MachineStateError(
            "nothing was withdrawn: the site's records name no patients. Register them with a patient "
            "column, or select the records themselves",
            "no_patient_column",
        )
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        hashes = ledger.hash_records([*matches, *unmatched])
        stored = {name: ledger.hash_records(each) for name, each in datasets.items()}
        not_found = hashes.difference(*stored.values())
        ledger.link_patients(present)
        by_patient = {
            each: ledger.find_patient_records(each)
            for each in chain.from_iterable(map(ledger.find_patient_hashes, patients))
        }
        # A row's hash changes with a task's columns, so all of somebody's rows stand for the person.
        emptied = ledger.find_emptied_patients(selected, datasets.values(), hashes)
        # Their known records stay withdrawn even if a later export uses other identifiers.
        hashes.update(*by_patient.values(), *map(ledger.find_patient_records, emptied))
        if not dry_run:
            ledger.withdraw(hashes | emptied, int(time.time()))
            ledger.withdraw_patients(by_patient, int(time.time()))
            ledger.recall(present, int(time.time()))
        uses = ledger.find_uses(hashes)
    if not dry_run:
        delete_checkpoints(hospital.settings.state_folder)
    return WithdrawalReport(
        records=len(hashes),
        records_not_found=len(not_found),
        records_never_used=len(hashes.difference(*(use.hashes for use in uses))),
        patients=len(emptied.union(by_patient)),
        patients_not_found=sum(not found for found in by_patient.values()),
        records_by_dataset={name: len(each & hashes) for name, each in stored.items()},
        blocked_datasets=unnamed if patients else [],
        is_withdrawn=not dry_run,
        rounds=[
            RoundUse(**asdict(use.round_info), records=len(use.hashes), time_unix_s=use.time_unix_s)
            for use in uses
            if use.round_info.use != "personalize"
        ],
        personalized_tasks=sorted(
            {use.round_info.task_digest for use in uses if use.round_info.use == "personalize"}
        ),
        notices=[
            WithdrawalNotice(
                task_digest=use.round_info.task_digest,
                parent_digest=use.round_info.parent_digest,
                records=len(use.hashes),
            )
            for use in consent.find_first_training_uses(uses)
        ],
    )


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
