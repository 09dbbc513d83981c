"""Operations on a hospital's records: data sets, waivers of differential privacy, and withdrawals."""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field, PlainValidator, StrictBool

from collegium.common.cli.output import bad_input, print_status
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.operations.commands import Yes, confirm
from collegium.common.machine.operations.declaration import (
    Caller,
    Deferred,
    InBody,
    IncomingFile,
    InUrl,
    LocalOnly,
    Operation,
    Upload,
)
from collegium.common.system.text_file import read_text
from collegium.common.web.errors import NotAllowedError
from contracts.api.base import ListPage, StrictInteger
from contracts.digests import Digest
from contracts.task import TaskSpec
from tier_local.hospital import registration, withdrawal
from tier_local.hospital.datasets import Registration, Waiver
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.operations.inputs import MappingText, OptionalTask, SpecFile, TaskDigest, choose_task
from tier_local.hospital.registration import DatasetSummary
from tier_local.hospital.withdrawal import WithdrawalReport
from tier_local.learning.data.mapping import SiteMapping
from tier_local.learning.data.records import InvalidRecordError, Record, parse_record, read_records_by_line
from tier_local.messages import JOB_KIND_LABELS
from tier_local.site.policy.description import summarize_protection
from tier_local.site.policy.schema import Dataset, DatasetName

_MAX_OPT_OUT_BYTES = 256 << 20

NamedDataset = Annotated[DatasetName, InUrl("The name of a data set.")]
LineNumbers = Sequence[Annotated[StrictInteger, Field(ge=1)]]


def _format_datasets(result: ListPage[DatasetSummary]) -> str:
    lines = []
    for each in result.items:
        declared = Dataset(one_row_per_person=each.one_row_per_person, privacy_waived=each.privacy_waived)
        size = f"{each.records} records of {each.patients or 'unnamed'} patients"
        lines += [
            f"{each.name}: {size}; {summarize_protection(declared)}",
            *(f"  {task}" for task in each.tasks),
        ]
    return "\n".join(lines) or "No data set is registered."


@Operation(
    route="GET /v1/datasets", command="dataset", scope=Scope.READ, for_reviewers=True, output=_format_datasets
)
def list_datasets(hospital: Hospital, caller: Caller) -> ListPage[DatasetSummary]:
    """List the registered data sets, their protection, and the approved tasks that use each."""
    return caller.paging.by_position(registration.list_datasets(hospital))


def _choose_dataset_task(
    hospital: Hospital,
    register: bool,
    dataset: str | None,
    digest: OptionalTask = None,
    spec: SpecFile = None,
) -> dict[str, object]:
    if digest is None and spec is None:
        if dataset is not None:
            spec = registration.find_dataset_task(hospital, dataset)
        elif register:
            reason = "otherwise the server would choose who gets the records"
            raise bad_input(f"--register needs --dataset, --task or --spec: {reason}", "no_dataset")
    return choose_task(hospital, digest, spec)


def format_report(result: Mapping[str, Any]) -> str:
    """Format the check of a data file, and the effects of its registration, if any."""
    from tier_local.learning.tasks.check_report import format_check_report

    lines = [format_check_report(result)]
    if "dataset" in result:
        lines.append(f"Registered as the data set {result['dataset']}.")
        lines += (f"Revoked: {each}." for each in result["revoked"])
        lines += (f"Extended to these records: {each}." for each in result["extended"])
    if "forecast" in result:
        lines.append(f"Forecast: {result['forecast']}.")
    return "\n".join(lines)


@Operation(
    route="POST /v1/tasks/{digest}/dataset",
    command="dataset FILE",
    scope=Scope.OPERATE,
    audit="submit records for task {digest}",
    audit_result=lambda report: {key: report.get(key) for key in ("dataset", "revoked", "extended")},
    ask=_choose_dataset_task,
    output=format_report,
)
def upload_dataset(
    hospital: Hospital,
    caller: Caller,
    digest: TaskDigest,
    file: Annotated[
        IncomingFile,
        Upload(
            "JSON, CSV, Excel, Parquet, Arrow or zipped images. For a command, also a folder or a .sql file."
        ),
    ],
    register: Annotated[bool, InUrl("Replace the records of the task's data set.")] = False,
    dataset: Annotated[
        DatasetName | None, LocalOnly("That data set. Default: the one that the task is approved for.")
    ] = None,
    one_row_per_person: Annotated[bool, InUrl("Declare that no person has several records.")] = False,
    refresh: Annotated[
        bool, InUrl("Extend the data set's waiver and approvals to this later export.")
    ] = False,
    revoke_others: Annotated[
        bool, InUrl("End the data set's waiver, and its other tasks' approvals.")
    ] = False,
    column: Annotated[
        list[str] | None,
        Field(examples=[["prompt=Question"]]),
        InUrl("Assign a column, as ROLE=NAME. Repeatable."),
    ] = None,
    mapping: MappingText = "",
    spec: TaskSpec | None = None,
) -> Deferred[Mapping[str, Any]]:
    """Check a data file against a task, and optionally register it as the task's data set.

    If a command names only the data set, the task is the only one that is approved for it, or else the one
    that its records were registered for.

    A request needs the scope `policy` to refresh, to declare one row per person, or to replace records with
    other ones.
    """
    may_replace = caller.has_scope(Scope.POLICY)
    if (one_row_per_person or refresh) and not may_replace:
        # One row per person admits tasks whose ε holds only per record.
        raise NotAllowedError("one_row_per_person and refresh need the scope policy")
    if (one_row_per_person or refresh or revoke_others) and not register:
        raise bad_input("declaring one row per person, refreshing and revoking others all need `register`")
    spec, choices = spec or hospital.find_approved(digest), None
    if register:
        choices = Registration(dataset, one_row_per_person, revoke_others, refresh, may_replace)
        registration.require_registrable(hospital, spec, choices)
    check = partial(
        registration.check_dataset, hospital, register=choices, mapping=SiteMapping.parse(mapping)
    )
    return Deferred(partial(check, spec, file.save(), column or ()))


@Operation(
    route="DELETE /v1/datasets/{name}",
    command="dataset --delete NAME",
    scope=Scope.OPERATE,
    audit="delete data set {name}",
    output="{name} is deleted.",
)
def delete_dataset(
    hospital: Hospital,
    name: NamedDataset,
    revoke_tasks: Annotated[bool, InUrl("Delete it even if that ends tasks' approvals.")] = False,
) -> None:
    """Delete the records and the waiver of a data set that no approved task uses."""
    registration.delete_dataset(hospital, name, revoke_tasks=revoke_tasks)


@Operation(route="GET /v1/datasets/{name}/waiver", command=None, scope=Scope.READ, for_reviewers=True)
def get_waiver(hospital: Hospital, name: NamedDataset) -> Waiver:
    """Read who could learn what if differential privacy were waived for a data set, new or existing."""
    return hospital.get_protection(name).describe_waiver()


def _confirm_waiver(hospital: Hospital, name: str, yes: Yes = False) -> dict[str, object]:
    waiver = hospital.get_protection(name).describe_waiver()
    print_status("\n".join(waiver.disclosure))
    if not yes:
        confirm(f"waive differential privacy for the patients in {name}")
    return {"disclosure_digest": waiver.disclosure_digest}


@Operation(
    route="PUT /v1/datasets/{name}/waiver",
    command="waive NAME",
    scope=Scope.POLICY,
    audit="waive differential privacy for data set {name}",
    ask=_confirm_waiver,
    output="Differential privacy is waived for {name}.{hospital.restart_hint}",
)
def waive_privacy(
    hospital: Hospital,
    name: NamedDataset,
    disclosure_digest: Annotated[Digest, InBody("Confirms that this disclosure was read.", has_option=False)],
) -> Waiver:
    """Let approved tasks use a data set's current records without differential privacy.

    The command first shows who could then learn what.
    """
    (protection := hospital.get_protection(name)).waive(disclosure_digest)
    return protection.describe_waiver()


@Operation(
    route="DELETE /v1/datasets/{name}/waiver",
    command="waive NAME --revoke",
    scope=Scope.OPERATE,
    audit="revoke the waiver for data set {name}",
    output="{name} requires differential privacy again.{hospital.restart_hint}",
)
def revoke_waiver(hospital: Hospital, name: NamedDataset) -> None:
    """Require differential privacy for a data set again. Work without it stops, even within a round."""
    hospital.get_protection(name).revoke_waiver()


def _read_patients(file: Path) -> list[str]:
    return [line for line in read_text(file, _MAX_OPT_OUT_BYTES).splitlines() if line.strip()]


def _read_records(file: Path) -> list[Record]:
    return list(read_records_by_line(file).values())


def _parse_json_record(value: object) -> Record:
    try:
        return parse_record(json.dumps(value).encode())
    except InvalidRecordError as error:
        raise ValueError(str(error)) from None


def _describe_withdrawal(withdrawal: WithdrawalReport) -> Iterator[str]:
    outcome = (
        "this site no longer trains or votes on them" if withdrawal.is_withdrawn else "nothing was changed"
    )
    yield f"{withdrawal.records} records; {outcome}."
    if withdrawal.patients:
        yield f"The withdrawal covers all records of {withdrawal.patients} patients, including future ones."
    if len(counts := withdrawal.records_by_dataset) > 1:
        yield "By data set: " + ", ".join(f"{name} {count}" for name, count in counts.items())
    for name in withdrawal.blocked_datasets:
        yield f"Warning: {name} names no patients. After a withdrawal, no task can use it until it does."
    if withdrawal.patients_not_found:
        yield f"Warning: the site knows no record of {withdrawal.patients_not_found} of the patients."
    if withdrawal.records_not_found:
        yield f"Warning: {withdrawal.records_not_found} of them match none of the site's current records."
    for each in withdrawal.rounds:
        day = time.strftime("%Y-%m-%d", time.gmtime(each.time_unix_s))
        work = JOB_KIND_LABELS.get(each.use, each.use)
        yield f"  {day}  {each.task_name}, round {each.round}: {each.records} for {work}"
    if withdrawal.rounds:
        yield "A round counts every record that it could have sampled. Aborted rounds are not numbered."
    for task in withdrawal.personalized_tasks:
        yield f"Your own models for {task} used them; `collegium hospital personalize` replaces those."
    if unused := withdrawal.records_never_used:
        yield f"{unused} were not used in any round. Records are matched by their exact text."
    if withdrawal.notices:
        yield "Ask your network to run this; it contains no personal data:"
        for notice in withdrawal.notices:
            first_use = f"--task {notice.task_digest} --round {notice.parent_digest}"
            yield f"  collegium node withdraw {first_use} --records {notice.records}"
    else:
        yield "None was trained on, so there is nothing to tell your network."


@Operation(
    route="POST /v1/withdrawals",
    command="withdraw",
    scope=Scope.OPERATE,
    audit="withdraw records",
    audit_result=lambda withdrawal: withdrawal.model_dump(include={"records", "patients", "is_withdrawn"}),
    output=lambda result: "\n".join(_describe_withdrawal(result)),
)
def withdraw_records(
    hospital: Hospital,
    patients: Annotated[
        Sequence[Annotated[str, Field(pattern=r"\S", max_length=500)]],
        InBody("Patients' identifiers. A file has one per line.", read=_read_patients, is_personal=True),
    ] = (),
    records: Annotated[
        Sequence[
            Annotated[Record, PlainValidator(_parse_json_record, json_schema_input_type=dict[str, Any])]
        ],
        Field(examples=[[{"text": "A cough", "label": "J"}]]),
        InBody("Records, as in train.jsonl. A file has one per line.", read=_read_records, is_personal=True),
    ] = (),
    lines: Annotated[
        LineNumbers, InBody("Line numbers in train.jsonl, not in your own file. Repeatable.", flag="--line")
    ] = (),
    heldout_lines: Annotated[
        LineNumbers, InBody("Line numbers in heldout.jsonl. Repeatable.", flag="--heldout-line")
    ] = (),
    dataset: Annotated[
        DatasetName | None, InBody("The data set to which line numbers refer, if there are several.")
    ] = None,
    dry_run: Annotated[
        StrictBool, Field(examples=[True]), InBody("Only list the rounds that used them.")
    ] = False,
) -> WithdrawalReport:
    """Exclude records from all future training and voting, and list the rounds that used them.

    This cannot be undone.
    """
    return withdrawal.withdraw(
        hospital, records, lines, heldout_lines, patients, dry_run=dry_run, dataset=dataset
    )
