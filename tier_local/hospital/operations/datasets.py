"""Operations on a hospital's records: data sets, and waivers of differential privacy."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field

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
from collegium.common.web.errors import NotAllowedError
from contracts.api.base import ListPage
from contracts.digests import Digest
from contracts.sanitize import sanitize_text
from contracts.task import TaskSpec
from tier_local.hospital import registration, uploads
from tier_local.hospital.dataset_fit import DatasetReport
from tier_local.hospital.datasets import Registration, Waiver
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.operations.inputs import MappingText, OptionalTask, SpecFile, TaskDigest, choose_task
from tier_local.hospital.registration import DatasetSummary, UploadPreview
from tier_local.hospital.uploads import ColumnChoices
from tier_local.learning.data.mapping import SiteMapping
from tier_local.site.policy.description import summarize_protection
from tier_local.site.policy.schema import Dataset, DatasetName

NamedDataset = Annotated[DatasetName, InUrl("The name of a data set.")]
DataFile = Annotated[
    IncomingFile,
    Upload("JSON, CSV, Excel, Parquet, Arrow or zipped images. For a command, also a folder or a .sql file."),
]
UploadName = Annotated[
    str | None,
    Field(pattern=r"^[^/\x00-\x1f]*[^/\x00-\x1f.]$", max_length=255, examples=["stays.csv"]),
    InUrl("Your name for the file, which messages and the report then use.", has_option=False),
]


@dataclass(frozen=True)
class UploadChoices:
    """The options for reading a file, and for the earlier decisions that its registration affects."""

    one_row_per_person: Annotated[bool, InUrl("Declare that no person has several records.")] = False
    refresh: Annotated[bool, InUrl("Extend the data set's waiver and approvals to this later export.")] = (
        False
    )
    revoke_others: Annotated[bool, InUrl("End the data set's waiver, and its other tasks' approvals.")] = (
        False
    )
    column: Annotated[
        list[str] | None,
        Field(examples=[["prompt=Question"]]),
        InUrl("Assign a column, as ROLE=NAME. Repeatable."),
    ] = None
    mapping: MappingText = ""
    file_name: UploadName = None

    def to_registration(self, caller: Caller, dataset: str | None) -> Registration:
        """Return the choices about the data set, if the caller may make them."""
        may_replace = caller.has_scope(Scope.POLICY)
        if (self.one_row_per_person or self.refresh) and not may_replace:
            # One row per person admits tasks whose ε holds only per record.
            raise NotAllowedError("one_row_per_person and refresh need the scope policy")
        return Registration(dataset, self.one_row_per_person, self.revoke_others, self.refresh, may_replace)


def _save(file: IncomingFile, name: str | None) -> Path:
    """Store a caller's file, under the name that a request gives it."""
    if name is not None and name.lower().endswith(".sql"):
        raise bad_input(f"{name} is a query, which only a command on the machine can run; upload its result")
    saved = file.save()
    if name is None:
        return saved
    # Other systems limit a name's characters, and not its bytes.
    return saved.rename(saved.with_name(name.encode()[-255:].decode(errors="ignore")))


def _format_datasets(result: ListPage[DatasetSummary]) -> str:
    lines = []
    for each in result.items:
        declared = Dataset(one_row_per_person=each.one_row_per_person, privacy_waived=each.privacy_waived)
        size = (
            f"{each.records} records of {each.patients or 'unnamed'} patients"
            if each.records
            else "no records"
        )
        lines += [
            f"{each.name}: {size}; {summarize_protection(declared)}",
            *(f"  {task}" for task in each.tasks),
        ]
    return "\n".join(lines) or "No data set is registered."


@Operation(
    route="GET /v1/datasets", command="dataset", scope=Scope.READ, for_reviewers=True, output=_format_datasets
)
def list_datasets(hospital: Hospital, caller: Caller) -> ListPage[DatasetSummary]:
    """List the data sets, their protection, and the approved tasks that use each."""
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
    if withdrawn := result["withdrawn"]:
        lines.append(f"{withdrawn} further records are left out, because their consent was withdrawn.")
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
    file: DataFile,
    choices: UploadChoices,
    register: Annotated[bool, InUrl("Replace the records of the task's data set.")] = False,
    dataset: Annotated[
        DatasetName | None, LocalOnly("That data set. Default: the one that the task is approved for.")
    ] = None,
    spec: TaskSpec | None = None,
) -> Deferred[Mapping[str, Any]]:
    """Check a data file against a task, and optionally register it as the task's data set.

    Withdrawn patients are left out. If a command names only the data set, the task is the only one that is
    approved for it, or else the one that its records were registered for.

    A request needs the scope `policy` to refresh, to declare one row per person, or to replace records with
    other ones.
    """
    declared = choices.to_registration(caller, dataset)
    if (declared.one_row_per_person or declared.refresh or declared.revoke_others) and not register:
        raise bad_input("declaring one row per person, refreshing and revoking others all need `register`")
    spec = spec or hospital.find_approved(digest)
    if register:
        registration.require_registrable(hospital, spec, declared)
    mapping = SiteMapping.parse(choices.mapping)
    check = partial(registration.check_dataset, register=declared if register else None, mapping=mapping)
    return Deferred(partial(check, hospital, spec, _save(file, choices.file_name), choices.column or ()))


@Operation(route="POST /v1/tasks/{digest}/dataset-preview", command=None, scope=Scope.OPERATE)
def preview_dataset(
    hospital: Hospital, caller: Caller, digest: TaskDigest, file: DataFile, choices: UploadChoices
) -> Deferred[UploadPreview]:
    """Show what registering a file would do, or why it would fail. Nothing is kept."""
    spec, declared = hospital.find_approved(digest), choices.to_registration(caller, None)
    preview = partial(
        registration.preview_dataset, register=declared, mapping=SiteMapping.parse(choices.mapping)
    )
    return Deferred(partial(preview, hospital, spec, _save(file, choices.file_name), choices.column or ()))


@Operation(route="POST /v1/tasks/{digest}/dataset-columns", command=None, scope=Scope.OPERATE)
def list_columns(
    hospital: Hospital, digest: TaskDigest, file: DataFile, file_name: UploadName = None
) -> ColumnChoices:
    """List the columns that a task reads, and those of a file, to write a mapping. Nothing is kept."""
    # No job, whose result would be stored: without a header, the names are a patient's values.
    return uploads.list_columns(hospital.find_approved(digest).data, _save(file, file_name))


def _format_dataset_report(result: DatasetReport) -> str:
    lines = [
        f"{', '.join(result.files)}: {result.usable} usable records, and {result.withdrawn} withdrawn ones",
        *(f"  {each.records} rejected: {each.reason} ({', '.join(each.first)})" for each in result.rejected),
        *(f"warning: {each}" for each in result.warnings),
        *(
            f"warning: {count} seem to contain an identifier: {kind}"
            for kind, count in result.identifiers.items()
        ),
    ]
    return sanitize_text("\n".join(lines))


@Operation(
    route="GET /v1/datasets/{name}/report",
    command="dataset --report NAME",
    scope=Scope.READ,
    output=_format_dataset_report,
)
def get_dataset_report(hospital: Hospital, name: NamedDataset) -> DatasetReport:
    """Show again which rows were left out when a data set was registered, and why."""
    return registration.read_report(hospital, name)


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
    output="Differential privacy is waived for the tasks that you approve for {name}.{hospital.restart_hint}",
)
def waive_privacy(
    hospital: Hospital,
    name: NamedDataset,
    disclosure_digest: Annotated[Digest, InBody("Confirms that this disclosure was read.", has_option=False)],
) -> Waiver:
    """Waive differential privacy for a data set's current records, before an approval that needs it.

    The command first shows who could then learn what. If the data set has approved tasks and none needs the
    waiver, give it with an approval instead.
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
