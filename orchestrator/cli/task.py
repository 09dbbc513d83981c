"""`collegium task`: list, pause and cancel tasks, follow their rounds, and transfer their artifacts."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.client.api import Client
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import (
    CommandError,
    CommandGroup,
    CommandResult,
    list_result,
    print_status,
    result_command,
)
from collegium.common.system.files import atomic_writer
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.api.rounds import RoundResponse
from contracts.digests import file_digest
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import UNITS_PER_POINT
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, translate_file_errors
from orchestrator.cli.waiting import Wait, action_result, timeout_error

app = CommandGroup(help="Manage tasks. A task fine-tunes one model over several rounds.")
artifacts_app = app.add_group("artifacts", "Upload and download adapters, reports and specs by digest.")
rounds_app = app.add_group("rounds", "Watch rounds, and list their points and faults.")

TaskFilter = Annotated[int | None, typer.Option(min=1, help="Filter by task ID.")]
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
        ),
        "no tasks found",
    )


@app.result_command("evidence")
def evidence(
    api: Hub, number: TaskOption, out: Annotated[Path, typer.Option(help="The zip file to write.")]
) -> CommandResult:
    """Download a task's artifacts, signed events and the audit log, for `collegium verify --bundle`."""
    with translate_file_errors(out), atomic_writer(out) as file:
        api.export_evidence(number, file)
    return CommandResult(
        {"file": str(out)}, f"wrote the evidence bundle of task {number} to {out}; see the README in it"
    )


@app.command("cancel", help="Draft an action that ends a task permanently, after any open round.")
@app.command("unpause", help="Draft an action that resumes a paused task.")
@app.command("pause", help="Draft an action that pauses a task and aborts its open round without faults.")
@result_command
def change(context: typer.Context, number: TaskOption, api: Hub, wait_s: Wait = None) -> CommandResult:
    """Draft a pause, unpause or cancel action, depending on the name that the command was invoked by."""
    drafts = {"pause": api.pause_task, "unpause": api.unpause_task, "cancel": api.cancel_task}
    return action_result(api, drafts[str(context.info_name)](number), wait_s)


@artifacts_app.result_command("put")
def put_artifact(file: Annotated[Path, typer.Option(help="The file to upload.")], api: Hub) -> CommandResult:
    """Upload a file under its SHA-256 digest. An interrupted upload resumes."""
    with translate_file_errors(file):
        digest = file_digest(file)
        api.upload(digest, file)
    return CommandResult({"digest": digest}, f"uploaded {file} as {digest}")


@artifacts_app.result_command("get")
def get_artifact(
    digest: Annotated[str, typer.Option(help="The artifact's digest.")],
    out: Annotated[Path, typer.Option(help="The file to write.")],
    api: Hub,
) -> CommandResult:
    """Download an artifact. The file appears only after its digest has been verified.

    For a model, use `collegium models download`, which includes any recalibration.
    """
    with translate_file_errors(out):
        api.download(digest, out)
    return CommandResult({"digest": digest, "file": str(out)}, f"downloaded {digest} to {out}")


@rounds_app.result_command("points")
def points(api: Hub, task: TaskFilter = None) -> CommandResult:
    """List the reward points that each node gained or lost in each round."""
    return list_result(api.points(task=task), _format_points, "no points found")


def _format_points(each: PointsResponse) -> str:
    earned = f"{each.points / UNITS_PER_POINT:+.1f} points{', voided' if each.is_voided else ''}"
    return f"task {each.task}  round {each.round}  {each.node}  {earned}"


@rounds_app.result_command("faults")
def faults(api: Hub, task: TaskFilter = None) -> CommandResult:
    """List the nodes' recorded failures in rounds, such as an unrevealed vote, and any fines."""
    return list_result(api.faults(task=task), _format_fault, "no faults found")


def _format_fault(each: FaultResponse) -> str:
    fine = each.fine
    fined = "" if fine is None else f", fined {fine.amount}{' and waived' if fine.is_waived else ''}"
    return f"task {each.task}  round {each.round}  {each.node}  {each.fault}{fined}"


@rounds_app.result_command("watch")
def watch(
    task: Annotated[int, typer.Option(help="The task ID.")],
    api: Hub,
    round_number: Annotated[
        int | None, typer.Option("--round", help="Watch only this round. Default: until the task ends.")
    ] = None,
    timeout_s: Annotated[float, typer.Option(help="Timeout in seconds.")] = 86_400.0,
) -> CommandResult:
    """Print each phase change until the round or the task ends.

    Exits with 1 unless every round became final. Aborted rounds that were repeated do not count.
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
            return closed
    raise timeout_error(f"the rounds of task {task}", timeout_s)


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
