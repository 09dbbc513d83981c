"""``collegium task …``: list tasks, fetch their evidence, and draft the orders that change them."""

from pathlib import Path
from typing import Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, list_result, result_command
from collegium.system.files import atomic_writer
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, read_json_object, translate_file_errors
from orchestrator.cli.task_folder import build_task_folder, read_task_folder, upload_task
from orchestrator.cli.waiting import Wait, action_result

app = CommandGroup(no_args_is_help=True, help="Tasks: one model, fine-tuned over a number of rounds.")


@app.result_command("create")
def create(
    api: Hub,
    folder: Annotated[Path, typer.Option(help="With task.json and adapter.safetensors.")],
    draft: Annotated[
        Path | None, typer.Option(help="First make them of this, as `init-adapter` does.")
    ] = None,
    model_cache: Annotated[Path, typer.Option(help="With --draft: the base models.")] = Path("models"),
    terms: Annotated[Path | None, typer.Option(help="Terms (JSON) that differ from the usual ones.")] = None,
    term: Annotated[list[str] | None, typer.Option(help="One such as NAME=VALUE: rounds=3.")] = None,
    name: Annotated[str | None, typer.Option(help="A display name; else the spec's.")] = None,
    wait_s: Wait = None,
) -> CommandResult:
    """Upload a task's artifacts, and draft the council's order that creates it (needs an admin's token)."""
    from contracts.protocol.terms import DEFAULT_TERMS, Terms, parse_term_assignments

    chosen = DEFAULT_TERMS | (read_json_object(terms) if terms else {}) | parse_term_assignments(term or ())
    if draft is not None:
        build_task_folder("init-adapter", "--draft", draft, "--model-cache", model_cache, "--out", folder)
    spec = read_task_folder(folder)
    whole = Terms.parse(
        chosen | {"spec_digest": spec.digest, "initial_adapter_digest": spec.initial_adapter_digest}
    )
    upload_task(api, spec, folder)
    return action_result(api, api.create_task(name=name or spec.name, terms=whole), wait_s)


@app.result_command("list")
def list_tasks(api: Hub) -> CommandResult:
    """List the tasks, and how far they are."""
    return list_result(
        api.tasks(),
        lambda each: (
            f"{each.task}  {each.name or '-'}: {each.status}, {each.rounds_played} of {each.terms.rounds} "
            f"rounds, {len(each.approved)} nodes approve"
        ),
        "there is no task yet",
    )


@app.result_command("evidence")
def evidence(
    api: Hub, number: TaskOption, out: Annotated[Path, typer.Option(help="The zip.")]
) -> CommandResult:
    """Fetch a task's artifacts and the audit log, which `collegium verify --bundle` checks."""
    with translate_file_errors(out), atomic_writer(out) as file:
        api.export_evidence(number, file)
    return CommandResult(
        {"file": str(out)}, f"the evidence of task {number} is in {out}; its README says more"
    )


@app.command("cancel", help="Draft the order to end a task for good, after its open round if there is one.")
@app.command("unpause", help="Draft the order to let a paused task open rounds again.")
@app.command("pause", help="Draft the order to abort the open round, without faults, and open no other.")
@result_command
def change(context: typer.Context, number: TaskOption, api: Hub, wait_s: Wait = None) -> CommandResult:
    """Draft the order that the command is named after."""
    drafts = {"pause": api.pause_task, "unpause": api.unpause_task, "cancel": api.cancel_task}
    return action_result(api, drafts[str(context.info_name)](number), wait_s)
