"""`collegium models`: list the adapters of final rounds, and manage task templates."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import CommandGroup, CommandResult, bad_input, list_result
from orchestrator.cli.client import Hub
from orchestrator.cli.task_folder import build_task_folder, read_task_folder, upload_task

if TYPE_CHECKING:
    from contracts.api.drafts import TaskTemplateResponse

app = CommandGroup(no_args_is_help=True, help="List trained adapters and manage task templates.")


@app.result_command("list")
def list_models(api: Hub) -> CommandResult:
    """List the adapters of final rounds, newest first. Download one with `collegium artifacts get`."""
    return list_result(
        api.models(),
        lambda each: f"{each.digest}  task {each.task}, round {each.round}" + ", newest" * each.is_latest,
        "no adapters found: no round is final yet",
    )


@app.result_command("add-template")
def add_template(
    api: Hub,
    model: Annotated[
        str | None, typer.Argument(help="The base model: hub:NAME, package:NAME or folder:NAME.")
    ] = None,
    model_cache: Annotated[Path, typer.Option(help="Folder of cached base models.")] = Path("models"),
    rank: Annotated[int, typer.Option(min=1, help="LoRA rank.")] = 16,
    max_tokens: Annotated[
        int | None, typer.Option(min=2, help="Maximum tokens per example. Default: 1024.")
    ] = None,
    folder: Annotated[
        Path | None, typer.Option(help="Output folder of `task init-adapter`, instead of MODEL.")
    ] = None,
) -> CommandResult:
    """Add a base model as a template for tasks drafted in the dashboard. Needs an admin token."""
    if (model is None) == (folder is None):
        raise bad_input("pass either MODEL or --folder", "bad_usage")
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
    template = api.put_task_template(spec.digest)
    return CommandResult(template.model_dump(mode="json"), _format_template(template))


@app.result_command("list-templates")
def list_templates(api: Hub) -> CommandResult:
    """List the task templates."""
    return list_result(api.task_templates(), _format_template, "no task templates found")


@app.result_command("remove-template")
def remove_template(
    api: Hub,
    digest: Annotated[str, typer.Argument(help="The template's digest, as `list-templates` shows it.")],
) -> CommandResult:
    """Remove a task template."""
    api.delete_task_template(digest)
    return CommandResult({"task_template": digest}, f"removed task template {digest}")


def _format_template(template: "TaskTemplateResponse") -> str:
    rank = f" of rank {template.rank}" if template.rank else ""
    details = f"{template.base_model}, {template.method}{rank}, at most {template.max_tokens} tokens"
    return f"{template.task_template}  {details}"
