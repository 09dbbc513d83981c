"""The check of a hospital's data files, and their registration as data sets."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import cache
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import BaseModel

from collegium.common.cli.output import bad_input
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.files import atomic_write
from contracts.task import TaskSpec
from tier_local.common.errors import InvalidInputError
from tier_local.hospital.dataset_fit import (
    DatasetCheck,
    DatasetSize,
    Lengths,
    Provenance,
    find_conflicts,
    find_misfits,
    find_shortfalls,
    measure_retained_share,
)
from tier_local.hospital.datasets import Registration
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.review import forecast
from tier_local.learning.data.mapping import NO_MAPPING, SiteMapping
from tier_local.learning.data.records import RECORD_FILES, hash_record_files, hash_record_lines
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.learning.plugins import store as plugins
from tier_local.site.forecast import review_forecast
from tier_local.site.policy import consent
from tier_local.site.policy.schema import ROUND_USES

if TYPE_CHECKING:
    from tier_local.learning.tasks.check import CheckResult


class DatasetSummary(BaseModel):
    """A registered data set, including any withdrawn records, and the approved tasks that use it.

    `check` is null if the hospital wrote or changed the files itself.
    """

    name: str
    records: int
    patients: int
    one_row_per_person: bool
    privacy_waived: bool
    tasks: list[str]
    check: DatasetCheck | None


def list_datasets(hospital: Hospital) -> list[DatasetSummary]:
    """Return the data sets that have records."""
    policy, found = hospital.read_policy(), []
    for name, folder in hospital.settings.find_datasets().items():
        patients = [record.patient for record in hospital.open_records(folder).read_all()]
        declared = policy.get_dataset(name).restrict_to(hash_record_files(folder))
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


def delete_dataset(hospital: Hospital, name: str, *, revoke_tasks: bool) -> None:
    """Delete a data set's records, grants and waiver. The consent ledger still knows who was used."""
    hospital.require_own_data_folder()
    folder = hospital.find_dataset(name)
    hospital.get_protection(name).clear(revoke_tasks=revoke_tasks)
    hospital.get_provenance_file(name).unlink(missing_ok=True)
    for file in (*RECORD_FILES, REJECTED_FILE):
        (folder / file).unlink(missing_ok=True)
    if folder != hospital.settings.data_folder and not any(folder.iterdir()):
        folder.rmdir()


def choose_dataset(hospital: Hospital, spec: TaskSpec, name: str | None) -> str:
    """Return the data set that the hospital chose for a task: `name`, or else the one in its grant."""
    if (grant := hospital.read_policy().grants.get(spec.digest)) is None:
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
    dataset = hospital.get_protection(choose_dataset(hospital, spec, choices.dataset))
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
    # Imported late, because they load PyArrow and Transformers.
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.kinds import load_kind
    from tier_local.learning.models import model_cache
    from tier_local.learning.tasks.check import check_data

    if register:
        require_registrable(hospital, spec, register)
    hospital.require_plugin(spec)
    model = model_cache.find(spec.base_model, hospital.settings.model_cache)
    plugin = plugins.find_plugin(spec, hospital.settings.model_cache)
    kind, named = load_kind(spec.data, model, plugin), parse_assignments(columns, "--column")
    kind.require_fits(spec)
    checked = check_data(
        kind, file, mapping.name_columns(named), lambda done: progress(f"checked {done} records"), mapping
    )
    checked.require_mostly_kept(mapping.max_left_out)
    if register is None:
        return checked.summarize()
    report, policy = dict(_register(hospital, spec, checked, register, mapping)), hospital.read_policy()
    if (grant := policy.grants.get(spec.digest)) and not set(grant.uses).isdisjoint(ROUND_USES):
        forecast(hospital, spec, grant, None, progress)
        report["forecast"], missed = review_forecast(hospital.settings.state_folder, spec, policy)
        report["warnings"] = [*report["warnings"], *(each.message for each in missed)]
    return report


def _register(
    hospital: Hospital, spec: TaskSpec, checked: "CheckResult", choices: Registration, mapping: SiteMapping
) -> Mapping[str, Any]:
    from tier_local.learning.data.identifier_columns import require_known_patients
    from tier_local.learning.tasks.check import split_lines, write_lines

    dataset = hospital.get_protection(choose_dataset(hospital, spec, choices.dataset))
    if spec.privacy and spec.privacy.unit == "patient" and not checked.patients:
        raise MachineStateError(
            "the task protects patients, so the file needs a patient column", "no_patient_column"
        )
    hashes = _hash_patients(hospital, checked.patients)
    if choices.one_row_per_person and len(set(hashes)) < len(hashes):
        message = "some patients have several rows, so --one-row-per-person is not true of this file"
        raise MachineStateError(message, "repeated_patients")
    if hashes or choices.one_row_per_person:
        # If visits passed for people, ε would hold per visit, and an opt-out would find only one.
        require_known_patients(checked.layouts, one_row_per_person=not hashes)
    is_per_patient = spec.privacy is not None and spec.privacy.unit == "patient"
    units = len(set(hashes)) if is_per_patient else len(checked.lines)
    dataset.require_small_delta(policy := hospital.read_policy(), spec, units)
    validates_only = policy.validates_only(spec.digest)
    split, files = split_lines(
        checked, hashes, isolates_patients=spec.isolates_patients, allow_empty=validates_only
    )
    check = DatasetCheck(
        time_unix_s=int(time.time()),
        task_name=spec.name,
        columns=[*spec.data.columns, *spec.data.subgroup_columns],
        rejected_rows=checked.count_excluded().records,
        warnings=len(checked.warnings),
    )
    digest = hash_record_lines(files)
    provenance = Provenance(
        records_digest=digest,
        data=spec.data,
        has_patient_column=bool(hashes),
        check=check,
        max_left_out=mapping.max_left_out,
        lengths=Lengths.from_check(spec, checked),
    )
    size = DatasetSize(*(len(files[name]) for name in RECORD_FILES))
    with dataset.registering(
        spec,
        files,
        choices,
        lambda other: find_misfits(other, chain(*files.values()), provenance),
        lambda policy, task: find_shortfalls(_measure_size(hospital, dataset.folder), size, policy, task),
        lambda: measure_retained_share(
            hospital.open_records(dataset.folder).read_all(), chain(*files.values())
        ),
    ) as effects:
        (file := hospital.get_provenance_file(dataset.name)).parent.mkdir(mode=0o700, exist_ok=True)
        atomic_write(file, provenance.model_dump_json(by_alias=True).encode(), is_private=True)
        write_lines(dataset.folder, files)
        checked.count_excluded().write(dataset.folder)
    return checked.summarize(split) | {"dataset": dataset.name, **asdict(effects)}


def _measure_size(hospital: Hospital, folder: Path) -> DatasetSize:
    counts = dict.fromkeys(RECORD_FILES, 0)
    for name in counts:
        # A missing or damaged file has no records to lose.
        with suppress(InvalidInputError):
            counts[name] = hospital.open_records(folder).count(name)
    return DatasetSize(*counts.values())


def _hash_patients(hospital: Hospital, identifiers: Sequence[str]) -> list[bytes]:
    with consent.open_ledger(hospital.settings.state_folder) as ledger:
        if not identifiers and ledger.has_withdrawn_patients():
            message = "patients have withdrawn, so the file needs a patient column to leave them out"
            raise MachineStateError(message, "no_patient_column")
        for folder in hospital.settings.find_datasets().values():
            ledger.recall(hospital.open_records(folder).read_all(), int(time.time()))
        return list(map(cache(ledger.hash_patient), identifiers))
