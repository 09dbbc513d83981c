"""`collegium task`: create, list, pause and cancel tasks, and download their evidence."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result, result_command
from collegium.system.files import atomic_writer
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, read_json_object, translate_file_errors
from orchestrator.cli.task_folder import build_task_folder, read_task_folder, upload_task
from orchestrator.cli.waiting import Wait, action_result

app = CommandGroup(
    no_args_is_help=True, help="Manage tasks. A task fine-tunes one model over several rounds."
)


@app.result_command("create")
def create(
    api: Hub,
    folder: Annotated[Path, typer.Option(help="Folder with task.json and adapter.safetensors.")],
    draft: Annotated[
        Path | None, typer.Option(help="First build --folder from this draft, as `init-adapter` does.")
    ] = None,
    model_cache: Annotated[Path, typer.Option(help="Folder of cached base models, for --draft.")] = Path(
        "models"
    ),
    terms: Annotated[
        Path | None, typer.Option(help="JSON file with terms that override the defaults.")
    ] = None,
    term: Annotated[
        list[str] | None, typer.Option(help="Override one term as NAME=VALUE, e.g. rounds=3. Repeatable.")
    ] = None,
    name: Annotated[str | None, typer.Option(help="Display name. Default: the name in the spec.")] = None,
    wait_s: Wait = None,
) -> CommandResult:
    """Upload a task and draft the governance action that creates it. Needs an admin token."""
    from contracts.protocol.terms import Terms, parse_term_assignments

    overrides = (read_json_object(terms) if terms else {}) | parse_term_assignments(term or ())
    if draft is not None:
        build_task_folder("init-adapter", "--draft", draft, "--model-cache", model_cache, "--out", folder)
    spec = read_task_folder(folder)
    task_terms = Terms.parse(
        spec.default_terms
        | overrides
        | {"spec_digest": spec.digest, "initial_adapter_digest": spec.initial_adapter_digest}
    )
    upload_task(api, spec, folder)
    return action_result(api, api.create_task(name=name or spec.name, terms=task_terms), wait_s)


@app.result_command("list")
def list_tasks(api: Hub) -> CommandResult:
    """List the tasks with their status and progress."""
    return list_result(
        api.tasks(),
        lambda each: (
            f"{each.task}  {each.name or '-'}: {each.status}, {each.rounds_played} of {each.terms.rounds} "
            f"rounds, {len(each.approved)} nodes approve"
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
