"""`collegium submit`: build a task here, and upload it to a hub.

Only building needs the `hospital` extra, so a hub's machine can submit a folder that was built elsewhere.
"""

from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, print_status
from orchestrator.cli.client import TokenFileOption, UrlOption, open_hub
from orchestrator.cli.inputs import read_json_object
from orchestrator.cli.server import HubConfigOption
from orchestrator.cli.waiting import WaitSecondsOption, action_result
from tier_local.cli.common import CacheOption, translate_local_errors
from tier_local.common.files import DEFAULT_CACHE

if TYPE_CHECKING:
    from collegium.task_folder import BuiltTask
    from tier_local.learning.tasks.task import Task

app = CommandGroup(translate_local_errors)


@app.result_command("submit")
def submit(
    task: Annotated[Path, typer.Argument(help="A draft, such as task.toml, or a folder that --out wrote.")],
    name: Annotated[
        str | None, typer.Option(help="Replace the draft's name: letters, digits and hyphens.")
    ] = None,
    purpose: Annotated[
        str | None, typer.Option(help="Replace its purpose: one sentence on what the model is for.")
    ] = None,
    author: Annotated[
        str | None, typer.Option(help="Replace its author: a person and their institution.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="Keep task.json, the terms and the initial adapter in this folder.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only build the task and estimate its cost. Needs no hub.")
    ] = False,
    template: Annotated[
        bool, typer.Option("--template", help="Only store it as a template for tasks made in the dashboard.")
    ] = False,
    rounds: Annotated[int | None, typer.Option(min=1, help="Replace the task's number of rounds.")] = None,
    term: Annotated[
        list[str] | None, typer.Option(metavar="NAME=VALUE", help="Replace an on-chain term. Repeatable.")
    ] = None,
    terms: Annotated[Path | None, typer.Option(help="A JSON file with terms to replace.")] = None,
    model_cache: CacheOption = DEFAULT_CACHE,
    url: UrlOption = None,
    token_file: TokenFileOption = None,
    _config: HubConfigOption = None,
    wait_s: WaitSecondsOption = None,
) -> CommandResult:
    """Build a task, upload it, and ask the council to create it. Needs an admin token.

    The task needs a name and a purpose, unless you pass --dry-run or --template.
    """
    from contracts.protocol.terms import parse_term_assignments
    from contracts.task.draft import WAIVER_NOTICE

    if template and (term or terms):
        raise bad_input("a template has no terms; set them in the dashboard", "bad_usage")
    hub = None if dry_run else open_hub(url, token_file, _config)
    changes = (read_json_object(terms) if terms else {}) | parse_term_assignments(term or ())
    changes |= {"rounds": rounds} if rounds else {}
    if (out or rounds or name or purpose or author) and task.is_dir():
        message = f"{task} is already built; --name, --purpose, --author, --out and --rounds need its draft"
        raise bad_input(message, "bad_usage")
    with TemporaryDirectory() as scratch:
        if task.is_file():
            draft = _load_draft(task, model_cache, name=name, purpose=purpose, author=author, terms=changes)
            if not (dry_run or template):
                # Building can take minutes.
                draft.spec.require_name_and_purpose()
            built, cost = _build(draft, out or Path(scratch))
        else:
            built, cost = _read_built(task, changes), {}
        if not built.spec.has_noisy_updates:
            print_status(f"warning: {WAIVER_NOTICE}")
        if built.spec.author is None and hub is not None:
            print_status("warning: the task names no author, which the hospitals' review will point out")
        tolerated, fault_tolerance = built.spec.assess_fault_tolerance(built.terms)
        if hub is not None and template:
            built.upload(hub)
            stored = hub.put_task_template(built.spec.digest)
            return CommandResult(stored.model_dump(mode="json"), f"added the template {built.spec.digest}")
        if hub is not None:
            print_status(fault_tolerance)
            return action_result(hub, built.submit(hub), wait_s)
    lines = [f"wrote the task to {out}" if out else "the task is valid", f"digest {built.spec.digest}"]
    if cost:
        gb = {name.removesuffix("_bytes"): f"{value / 1e9:.1f} GB" for name, value in cost.items()}
        lines += [
            f"besides the model ({gb['weight']}), a training step needs up to about {gb['step_memory']} on a "
            f"GPU, or {gb['step_min_memory']} with the smallest micro-batches",
            f"on a CPU, it needs up to about {gb['step_cpu_memory']} and "
            f"{cost['step_core_seconds']:.0f} core-seconds",
        ]
    lines.append(fault_tolerance)
    result = {
        "digest": built.spec.digest,
        "terms": built.terms.model_dump(),
        "tolerated_dishonest": tolerated,
        **cost,
    }
    return CommandResult(result, "\n".join(lines))


def _read_built(folder: Path, terms: Mapping[str, object]) -> "BuiltTask":
    from collegium.task_folder import BuiltTask

    try:
        return BuiltTask.read(folder, **terms)
    except OSError as error:
        file = error.filename if folder.is_dir() and error.filename else folder
        raise bad_input(f"{file}: {error.strerror}", "bad_file") from error


def _load_draft(file: Path, model_cache: Path, **changes: object) -> "Task":
    """Load a draft, and apply the changes that are not None."""
    if find_spec("peft") is None:
        raise bad_input("building a task needs PEFT: pip install 'collegium[hospital]'", "bad_usage")
    from tier_local.learning.tasks.task import Task

    given = {key: value for key, value in changes.items() if value is not None}
    return Task.load(file, model_cache).update(**given)


def _build(task: "Task", out: Path) -> tuple["BuiltTask", Mapping[str, float]]:
    """Build a task and estimate its cost. Too large a model gives an error instead of an OOM kill."""
    from tier_local.site.policy.resources import within_free_memory

    task.load_kind()
    with within_free_memory():
        built = task.build(out)
    return built, task.load_kind().estimate_cost(built.spec)
