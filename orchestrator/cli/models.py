"""`collegium models`: list and download the adapters of final rounds, and manage task templates."""

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, list_result
from collegium.common.system.files import atomic_write
from orchestrator.cli.client import Hub
from orchestrator.cli.inputs import TaskOption, read_json_object, translate_file_errors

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


@app.result_command("add-evaluation")
def add_evaluation(
    api: Hub,
    report: Annotated[Path, typer.Argument(help="The output of `collegium evaluate --json`.")],
    name: Annotated[str, typer.Option(help="A name for the test set.")] = "test",
) -> CommandResult:
    """Record the metrics of the hub's models in a report, for the dashboard. Needs an admin token."""
    try:
        bodies = list(build_evaluation_requests(read_json_object(report)["data"]))
    except (AttributeError, KeyError, TypeError):
        raise bad_input(f"{report} is not the output of `collegium evaluate --json`", "bad_report") from None
    models = {model.digest: model for model in api.models()}
    if not bodies or any(body["digest"] not in models for body in bodies):
        raise bad_input("evaluate only adapters that `collegium models list` shows", "unknown_model")
    for body in bodies:
        model = models[body["digest"]]
        api.post(f"/v1/tasks/{model.task}/rounds/{model.round}/evaluations", body | {"name": name})
    return CommandResult(
        {"models": [body["digest"] for body in bodies]}, f"recorded {len(bodies)} evaluation(s)"
    )


def build_evaluation_requests(report: Any) -> Iterator[dict[str, Any]]:
    """Yield the request for each adapter. Sample records, which a report may hold, are never sent."""
    for adapter, digest in report["adapter_digests"].items():
        metrics, strata = report["models"][adapter], report["strata"].get(adapter, [])
        yield {
            "digest": digest,
            "records": report["records"],
            "correct": sum(each["correct"] for each in strata) if strata else None,
            "loss_nats": metrics["loss_nats"]["value"],
            "strata": strata,
            "metrics": [
                {"name": name, **{key: each[key] for key in ("value", "low", "high")}}
                for name, each in metrics.items()
                if each["value"] is not None and name != "loss_nats" and not (strata and name == "accuracy")
            ],
        }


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
