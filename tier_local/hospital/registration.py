"""The check of a hospital's data files, and their registration as data sets."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from functools import cache
from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pydantic import BaseModel

from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import MachineStateError, UnknownItemError, translate_errors
from collegium.common.system.files import PARTIAL_PREFIX
from contracts.task import TaskSpec
from tier_local.hospital.dataset_fit import (
    DatasetCheck,
    DatasetReport,
    DatasetSize,
    IncomingRecords,
    Lengths,
    Provenance,
    find_conflicts,
)
from tier_local.hospital.datasets import DatasetProtection, Registration
from tier_local.hospital.erasure import remove_withdrawn
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.review import forecast
from tier_local.hospital.uploads import hiding_folder
from tier_local.learning.data.mapping import NO_MAPPING, SiteMapping
from tier_local.learning.data.records import RECORD_FILES, hash_record_files, hash_record_lines, parse_record
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.learning.plugins import store as plugins
from tier_local.site.erased import ERASED_FILE, ErasedRecords
from tier_local.site.forecast import review_forecast
from tier_local.site.policy import consent
from tier_local.site.policy.approval import with_grant
from tier_local.site.policy.schema import ROUND_USES, Grant, Policy

if TYPE_CHECKING:
    from tier_local.learning.data.split import Split
    from tier_local.learning.tasks.check import CheckResult


class DatasetSummary(BaseModel):
    """A data set that has records or a waiver, and the approved tasks that use it.

    `check` is null if the hospital wrote or changed the files itself.
    """

    name: str
    records: int
    patients: int
    one_row_per_person: bool
    privacy_waived: bool
    tasks: list[str]
    check: DatasetCheck | None


class UploadProblem(BaseModel):
    """The error with which a registration would fail."""

    code: str
    detail: str


class UploadPreview(BaseModel):
    """A preview of a registration, which would succeed if there is no `problem`.

    `report` is null if the file could not be read as the task's records. `formats` says how it was read, and
    `columns` which of its columns has each role. `revoked` and `extended` are the decisions that would end,
    and those that would carry over.
    """

    problem: UploadProblem | None = None
    report: DatasetReport | None = None
    formats: list[str] = []
    columns: dict[str, list[str]] = {}
    patients: int | None = None
    labels: dict[str, int] = {}
    revoked: list[str] = []
    extended: list[str] = []


class _Prepared(NamedTuple):
    """A checked file as it would be stored, what withdrawals keep out of it, and the report on it."""

    dataset: DatasetProtection
    records: IncomingRecords
    erased: ErasedRecords
    report: dict[str, Any]


def list_datasets(hospital: Hospital) -> list[DatasetSummary]:
    """Return the data sets that have records, and then those that have only a waiver."""
    policy, found = hospital.read_policy(), []
    folders, site = hospital.settings.find_datasets(), hospital.settings.site_file()
    for name in dict.fromkeys(
        [*folders, *(key for key, each in policy.datasets.items() if each.privacy_waived)]
    ):
        folder, declared = site.with_dataset(name).data_folder, policy.get_dataset(name)
        patients = [record.patient for record in hospital.open_records(folder).read_all()]
        if name in folders:
            declared = declared.restrict_to(hash_record_files(folder))
        provenance = hospital.read_provenance(name, folder)
        found.append(
            DatasetSummary(
                name=name,
                records=len(patients),
                patients=len({*patients} - {None}),
                one_row_per_person=declared.one_row_per_person,
                privacy_waived=declared.privacy_waived,
                tasks=[digest for digest, grant in policy.grants.items() if grant.dataset == name],
                check=provenance.check if provenance else None,
            )
        )
    return found


def read_report(hospital: Hospital, name: str) -> DatasetReport:
    """Return what the check found when a data set was registered."""
    provenance = hospital.read_provenance(name, hospital.find_dataset(name))
    if provenance is None or provenance.report is None:
        raise UnknownItemError(
            f"the site has no report on the records of {name}; register them again for one"
        )
    return provenance.report


def delete_dataset(hospital: Hospital, name: str, *, revoke_tasks: bool) -> None:
    """Delete a data set's records, grants and waiver. The consent ledger still knows who was used."""
    hospital.require_own_data_folder()
    with hospital.lock_records():
        folder = hospital.find_dataset(name)
        hospital.get_protection(name).clear(revoke_tasks=revoke_tasks)
        hospital.get_provenance_file(name).unlink(missing_ok=True)
        unfinished = folder.glob(f"{PARTIAL_PREFIX}*")
        for file in (*unfinished, *map(folder.joinpath, (*RECORD_FILES, REJECTED_FILE, ERASED_FILE))):
            file.unlink(missing_ok=True)
        if folder != hospital.settings.data_folder and not any(folder.iterdir()):
            folder.rmdir()


def choose_dataset(policy: Policy, spec: TaskSpec, name: str | None) -> str:
    """Return the data set that the hospital chose for a task: `name`, or else the one in its grant."""
    if (grant := policy.grants.get(spec.digest)) is None:
        if name is None:
            raise bad_input("the task is not approved, so name a data set with --dataset", "no_dataset")
        return name
    if name not in (None, grant.dataset):
        message = f"the task is approved for the data set {grant.dataset}; approve it for {name} first"
        raise MachineStateError(message, "other_dataset")
    return grant.dataset


def find_dataset_task(hospital: Hospital, name: str) -> TaskSpec:
    """Return a data set's only approved task, or else the one that its records were registered for."""
    digests = (dataset := hospital.get_protection(name)).list_tasks(hospital.read_policy())
    if len(digests) == 1:
        return hospital.find_offer(digests[0])
    if provenance := hospital.read_provenance(name, dataset.folder):
        for spec in hospital.list_offers():
            if spec.digest in digests and spec.data == provenance.data:
                return spec
    raise bad_input(f"{len(digests)} tasks are approved for the data set {name}: give one with --spec")


def require_registrable(hospital: Hospital, spec: TaskSpec, choices: Registration) -> None:
    """Raise if no file at all could be registered for a task, as when that drops another's columns."""
    hospital.require_own_data_folder()
    dataset = hospital.get_protection(choose_dataset(hospital.read_policy(), spec, choices.dataset))
    if not choices.revoke_others:
        dataset.require_unbroken(
            hospital.read_policy(), spec, lambda other: find_conflicts(spec.data, other.data)
        )


def check_dataset(
    hospital: Hospital,
    spec: TaskSpec,
    file: Path,
    columns: Sequence[str],
    progress: Callable[[str], None],
    *,
    register: Registration | None,
    mapping: SiteMapping = NO_MAPPING,
) -> Mapping[str, Any]:
    """Check a data file against a task, and return the report of `collegium check`.

    Args:
        hospital: The hospital.
        spec: The task. Its base model must be in the cache.
        file: The data, in any supported format.
        columns: Column assignments, as `ROLE=NAME`.
        progress: Receives a message every 1,000 records.
        register: If given, the usable records replace those of a data set.
        mapping: The hospital's own names, units and spellings.
    """
    from tier_local.learning.tasks.check import write_lines

    if register:
        require_registrable(hospital, spec, register)
    with hiding_folder(file):
        checked = _check_file(hospital, spec, file, columns, mapping, progress)
        checked.require_mostly_kept(mapping.max_left_out)
        if register is None:
            return _summarize(hospital, checked, hash_patients(hospital, checked.patients))
        with hospital.lock_records():
            hashes = hash_patients(hospital, checked.patients)
            dataset, records, erased, report = _prepare(
                hospital, hospital.read_policy(), spec, checked, hashes, register, mapping
            )
            with dataset.registering(records, register) as effects:
                hospital.write_provenance(dataset.name, records.provenance)
                write_lines(dataset.folder, records.files)
                checked.count_excluded().write(dataset.folder)
                erased.write(dataset.folder)
    report |= {"dataset": dataset.name, **asdict(effects)}
    policy = hospital.read_policy()
    if (grant := policy.grants.get(spec.digest)) and not set(grant.uses).isdisjoint(ROUND_USES):
        forecast(hospital, spec, grant, None, progress)
        report["forecast"], missed = review_forecast(hospital.settings.state_folder, spec, policy)
        report["warnings"] = [*report["warnings"], *(each.message for each in missed)]
    return report


def preview_dataset(
    hospital: Hospital,
    spec: TaskSpec,
    file: Path,
    columns: Sequence[str],
    progress: Callable[[str], None],
    *,
    register: Registration,
    mapping: SiteMapping,
) -> UploadPreview:
    """Apply every rule of `check_dataset` with these arguments, but store nothing."""
    preview, checked = UploadPreview(), None
    try:
        with translate_errors(), hiding_folder(file):
            checked = _check_file(hospital, spec, file, columns, mapping, progress)
            summary = _summarize(hospital, checked, hashes := hash_patients(hospital, checked.patients))
            preview = UploadPreview(
                report=_build_report(summary),
                formats=[each["format"] for each in summary["files"]],
                columns={
                    role: list(names)
                    for each in checked.layouts.values()
                    for role, names in each.columns.items()
                },
                patients=summary["patients"],
                labels={each["name"]: each["records"] for each in summary["strata"]}
                if spec.data.labels
                else {},
            )
            checked.require_mostly_kept(mapping.max_left_out)
            require_registrable(hospital, spec, register)
            prepared = _prepare(
                hospital, policy := hospital.read_policy(), spec, checked, hashes, register, mapping
            )
            effects = prepared.dataset.preview(policy, prepared.records, register)
            return preview.model_copy(
                update={"report": prepared.records.provenance.report, **asdict(effects)}
            )
    except CommandError as error:
        # A message may end with the report, which the preview has as data.
        detail = str(error).removesuffix(f"\n{checked}")
        return preview.model_copy(update={"problem": UploadProblem(code=error.code, detail=detail)})


def rehearse_registration(
    hospital: Hospital,
    spec: TaskSpec,
    file: Path,
    progress: Callable[[str], None],
    grant: Grant,
    waiver: str | None,
) -> None:
    """Raise if `check_dataset` would refuse a file as it is, after this grant and waiver. Stores nothing."""
    waived = hospital.get_protection(grant.dataset).with_waiver(hospital.read_policy(), waiver)
    policy, choices = with_grant(waived, spec.digest, grant), Registration(grant.dataset)
    with hiding_folder(file):
        checked = _check_file(hospital, spec, file, (), NO_MAPPING, progress)
        checked.require_mostly_kept(NO_MAPPING.max_left_out)
        hashes = hash_patients(hospital, checked.patients)
        prepared = _prepare(hospital, policy, spec, checked, hashes, choices, NO_MAPPING)
        prepared.dataset.preview(policy, prepared.records, choices)


def _check_file(
    hospital: Hospital,
    spec: TaskSpec,
    file: Path,
    columns: Sequence[str],
    mapping: SiteMapping,
    progress: Callable[[str], None],
) -> "CheckResult":
    # Imported late, because they load PyArrow and Transformers.
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.kinds import load_kind
    from tier_local.learning.models import model_cache
    from tier_local.learning.tasks.check import check_data

    hospital.require_plugin(spec)
    model = model_cache.find(spec.base_model, hospital.settings.model_cache)
    plugin = plugins.find_plugin(spec, hospital.settings.model_cache)
    kind, named = load_kind(spec.data, model, plugin), parse_assignments(columns, "--column")
    kind.require_fits(spec)
    return check_data(
        kind, file, mapping.name_columns(named), lambda done: progress(f"checked {done} records"), mapping
    )


def _summarize(
    hospital: Hospital, checked: "CheckResult", hashes: Sequence[bytes], split: "Split | None" = None
) -> dict[str, Any]:
    """Return the report of `collegium check` without the withdrawn records, and their number."""
    records = (replace(parse_record(line), patient=each) for line, each in zip_longest(checked.lines, hashes))
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        marks = ledger.mark_withdrawn(records) if ledger.withdrawn_hashes() else []
    if any(marks):
        checked = checked.select(
            kept := [index for index, is_withdrawn in enumerate(marks) if not is_withdrawn]
        )
        split = split and replace(split, is_held_out=split.is_held_out[kept], is_test=split.is_test[kept])
    return checked.summarize(split) | {"withdrawn": sum(marks)}


def _build_report(summary: Mapping[str, Any]) -> DatasetReport:
    return DatasetReport.model_validate({**summary, "files": [each["name"] for each in summary["files"]]})


def _prepare(
    hospital: Hospital,
    policy: Policy,
    spec: TaskSpec,
    checked: "CheckResult",
    hashes: Sequence[bytes],
    choices: Registration,
    mapping: SiteMapping,
) -> _Prepared:
    from tier_local.learning.data.identifier_columns import require_known_patients
    from tier_local.learning.tasks.check import split_lines

    dataset = hospital.get_protection(choose_dataset(policy, spec, choices.dataset))
    if spec.privacy and spec.privacy.unit == "patient" and not checked.patients:
        raise MachineStateError(
            "the task protects patients, so the file needs a patient column", "no_patient_column"
        )
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        if not hashes and ledger.has_withdrawn_patients():
            message = "patients have withdrawn, so the file needs a patient column to leave them out"
            raise MachineStateError(message, "no_patient_column")
    if choices.one_row_per_person and len(set(hashes)) < len(hashes):
        message = "some patients have several rows, so --one-row-per-person is not true of this file"
        raise MachineStateError(message, "repeated_patients")
    if hashes or choices.one_row_per_person:
        # If visits passed for people, ε would hold per visit, and an opt-out would find only one.
        require_known_patients(checked.layouts, one_row_per_person=not hashes)
    is_per_patient = spec.privacy is not None and spec.privacy.unit == "patient"
    units = len(set(hashes)) if is_per_patient else len(checked.lines)
    dataset.require_small_delta(policy, spec, units)
    validates_only = policy.validates_only(spec.digest)
    # With the withdrawn records, so that the same export gives the files that their erasure has left.
    split, export = split_lines(
        checked, hashes, isolates_patients=spec.isolates_patients, allow_empty=validates_only
    )
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        files, withdrawn = remove_withdrawn(ledger, export)
        erased = ErasedRecords().add(ledger, withdrawn)
    if not any(files.values()):
        raise MachineStateError("all of these records have been withdrawn", "too_few_records")
    report = _summarize(hospital, checked, hashes, split)
    if grant := policy.grants.get(spec.digest):
        shortfalls = DatasetSize.from_files(files).list_shortfalls(policy, spec, grant.uses)
        report["warnings"] = [*report["warnings"], *(f"too few records {each}" for each in shortfalls)]
    provenance = Provenance(
        records_digest=hash_record_lines(files),
        data=spec.data,
        has_patient_column=bool(hashes),
        check=DatasetCheck(
            time_unix_s=int(time.time()),
            task_name=spec.name,
            columns=[*spec.data.columns, *spec.data.subgroup_columns],
            rejected_rows=checked.count_excluded().records,
            warnings=len(report["warnings"]),
        ),
        max_left_out=mapping.max_left_out,
        lengths=Lengths.from_check(spec, checked),
        report=_build_report(report),
    )
    export_digest = hash_record_lines(export) if withdrawn else provenance.records_digest
    records = IncomingRecords(spec, files, provenance, export_digest, hospital.open_records(dataset.folder))
    return _Prepared(dataset, records, erased, report)


def hash_patients(hospital: Hospital, identifiers: Sequence[str]) -> Sequence[bytes]:
    """Return the hashes by which the site knows the patients with these identifiers."""
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        for folder in hospital.settings.find_datasets().values():
            ledger.recall(hospital.open_records(folder).read_all(), int(time.time()))
        return list(map(cache(ledger.hash_patient), identifiers))
