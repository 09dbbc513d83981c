"""The operation with which a hospital withdraws patients' consent."""

import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field, PlainValidator, StrictBool

from collegium.common.cli.output import print_status
from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.operations.commands import Yes, confirm
from collegium.common.machine.operations.declaration import (
    InBody,
    Operation,
)
from collegium.common.system.text_file import read_text
from contracts.api.base import StrictInteger
from tier_local.hospital import own_models, withdrawal
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.withdrawal import WithdrawalReport
from tier_local.learning.data.records import InvalidRecordError, Record, parse_record, read_records_by_line
from tier_local.messages import JOB_KIND_LABELS
from tier_local.site.policy.schema import DatasetName

_MAX_OPT_OUT_BYTES = 256 << 20

LineNumbers = Sequence[Annotated[StrictInteger, Field(ge=1)]]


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
    if withdrawal.is_withdrawn:
        yield f"{withdrawal.records_erased} stored records are erased. Delete them from your own exports too."
    else:
        yield f"{sum(withdrawal.records_by_dataset.values())} stored records would be withdrawn."
    for name in withdrawal.unerased_datasets:
        yield f"Warning: {name} is outside the site's folder, so you must erase the records there yourself."
    if withdrawal.patients:
        yield f"The withdrawal covers all records of {withdrawal.patients} patients, including future ones."
    if len(counts := withdrawal.records_by_dataset) > 1:
        yield "By data set: " + ", ".join(f"{name} {count}" for name, count in counts.items())
    if kept := withdrawal.identical_records_kept:
        yield (
            f"{kept} records of other patients have the same content, and stay. If one person has several "
            "identifiers, withdraw each."
        )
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
        fate = "are erased" if withdrawal.is_withdrawn else "would be erased"
        yield f"Your own models for {task} used them, and {fate}. `personalize` builds new ones."
    if unused := withdrawal.records_never_used:
        yield f"{unused} were not used in any round. Records are matched by their exact text."
    if withdrawal.notices:
        yield "Ask your network to run this; it contains no personal data:"
        for notice in withdrawal.notices:
            first_use = f"--task {notice.task_digest} --round {notice.parent_digest}"
            yield f"  collegium node withdraw {first_use} --records {notice.records}"
    else:
        yield "None was trained on, so there is nothing to tell your network."


def _confirm_erasure(
    hospital: Hospital,
    patients: Sequence[str],
    records: Sequence[Record],
    lines: Sequence[int],
    heldout_lines: Sequence[int],
    dataset: str | None,
    dry_run: bool,
    yes: Yes = False,
) -> dict[str, object]:
    if not (dry_run or yes) and own_models.has_any_results(hospital):
        planned = withdrawal.withdraw(
            hospital, records, lines, heldout_lines, patients, dry_run=True, dataset=dataset
        )
        if tasks := planned.personalized_tasks:
            print_status("\n".join(_describe_withdrawal(planned)))
            confirm(f"withdraw them, and erase your own models of {len(tasks)} task(s)")
    return {}


@Operation(
    route="POST /v1/withdrawals",
    command="withdraw",
    scope=Scope.OPERATE,
    audit="withdraw records",
    audit_result=lambda withdrawal: withdrawal.model_dump(
        include={"records", "patients", "is_withdrawn", "records_erased"}
    ),
    ask=_confirm_erasure,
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
    dry_run: Annotated[StrictBool, Field(examples=[True]), InBody("Only show what would happen.")] = False,
) -> WithdrawalReport:
    """Erase records, leave them out of later uploads, and list the rounds that used them.

    This cannot be undone. Your own models that used them are erased too, for which the command asks first.
    """
    return withdrawal.withdraw(
        hospital, records, lines, heldout_lines, patients, dry_run=dry_run, dataset=dataset
    )
