"""`collegium models`: list and download the adapters of final rounds, and manage task templates."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, list_result
from collegium.common.system.files import atomic_write
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, translate_file_errors

if TYPE_CHECKING:
    from contracts.api.drafts import TaskTemplateResponse
    from contracts.api.models import ModelResponse

app = CommandGroup(help="List and download trained adapters, and manage task templates.")

ModelOption = Annotated[str | None, typer.Option(help="The model's digest. Default: the task's latest.")]


@app.result_command("list")
def list_models(api: Hub) -> CommandResult:
    """List the adapters of final rounds, newest first. Download one with `collegium models download`."""
    return list_result(
        api.models(),
        _format_model,
        "no adapters found: no round is final yet",
    )


def _format_model(model: "ModelResponse") -> str:
    line = f"{model.digest}  task {model.task}, round {model.round}" + ", newest" * model.is_latest
    if (summary := model.validation) is None:
        return line
    metric = f", {summary.metric.name} {summary.metric.value:.3f}" if summary.metric else ""
    return line + metric + ", needs the recalibration in its validation.json" * summary.is_recalibrated


@app.result_command("download")
def download(
    api: Hub,
    task: TaskOption,
    out: Annotated[Path, typer.Option(help="The folder to write.")],
    model: ModelOption = None,
) -> CommandResult:
    """Download a model with its task spec and its validation, whose recalibration exports apply."""
    found = next((each for each in api.models(task) if model in (None, each.digest)), None)
    if found is None:
        raise bad_input(f"task {task} has no such model; see `collegium models list`", "unknown_model")
    with translate_file_errors(out):
        out.mkdir(parents=True, exist_ok=True)
        validation = api.download_validation(task, found.digest, out)
        api.download(api.task(task).spec_digest, out / "task.json")
        api.download(found.digest, out / "adapter.safetensors")
    return CommandResult(
        {"digest": found.digest, "folder": str(out), "is_validated": validation is not None},
        f"downloaded the model of round {found.round} to {out}\n"
        f"{validation or 'no network has validated it yet; a later download may bring a recalibration'}",
    )


@app.result_command("report")
def write_report(
    api: Hub,
    task: TaskOption,
    out: Annotated[Path, typer.Option(help="The HTML file to write.")] = Path("study-report.html"),
    model: ModelOption = None,
) -> CommandResult:
    """Download a validated model's study report, organised by the TRIPOD+AI checklist."""
    with translate_file_errors(out):
        atomic_write(out, api.study_report(task, model).encode())
    return CommandResult({"file": str(out)}, f"wrote {out}")


@app.result_command("list-templates")
def list_templates(api: Hub) -> CommandResult:
    """List the task templates."""
    return list_result(api.task_templates(), format_template, "no task templates found")


@app.result_command("remove-template")
def remove_template(
    api: Hub,
    digest: Annotated[str, typer.Argument(help="The template's digest, as `list-templates` shows it.")],
) -> CommandResult:
    """Remove a task template."""
    api.delete_task_template(digest)
    return CommandResult({"task_template": digest}, f"removed task template {digest}")


def format_template(template: "TaskTemplateResponse") -> str:
    """Describe a task template in one line."""
    rank = f" of rank {template.rank}" if template.rank else ""
    data = (
        f"at most {template.max_tokens} tokens"
        if template.max_tokens
        else f"{template.kind} ({template.name})"
    )
    details = f"{template.base_model}, {template.method}{rank}, {data}"
    return f"{template.task_template}  {details}"
