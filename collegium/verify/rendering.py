"""Prints a verdict as text or JSON."""

from datetime import UTC, datetime, timedelta

import typer
from rich import box
from rich.console import Console
from rich.table import Table

from collegium.common.cli.output import print_json
from collegium.verify.verdict import Verdict
from contracts.api.tasks import WorkEvidence
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import UNITS_PER_POINT, Fault, Standing
from contracts.sanitize import sanitize_line
from contracts.work_evidence import MIN_COMPARED_UPDATES


def print_verdict(verdict: Verdict, as_json: bool) -> None:
    """Print the result of verifying a task.

    With ``as_json``, the JSON goes to stdout and the summary to stderr.
    """
    if as_json:
        print_json(_envelope(verdict))
    else:
        _print_line(
            Console(), _format_heading(verdict.task, verdict.block, verdict.block_time_unix_s), "bold"
        )
        for fact in verdict.facts:
            typer.echo(sanitize_line(f"agrees: {fact}"))
        Console().print(_table(verdict))
    _print_result(verdict, Console(stderr=as_json))


def _envelope(verdict: Verdict) -> dict[str, object]:
    envelope: dict[str, object] = {"ok": verdict.ok, "data": verdict.model_dump(mode="json")}
    if verdict.wrong is not None:
        envelope["error"] = {"code": "wrong_fact", "message": verdict.wrong.message}
    elif verdict.condition:
        envelope["error"] = {"code": "unconfirmed", "message": f"ok only if {verdict.condition}"}
    return envelope


def _table(verdict: Verdict) -> Table:
    # Narrow enough for a terminal of 80 columns.
    table = Table(box=box.SIMPLE)
    for title in ("round", "phase", "accepted", "votes", "faults", "points"):
        table.add_column(title, no_wrap=True)
    for number, view in enumerate(verdict.rounds, start=1):
        points = sum(each.points for each in view.results) / UNITS_PER_POINT
        table.add_row(
            str(number),
            view.phase.label,
            f"{sum(each.accepted for each in view.proposals)} of {len(view.proposals)}",
            f"{sum(each.revealed for each in view.votes)}+{sum(each.attested for each in view.attestations)}",
            str(sum(each.fault is not Fault.NONE for each in view.results)),
            "voided" if view.is_voided else f"{points:,.1f}",
        )
    table.caption = "votes: scores revealed + attestations"
    return table


def _format_heading(task: int, block: int, block_time_unix_s: int) -> str:
    """Return the heading that names the verified block and its age.

    Args:
        task: The task's number.
        block: The block's number.
        block_time_unix_s: The block's timestamp.
    """
    sealed = datetime.fromtimestamp(block_time_unix_s, UTC)
    age = datetime.now(UTC) - sealed
    is_past = age >= timedelta()
    days, seconds = abs(age).days, abs(age).seconds
    hours, minutes = seconds // 3600, seconds % 3600 // 60
    length = f"{days} d {hours} h" if days else f"{hours} h {minutes} min"
    when = f"{length} ago" if is_past else f"{length} from now"
    return f"Task {task} at block {block} of {sealed:%Y-%m-%d %H:%M:%S} UTC, {when}"


def _print_result(verdict: Verdict, console: Console) -> None:
    numbered = enumerate(verdict.rounds, start=1)
    models = {
        number: view.aggregate_digest
        for number, view in numbered
        if view.phase is Phase.FINAL and not view.is_voided
    }
    if models:
        _print_line(console, "the model after each final round, by its file's SHA-256:")
    for number, digest in models.items():
        _print_line(console, f"{number:>5}  {digest.removeprefix('0x')}")
    for end in verdict.early_ends:
        ended = f"round {end.round}: the hub ended {end.phase} {end.seconds_left} s early"
        _print_line(console, f"{ended}, without {len(end.absent)} of the nodes", "yellow")
        for node in end.absent:
            _print_line(console, f"       {node}", "yellow")
    for number, view in enumerate(verdict.rounds, start=1):
        for node in (each.node for each in view.proposals if each.standing is Standing.UNSCORED):
            _print_line(console, f"round {number}: too few voters could score the proposal of", "yellow")
            _print_line(console, f"       {node}", "yellow")
    for group, reason in verdict.withheld.items():
        _print_line(console, f"the council withholds the points of group {group}: {reason}", "yellow")
    if verdict.work_evidence:
        _print_work_evidence(verdict.work_evidence, console)
    for note in verdict.notes:
        _print_line(console, f"not checked: {note}", "yellow")
    _print_line(console, f"signed: {verdict.actions} governance actions, {verdict.signatures} messages")
    if verdict.is_offline:
        _print_line(
            console, "OFFLINE: all data comes from the bundle; none was compared with a chain", "yellow"
        )
    if log := verdict.audit_log:
        _print_line(console, f"audit log: {log.rows} rows, {log.anchored_rows} of them match anchors")
    pinned = " and ".join(verdict.pinned) or "nothing, so all keys come from the endpoint (see --signers)"
    _print_line(console, f"pinned: {pinned}", "default" if verdict.pinned else "yellow")
    unchecked = f", {verdict.facts_unchecked} could not be checked" if verdict.facts_unchecked else ""
    agree = f"{verdict.facts_compared} facts agree{unchecked}"
    if verdict.wrong is None and verdict.condition:
        _print_line(console, f"ok ONLY IF {verdict.condition}: {agree}", "yellow")
    elif verdict.wrong is None:
        _print_line(console, f"ok: {agree}", "green")
    else:
        _print_line(console, f"WRONG: {verdict.wrong.message}", "bold red")
        _print_line(console, f"suspect {verdict.wrong.suspect.advice}")


def _print_work_evidence(evidence: WorkEvidence, console: Console) -> None:
    if not evidence.compared_rounds:
        _print_line(
            console, f"evidence of new work: none, no round has {MIN_COMPARED_UPDATES} accepted proposals"
        )
    elif not evidence.scores:
        _print_line(console, "evidence of new work: none, the rounds are converged or noisy")
    else:
        _print_line(console, "evidence of new work, from 0 to 1:")
    for node, score in evidence.scores.items():
        flag = "  flagged: idle or unusual" if node in evidence.flagged else ""
        _print_line(console, f"{score:>5.2f}  {node}{flag}", "yellow" if flag else "default")


def print_no_verdict(reason: str, as_json: bool, code: str) -> None:
    """Print on stderr why the verification could not be completed. Does not exit.

    Args:
        reason: The error message.
        as_json: Also print a JSON envelope on stdout.
        code: The error code in that envelope.
    """
    if as_json:
        print_json({"ok": False, "error": {"code": code, "message": reason}})
    _print_line(Console(stderr=True), f"no verdict: {reason}", "red")


def _print_line(console: Console, message: str, style: str = "default") -> None:
    """Print one line with control characters replaced by dots, since a hostile endpoint may supply the text.

    Args:
        console: Where to print.
        message: The text. It is not interpreted as markup.
        style: A rich style, such as "bold red".
    """
    console.print(sanitize_line(message), style=style, markup=False, highlight=False, soft_wrap=True)


def print_log_line(line: str) -> None:
    """Print one line with a UTC timestamp."""
    typer.echo(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {sanitize_line(line)}")
