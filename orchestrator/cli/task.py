"""`collegium task`: list tasks, follow their rounds, and download their models."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.client.api import Client
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import (
    CommandError,
    CommandGroup,
    CommandResult,
    bad_input,
    list_result,
    print_status,
)
from contracts.api.rounds import RoundResponse
from contracts.api.tasks import TaskResponse
from contracts.protocol.phase import Phase
from contracts.protocol.terms import format_unix_time
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, translate_file_errors
from orchestrator.cli.waiting import timeout_error

app = CommandGroup(help="List and watch tasks, and download their models.")

_ENDED_STATUSES = ("finished", "cancelled")


@app.result_command("list")
def list_tasks(api: Hub) -> CommandResult:
    """List the tasks with their status and progress."""
    return list_result(
        api.tasks(),
        lambda each: (
            f"{each.task}  {each.name or '-'}: {each.status}, {each.rounds_played} of {each.terms.rounds} "
            f"rounds, {len(each.approved)} nodes approve"
            + (f"; halted, because round {each.forged_round} is forged" if each.forged_round else "")
            + (f"\n  {_describe_alert(each)}" if each.quality_alert else "")
        ),
        "no tasks found",
    )


@app.result_command("download")
def download(
    api: Hub,
    task: TaskOption,
    out: Annotated[Path, typer.Option(help="The folder to write.")],
    model: Annotated[str | None, typer.Option(help="The model's digest. Default: the task's latest.")] = None,
) -> CommandResult:
    """Download a model with its task spec and its validation."""
    found = next((each for each in api.models(task) if model in (None, each.digest)), None)
    if found is None:
        raise bad_input(f"task {task} has no such model; see `collegium api list_models`", "unknown_model")
    with translate_file_errors(out):
        out.mkdir(parents=True, exist_ok=True)
        validation = api.download_validation(task, found.digest, out)
        api.download(api.task(task).spec_digest, out / "task.json")
        api.download(found.digest, out / "adapter.safetensors")
    return CommandResult(
        {"digest": found.digest, "folder": str(out), "is_validated": validation is not None},
        f"downloaded the model of round {found.round} to {out}\n"
        f"{validation or 'no network has validated it yet'}",
    )


@app.result_command("watch")
def watch(
    task: Annotated[int, typer.Option(help="The task ID.")],
    api: Hub,
    round_number: Annotated[
        int | None, typer.Option("--round", help="Watch only this round. Default: until the task ends.")
    ] = None,
    timeout_s: Annotated[float, typer.Option(help="Timeout in seconds.")] = 86_400.0,
) -> CommandResult:
    """Print each phase change until the round or the task ends.

    Exits with 1 unless every round became final, or if the hub pauses a private task for its quality.
    Aborted rounds that were repeated do not count.
    """
    closed = _wait_for_rounds(api, task, round_number, timeout_s)
    closed = [each for each in closed if each.phase is not Phase.ABORTED or each is closed[-1]]
    failed = [each.round for each in closed if each.phase is not Phase.FINAL]
    if failed:
        message = f"rounds that are not final: {', '.join(map(str, failed))}"
        raise CommandError(message, code="not_final", exit_code=ExitCode.FAILED)
    return CommandResult(
        {"rounds": [each.model_dump(mode="json") for each in closed]}, f"{len(closed)} rounds are final"
    )


def _wait_for_rounds(
    api: Client, task: int, round_number: int | None, timeout_s: float
) -> list[RoundResponse]:
    """Re-read the rounds on each event of the task, and return them once they are closed."""
    last_phase: dict[int, Phase] = {}
    for events in api.follow(for_s=timeout_s):
        if events and all(event.task not in (None, task) for event in events):
            continue
        watched = [each for each in api.rounds(task) if round_number in (None, each.round)]
        for each in watched:
            if last_phase.get(each.round) != each.phase:
                last_phase[each.round] = each.phase
                print_status(_format_round(each))
        closed = [each for each in watched if each.phase.closed]
        state = api.task(task)
        if state.forged_round and state.forged_round <= (round_number or state.forged_round):
            message = f"the model of round {state.forged_round} is forged; the council must void that round"
            raise CommandError(message, code="aggregate_mismatch", exit_code=ExitCode.FAILED)
        # A task that is cancelled or stops early ends before its last round.
        is_over = bool(closed) if round_number is not None else state.status in _ENDED_STATUSES
        if is_over:
            if state.quality_alert:
                print_status(f"warning: {_describe_alert(state)}")
            return closed
        if state.quality_alert and state.status == "paused":
            raise CommandError(
                _describe_alert(state), code=state.quality_alert.cause, exit_code=ExitCode.FAILED
            )
    raise timeout_error(f"the rounds of task {task}", timeout_s)


def _describe_alert(task: TaskResponse) -> str:
    assert task.quality_alert is not None
    text = task.quality_alert.describe()
    if task.status != "paused":
        return text
    return (
        f"{text} Before the task expires on {format_unix_time(task.expiry_unix_s or 0)}, go on with "
        f"`collegium api unpause_task task={task.task}`, or have the council void a round or cancel the task."
    )


def _format_round(each: RoundResponse) -> str:
    line = f"round {each.round}: {each.phase.label}"
    match each.phase:
        case Phase.TRAINING:
            return f"{line}, {len(each.proposers)} proposers"
        case Phase.COMMITTING:
            return f"{line}, {len(each.proposals)} proposals"
        case Phase.ATTESTING:
            accepted = sum(proposal.accepted for proposal in each.proposals)
            return f"{line}, {accepted} of {len(each.proposals)} proposals accepted"
        case Phase.FINAL:
            return f"{line}, aggregate {each.aggregate_digest}"
    return line
