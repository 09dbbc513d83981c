"""`collegium hospital policy` and `egress`: inspect a hospital's policy and its egress log."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, CommandGroup, CommandResult
from collegium.common.machine.errors import translate_errors
from collegium.common.system.privileges import become_owner
from tier_local.common.errors import PolicyRefusalError
from tier_local.hospital.cli import read_spec_option

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from tier_local.site.policy.egress import EgressRow
    from tier_local.site.policy.schema import Policy

policy_app = CommandGroup(translate_errors, name="policy", help="Validate and explain a hospital's policy.")
# Without a callback, Typer would replace the group by its only command.
policy_app.callback()(lambda: None)
egress_app = CommandGroup(
    translate_errors, name="egress", help="Inspect the log of data that left the hospital."
)

PolicyArgument = Annotated[Path, typer.Argument(metavar="FILE", readable=False, help="The policy file.")]
StateArgument = Annotated[
    Path, typer.Argument(metavar="FOLDER", readable=False, help="The site's state folder.")
]


@policy_app.result_command("check")
def check(
    file: PolicyArgument,
    spec_file: Annotated[
        Path | None,
        typer.Option("--spec", help="A task.json. Exit with 3 if a rule refuses its training now."),
    ] = None,
) -> CommandResult:
    """Validate a policy and its file permissions, and describe what it permits."""
    from tier_local.site.policy.description import describe_policy

    spec, policy = read_spec_option(spec_file), _load_policy(file)
    if spec is not None and (refusals := list(_find_refusals(file, policy, spec))):
        message = "\n".join(f"policy rule {each.rule.value}: {each.detail}" for each in refusals)
        raise CommandError(
            message, exit_code=ExitCode.REFUSED, details={"rules": [each.rule.value for each in refusals]}
        )
    lines = list(describe_policy(policy))
    verdict = f"{file} is valid" + ("" if spec is None else ", and permits this task now")
    data = {"site": policy.site, "digest": policy.digest, "permits": lines}
    return CommandResult(data, "\n".join([*lines, verdict]))


@egress_app.result_command("show")
def show(folder: StateArgument) -> CommandResult:
    """Print a hospital's log of data egress and training, oldest first, and its last row's hash."""
    rows = _load_rows(folder)
    head = rows[-1].hash if rows else None
    lines = [*(_format_row(row) for row in rows), f"{len(rows)} rows, head hash {head}"]
    data = {"rows": [row.model_dump(mode="json") for row in rows], "head": head}
    return CommandResult(data, "\n".join(lines))


@egress_app.result_command("verify")
def verify(folder: StateArgument) -> CommandResult:
    """Check a hospital's egress log for edited, deleted, inserted or reordered rows.

    Exits with 1 if there are any.
    """
    from tier_local.site.policy.egress import verify_log

    rows = _load_rows(folder)
    try:
        findings = verify_log(folder, rows)
    except (OSError, ValueError) as error:
        raise CommandError(f"{folder}: {error}") from error
    if findings:
        tampering = [{"kind": each.kind, "first": each.first, "last": each.last} for each in findings]
        description = "\n".join(f"{each.kind}: {each.sentence}" for each in findings)
        raise CommandError(description, details={"tampering": tampering})
    head = rows[-1].hash if rows else None
    return CommandResult({"rows": len(rows), "head": head}, f"{len(rows)} rows are intact")


def _load_policy(file: Path) -> "Policy":
    from tier_local.site.policy.schema import read_policy

    become_owner(file)
    try:
        return read_policy(file)
    except PolicyRefusalError as error:
        details = {"rule": error.rule.value}
        raise CommandError(error.detail, exit_code=ExitCode.BAD_INPUT, details=details) from error


def _find_refusals(file: Path, policy: "Policy", spec: "TaskSpec") -> Iterator[PolicyRefusalError]:
    """Yield the rules that refuse training now, except those that depend on records or spent budgets."""
    from tier_local.site.policy.schema import find_refusals, require_not_paused

    try:
        require_not_paused(file)
    except PolicyRefusalError as error:
        yield error
    yield from find_refusals(policy, spec, "train", time.time())


def _load_rows(folder: Path) -> "tuple[EgressRow, ...]":
    from tier_local.site.policy.egress import read_rows

    become_owner(folder)
    try:
        return read_rows(folder)
    except ValueError as error:
        raise CommandError(f"{folder}: {error}") from error


def _format_row(row: "EgressRow") -> str:
    from tier_local.site.policy.egress import PrivacyEvent, RetryEvent, TrainingEvent, UnmaskingEvent

    entry = row.entry
    stamp = datetime.fromtimestamp(entry.time_unix_s, tz=UTC).strftime("%Y-%m-%d %H:%M:%S")
    prefix = f"{row.number}  {stamp}  task {entry.task_digest[:10]}"
    if isinstance(entry, TrainingEvent):
        work = f"started {entry.steps} training steps" if entry.steps else "resumed earlier training"
        return f"{prefix}  {work}"
    if isinstance(entry, PrivacyEvent):
        total = entry.task_total
        return f"{prefix}  charged {entry.count} × {entry.use}: ε {total.epsilon:.2f} per {total.unit} so far"
    if isinstance(entry, RetryEvent):
        return f"{prefix}  retried the work of charge {entry.charge}"
    if isinstance(entry, UnmaskingEvent):
        return f"{prefix}  let the server unmask the sum of {', '.join(entry.cohort)}"
    payloads = ", ".join(
        f"{payload.kind} of {payload.size_bytes} bytes {payload.digest}" for payload in entry.payloads
    )
    return f"{prefix}  to {entry.recipient}: {payloads}{', with noise' if entry.charge else ''}"
