"""`collegium hospital policy` and `egress`: inspect a hospital's policy and its egress log."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import JsonOption, fail, print_result
from collegium.machine.errors import exit_on_error
from collegium.system.privileges import become_owner
from tier_local.errors import PolicyRefusalError
from tier_local.hospital.cli import read_spec_option

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from tier_local.site.policy.egress import EgressRow
    from tier_local.site.policy.schema import Policy

policy_app = typer.Typer(
    name="policy", help="Validate and explain a hospital's policy.", no_args_is_help=True
)
# Without a callback, Typer would replace the group by its only command.
policy_app.callback()(lambda: None)
egress_app = typer.Typer(
    name="egress", help="Inspect the log of data that left the hospital.", no_args_is_help=True
)

PolicyArgument = Annotated[Path, typer.Argument(metavar="FILE", readable=False, help="The policy file.")]
StateArgument = Annotated[
    Path, typer.Argument(metavar="FOLDER", readable=False, help="The site's state folder.")
]


@policy_app.command()
def check(
    file: PolicyArgument,
    spec_file: Annotated[
        Path | None,
        typer.Option("--spec", help="A task.json. Exit with 3 if a rule refuses its training now."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Validate a policy and its file permissions, and describe what it permits."""
    from tier_local.site.policy.description import describe_policy

    spec, policy = read_spec_option(spec_file, as_json), _load_policy(file, as_json)
    if spec is not None and (refusals := list(_find_refusals(file, policy, spec))):
        message = "\n".join(f"policy rule {each.rule.value}: {each.detail}" for each in refusals)
        fail(ExitCode.REFUSED, message, as_json, {"rules": [each.rule.value for each in refusals]})
    lines = list(describe_policy(policy))
    verdict = f"{file} is valid" + ("" if spec is None else ", and permits this task now")
    data = {"site": policy.site, "digest": policy.digest, "permits": lines}
    print_result(data, "\n".join([*lines, verdict]), as_json)


@egress_app.command()
def show(folder: StateArgument, as_json: JsonOption = False) -> None:
    """Print a hospital's log of data egress and training, oldest first, and its last row's hash."""
    rows = _load_rows(folder, as_json)
    head = rows[-1].hash if rows else None
    lines = [*(_format_row(row) for row in rows), f"{len(rows)} rows, head hash {head}"]
    data = {"rows": [row.model_dump(mode="json") for row in rows], "head": head}
    print_result(data, "\n".join(lines), as_json)


@egress_app.command()
def verify(folder: StateArgument, as_json: JsonOption = False) -> None:
    """Check a hospital's egress log for edited, deleted, inserted or reordered rows.

    Exits with 1 if there are any.
    """
    from tier_local.site.policy.egress import verify_log

    rows = _load_rows(folder, as_json)
    try:
        findings = verify_log(folder, rows)
    except (OSError, ValueError) as error:
        fail(ExitCode.FAILED, f"{folder}: {error}", as_json)
    if findings:
        tampering = [{"kind": each.kind, "first": each.first, "last": each.last} for each in findings]
        description = "\n".join(f"{each.kind}: {each.sentence}" for each in findings)
        fail(ExitCode.FAILED, description, as_json, {"tampering": tampering})
    head = rows[-1].hash if rows else None
    print_result({"rows": len(rows), "head": head}, f"{len(rows)} rows are intact", as_json)


def _load_policy(file: Path, as_json: bool) -> "Policy":
    from tier_local.site.policy.schema import read_policy

    with exit_on_error(as_json):
        become_owner(file)
    try:
        return read_policy(file)
    except PolicyRefusalError as error:
        fail(ExitCode.BAD_INPUT, error.detail, as_json, {"rule": error.rule.value})


def _find_refusals(file: Path, policy: "Policy", spec: "TaskSpec") -> Iterator[PolicyRefusalError]:
    """Yield the rules that refuse training now, except those that depend on records or spent budgets."""
    from tier_local.site.policy.schema import find_refusals, require_kill_switch_off

    try:
        require_kill_switch_off(file, policy)
    except PolicyRefusalError as error:
        yield error
    yield from find_refusals(policy, spec, "train", time.time())


def _load_rows(folder: Path, as_json: bool) -> "tuple[EgressRow, ...]":
    from tier_local.site.policy.egress import read_rows

    with exit_on_error(as_json):
        become_owner(folder)
    try:
        return read_rows(folder)
    except OSError as error:
        fail(ExitCode.BAD_INPUT, f"{error.filename}: {error.strerror}", as_json)
    except ValueError as error:
        fail(ExitCode.FAILED, f"{folder}: {error}", as_json)


def _format_row(row: "EgressRow") -> str:
    from tier_local.site.policy.egress import PrivacyEvent, TrainingEvent, UnmaskingEvent

    entry = row.entry
    stamp = datetime.fromtimestamp(entry.time_unix_s, tz=UTC).strftime("%Y-%m-%d %H:%M:%S")
    prefix = f"{row.number}  {stamp}  task {entry.task_digest[:10]}"
    if isinstance(entry, TrainingEvent):
        work = f"started {entry.steps} training steps" if entry.steps else "resumed earlier training"
        return f"{prefix}  {work}"
    if isinstance(entry, PrivacyEvent):
        total = entry.task_total
        return f"{prefix}  charged {entry.count} × {entry.use}: ε {total.epsilon:.2f} per {total.unit} so far"
    if isinstance(entry, UnmaskingEvent):
        return f"{prefix}  let the server unmask the sum of {', '.join(entry.cohort)}"
    payloads = ", ".join(
        f"{payload.kind} of {payload.size_bytes} bytes {payload.digest}" for payload in entry.payloads
    )
    return f"{prefix}  to {entry.recipient}: {payloads}{', with noise' if entry.charge else ''}"
