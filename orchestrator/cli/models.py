"""``collegium models …``: the adapters that final rounds ended with, and base models for new tasks."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.task_folder import build_task_folder, read_task_folder, upload_task

if TYPE_CHECKING:
    from contracts.api.drafts import TaskTemplateResponse

app = CommandGroup(no_args_is_help=True, help="The adapters that final rounds ended with, and base models.")


@app.result_command("list")
def list_models(api: Hub) -> CommandResult:
    """List the adapters, newest first; `collegium artifacts get` takes one by its digest."""
    return list_result(
        api.models(),
        lambda each: f"{each.digest}  task {each.task}, round {each.round}" + ", newest" * each.is_latest,
        "no round is final yet",
    )


@app.result_command("offer")
def add_template(
    api: Hub,
    model: Annotated[str | None, typer.Argument(help="hub:NAME, package:NAME or folder:NAME.")] = None,
    model_cache: Annotated[Path, typer.Option(help="The folder of base models.")] = Path("models"),
    rank: Annotated[int, typer.Option(min=1, help="Of the LoRA adapter.")] = 16,
    max_tokens: Annotated[int | None, typer.Option(min=2, help="The most in a record; else 1,024.")] = None,
    folder: Annotated[
        Path | None, typer.Option(help="In place of MODEL: what `task init-adapter` wrote.")
    ] = None,
) -> CommandResult:
    """Let admins choose a base model when they draft a task at the hub (needs an admin's token)."""
    if (model is None) == (folder is None):
        raise bad_input("name either a model or --folder", "bad_usage")
    with TemporaryDirectory() as temporary:
        folder = folder or Path(temporary)
        if model is not None:
            options = [
                f"--model={model}",
                f"--model-cache={model_cache}",
                f"--rank={rank}",
                f"--out={folder}",
            ]
            build_task_folder("template", *options, *([f"--max-tokens={max_tokens}"] if max_tokens else []))
        spec = read_task_folder(folder)
        upload_task(api, spec, folder)
    made = api.put_task_template(spec.digest)
    return CommandResult(made.model_dump(mode="json"), _format_template(made))


@app.result_command("offers")
def list_templates(api: Hub) -> CommandResult:
    """List the base models that admins can choose."""
    return list_result(api.task_templates(), _format_template, "no base model is offered yet")


@app.result_command("withdraw")
def remove_template(
    api: Hub, digest: Annotated[str, typer.Argument(help="As `offers` lists it.")]
) -> CommandResult:
    """Take an offer off the list."""
    api.delete_task_template(digest)
    return CommandResult({"offer": digest}, f"{digest} is offered no more")


def _format_template(made: "TaskTemplateResponse") -> str:
    rank = f" of rank {made.rank}" if made.rank else ""
    return f"{made.offer}  {made.base_model}, {made.method}{rank}, at most {made.max_tokens} tokens"
