"""``collegium local policy …`` and ``collegium local egress …``: a hospital looks at its policy and log."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import JsonOption, fail, print_result

if TYPE_CHECKING:
    from tier_local.policy.egress import EgressRow
    from tier_local.policy.schema import Policy, Refusal

policy_app = typer.Typer(help="A hospital's own policy.", no_args_is_help=True)
egress_app = typer.Typer(help="What left the hospital.", no_args_is_help=True)

PolicyArgument = Annotated[Path, typer.Argument(metavar="FILE", readable=False, help="The policy file.")]
StateArgument = Annotated[
    Path, typer.Argument(metavar="FOLDER", readable=False, help="The site's state folder.")
]
SpecOption = Annotated[
    Path | None, typer.Option("--spec", help="A task spec; what refuses it now is said, with exit code 3.")
]


@policy_app.command()
def check(file: PolicyArgument, spec: SpecOption = None, as_json: JsonOption = False) -> None:
    """Say whether a policy is valid and safe where it lies, and, with --spec, whether it permits the task."""
    policy = _load_policy(file, as_json)
    data = {"site": policy.site, "digest": policy.digest}
    _require_permitted(file, policy, spec, as_json)
    print_result(data, f"{file} is a policy of {policy.site}; its digest is {policy.digest}", as_json)


@policy_app.command()
def explain(file: PolicyArgument, spec: SpecOption = None, as_json: JsonOption = False) -> None:
    """Say in words what a policy permits, and, with --spec, why it would refuse the task."""
    from tier_local.policy.description import describe_policy

    policy = _load_policy(file, as_json)
    words = describe_policy(policy)
    if not as_json:
        typer.echo("\n".join(words))
    _require_permitted(file, policy, spec, as_json)
    data = {"site": policy.site, "digest": policy.digest, "permits": words}
    print_result(data, "this task is permitted now" if spec is not None else "", as_json)


@egress_app.command()
def show(folder: StateArgument, as_json: JsonOption = False) -> None:
    """List what left and what was begun, oldest first, and the newest row's hash to write down."""
    rows = _load_rows(folder, as_json)
    head = rows[-1].hash if rows else None
    lines = [*(_format_row(row) for row in rows), f"{len(rows)} rows, the newest row's hash is {head}"]
    data = {"rows": [row.model_dump(mode="json") for row in rows], "head": head}
    print_result(data, "\n".join(lines), as_json)


@egress_app.command()
def verify(folder: StateArgument, as_json: JsonOption = False) -> None:
    """Find rows that were edited, dropped, inserted or reordered; exit code 1 when there are any."""
    from tier_local.policy.egress import verify_log

    rows = _load_rows(folder, as_json)
    try:
        found = verify_log(folder, rows)
    except (OSError, ValueError) as error:
        fail(ExitCode.FAILED, f"{folder}: {error}", as_json)
    if found:
        tampering = [{"kind": each.kind, "first": each.first, "last": each.last} for each in found]
        words = "\n".join(f"{each.kind}: {each.sentence}" for each in found)
        fail(ExitCode.FAILED, words, as_json, {"tampering": tampering})
    head = rows[-1].hash if rows else None
    print_result({"rows": len(rows), "head": head}, f"{len(rows)} rows are as they were written", as_json)


def _become_owner(path: Path, as_json: bool) -> None:
    from collegium.system.privileges import InstallationUnreadableError, UnsafePathError, become_owner_of

    try:
        become_owner_of(path)
    except (InstallationUnreadableError, UnsafePathError) as error:
        fail(ExitCode.BAD_INPUT, str(error), as_json)


def _load_policy(file: Path, as_json: bool) -> "Policy":
    from tier_local.errors import PolicyRefusalError
    from tier_local.policy.schema import read_policy

    _become_owner(file, as_json)
    try:
        return read_policy(file)
    except PolicyRefusalError as error:
        fail(ExitCode.BAD_INPUT, error.detail, as_json, {"rule": error.rule.value})


def _require_permitted(file: Path, policy: "Policy", spec_file: Path | None, as_json: bool) -> None:
    if spec_file is None:
        return
    found = list(_find_refusals(file, policy, spec_file, as_json))
    if found:
        words = "\n".join(f"policy rule {each.rule.value}: {each.detail}" for each in found)
        fail(ExitCode.REFUSED, words, as_json, {"rules": [each.rule.value for each in found]})


def _find_refusals(file: Path, policy: "Policy", spec_file: Path, as_json: bool) -> "Iterator[Refusal]":
    """What refuses training on a task now: all but what depends on the records and on what was spent."""
    from collegium.system.text_file import read_text
    from contracts.errors import ProtocolError
    from contracts.task import MAX_SPEC_BYTES, TaskSpec
    from tier_local.errors import PolicyRefusalError
    from tier_local.policy.schema import Refusal, WorkRequest, find_refusals, require_kill_switch_off

    try:
        spec = TaskSpec.parse(read_text(spec_file, MAX_SPEC_BYTES).encode())
    except (OSError, ProtocolError) as error:
        fail(ExitCode.BAD_INPUT, f"{spec_file}: {error}", as_json)
    try:
        require_kill_switch_off(file, policy)
    except PolicyRefusalError as error:
        yield Refusal(error.rule, error.detail)
    yield from find_refusals(policy, WorkRequest.from_spec(spec, "train", data_folder=None), time.time())


def _load_rows(folder: Path, as_json: bool) -> "tuple[EgressRow, ...]":
    from tier_local.policy.egress import read_rows

    _become_owner(folder, as_json)
    try:
        return read_rows(folder)
    except OSError as error:
        fail(ExitCode.BAD_INPUT, f"{error.filename}: {error.strerror}", as_json)
    except ValueError as error:
        fail(ExitCode.FAILED, f"{folder}: {error}", as_json)


def _format_row(row: "EgressRow") -> str:
    from tier_local.policy.egress import TrainingEvent

    entry = row.entry
    stamp = datetime.fromtimestamp(entry.time_unix_s, tz=UTC).strftime("%Y-%m-%d %H:%M:%S")
    where = f"{row.number}  {stamp}  task {entry.task_digest[:10]}"
    if isinstance(entry, TrainingEvent):
        return f"{where}  began {entry.steps} steps"
    parts = ", ".join(f"{part.kind} of {part.size_bytes} bytes {part.digest}" for part in entry.payloads)
    release = entry.privacy_cost
    spent = "" if release is None else f", ε of the year {release.annual_epsilon:.2f} at δ {release.delta:g}"
    return f"{where}  to {entry.recipient}: {parts}{spent}"
