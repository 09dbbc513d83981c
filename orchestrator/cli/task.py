"""`collegium task`: list, pause and cancel tasks, and download their evidence."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result, result_command
from collegium.system.files import atomic_writer
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, translate_file_errors
from orchestrator.cli.waiting import Wait, action_result

app = CommandGroup(help="Manage tasks. A task fine-tunes one model over several rounds.")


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
    """Download a task's artifacts and the audit log, for `collegium verify --bundle`."""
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
