"""`collegium task rounds`: watch rounds, and list their points and faults."""

from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import CommandError, CommandGroup, CommandResult, list_result, print_status
from contracts.protocol.phase import Phase
from orchestrator.cli.client import Hub
from orchestrator.cli.waiting import timeout_error

if TYPE_CHECKING:
    from collegium.client.api import Client
    from contracts.api.ledger import FaultResponse, PointsResponse
    from contracts.api.rounds import RoundResponse

app = CommandGroup(name="rounds", help="Watch rounds, and list their points and faults.")

TaskFilter = Annotated[int | None, typer.Option(min=1, help="Filter by task ID.")]
_ENDED_STATUSES = ("finished", "cancelled")


@app.result_command("points")
def points(api: Hub, task: TaskFilter = None) -> CommandResult:
    """List the reward points that each node gained or lost in each round."""
    return list_result(api.points(task=task), _format_points, "no points found")


def _format_points(each: "PointsResponse") -> str:
    from contracts.protocol.settlement import UNITS_PER_POINT

    earned = f"{each.points / UNITS_PER_POINT:+.1f} points{', voided' if each.is_voided else ''}"
    return f"task {each.task}  round {each.round}  {each.node}  {earned}"


@app.result_command("faults")
def faults(api: Hub, task: TaskFilter = None) -> CommandResult:
    """List the nodes' recorded failures in rounds, such as an unrevealed vote, and any fines."""
    return list_result(api.faults(task=task), _format_fault, "no faults found")


def _format_fault(each: "FaultResponse") -> str:
    fine = each.fine
    fined = "" if fine is None else f", fined {fine.amount}{' and waived' if fine.is_waived else ''}"
    return f"task {each.task}  round {each.round}  {each.node}  {each.fault}{fined}"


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
    api: "Client", task: int, round_number: int | None, timeout_s: float
) -> "list[RoundResponse]":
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


def _format_round(each: "RoundResponse") -> str:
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
