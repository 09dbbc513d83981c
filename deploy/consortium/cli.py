"""The `collegium simulate` command."""

import json
import tomllib
from collections.abc import Mapping
from functools import reduce
from pathlib import Path
from typing import Annotated, Any

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, print_status
from contracts.protocol.terms import parse_term_assignments
from contracts.task.defaults import JSON_KEYS, get_setting
from contracts.task.proposal import get_proposal_format
from deploy.consortium import simulation
from tier_local.cli.common import CacheOption, MappingOption, TaskArgument, translate_local_errors
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE
from tier_local.learning.data.layout import parse_assignments
from tier_local.learning.tasks.task import Task

_PARTITION, _RULES = "Partition", "Rules and attacks"

app = CommandGroup(translate_local_errors)


@app.result_command("simulate")
def simulate(
    task: TaskArgument,
    data: Annotated[list[Path], typer.Argument(help="Data files, or a tree of NETWORK/HOSPITAL folders.")],
    out: Annotated[
        Path | None, typer.Option(help="A new folder, or an unfinished run to resume. Default: run, run-2, …")
    ] = None,
    rounds: Annotated[int | None, typer.Option(help="Default: as in the task.")] = None,
    seed: Annotated[int | None, typer.Option(help="Default: as in the task.")] = None,
    changes: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Change a setting for this run: training.steps=8. KEY= removes one. Repeatable.",
        ),
    ] = None,
    external: Annotated[
        list[Path] | None, typer.Option(help="Data file of hospitals that only validate. Repeatable.")
    ] = None,
    validate: Annotated[bool, typer.Option(help="Evaluate on every hospital's test patients.")] = True,
    baselines: Annotated[
        bool, typer.Option("--baselines", help="Also train each network alone, and centrally.")
    ] = False,
    learning_curve: Annotated[
        bool, typer.Option("--learning-curve", help="Evaluate each round's model on the pooled test records.")
    ] = False,
    personalize: Annotated[
        bool, typer.Option("--personalize", help="Then fine-tune at each hospital, and show what it gains.")
    ] = False,
    deployed: Annotated[
        bool, typer.Option("--deployed", help="Start NVFlare, Flower, the hub and a chain, as the demo does.")
    ] = False,
    mapping: MappingOption = None,
    column: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ROLE=NAME",
            help="Partition by a column: site=Clinic, network=Region. Repeatable. Default: the task's site.",
            rich_help_panel=_PARTITION,
        ),
    ] = None,
    networks: Annotated[
        int | None,
        typer.Option(help="Networks of a random partition. Default: 3.", rich_help_panel=_PARTITION),
    ] = None,
    hospitals: Annotated[
        int | None,
        typer.Option(
            help="Hospitals per network. Default: 1; 3 with secure aggregation.", rich_help_panel=_PARTITION
        ),
    ] = None,
    skew: Annotated[
        float, typer.Option(help="Fraction of patients partitioned by label.", rich_help_panel=_PARTITION)
    ] = 0.0,
    alpha: Annotated[
        float | None, typer.Option(help="Divide each label by Dirichlet(alpha).", rich_help_panel=_PARTITION)
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(help="Use at most this many records, sampled by patient.", rich_help_panel=_PARTITION),
    ] = None,
    term: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=VALUE", help="Change a term. Repeatable.", rich_help_panel=_RULES),
    ] = None,
    policy: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=JSON", help="Change every hospital's policy. Repeatable.", rich_help_panel=_RULES
        ),
    ] = None,
    malicious: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NETWORK", help="Poison its updates and votes. Repeatable.", rich_help_panel=_RULES
        ),
    ] = None,
    pause: Annotated[
        bool, typer.Option(help="Stop a private task where a hub would pause it.", rich_help_panel=_RULES)
    ] = True,
    noise: Annotated[
        bool,
        typer.Option(
            help="--no-noise shows what a private task's noise costs. The model has no privacy.",
            rich_help_panel=_RULES,
        ),
    ] = True,
    model_cache: CacheOption = DEFAULT_CACHE,
    threads: Annotated[
        int | None,
        typer.Option(help="CPU threads for each hospital. Default: 1, and all cores for baselines."),
    ] = None,
) -> CommandResult:
    """Train a task in a consortium on this machine, under real hospital policies and the default terms."""
    columns = parse_assignments(column, "--column")
    if columns.keys() - {"site", "network"} or not all(columns.values()):
        raise InvalidInputError("--column: expected site=NAME or network=NAME; the task names the others")
    run = simulation.simulate(
        _change_settings(Task.load(task, model_cache), parse_assignments(changes, "--set"), rounds, seed),
        data[0] if len(data) == 1 else data,
        site_column=columns.get("site"),
        network_column=columns.get("network"),
        mapping=mapping,
        networks=networks,
        hospitals=hospitals,
        skew=skew,
        alpha=alpha,
        limit=limit,
        rounds=rounds,
        seed=seed,
        external=external or None,
        validate=validate,
        baselines=baselines,
        learning_curve=learning_curve,
        personalize=personalize,
        terms=parse_term_assignments(term or ()),
        policy=dict(map(_parse_policy_change, policy or ())),
        malicious=malicious or (),
        pause=pause,
        noise=noise,
        deployed=deployed,
        out=out,
        threads=threads,
    )
    comparisons = {name: each.read_comparison() for name, each in run.hospitals.items()}
    study = run.validation and str(run.report(run.folder / "study-report.html"))
    report = {
        "folder": str(run.folder),
        "task_digest": run.spec.digest,
        "proposal_bytes": get_proposal_format(run.spec).file_bytes,
        "rounds": [each.model_dump(mode="json") for each in run.rounds],
        "alert": run.alert and run.alert.model_dump(mode="json"),
        "warnings": run.warnings,
        "relaxed_rules": run.relaxed_rules,
        "validation": run.validation and run.validation.model_dump(mode="json"),
        "learning_curve": (curve := run.learning_curve) and json.loads(curve.model_dump_json()),
        "study_report": study,
        "hospitals": {name: json.loads(each.model_dump_json()) for name, each in comparisons.items()},
    }
    cache = "" if model_cache == DEFAULT_CACHE else f" --model-cache {model_cache}"
    lines = [
        *([f"{curve}\n"] if curve else []),
        *([f"{run.validation}\nstudy report: {study}\n"] if run.validation else []),
        *(f"{name}\n{each}\n" for name, each in comparisons.items()),
        *([run.alert.describe()] if run.alert else []),
        *(f"warning: {each}" for each in run.warnings),
        *(f"relaxed: {rule}" for rule in run.relaxed_rules),
        f"a proposal has {report['proposal_bytes']:,} bytes",
        f"wrote {run.folder}; to compare its models, run: collegium evaluate {run.folder} TEST_DATA{cache}",
    ]
    return CommandResult(report, "\n".join(lines))


def _change_settings(
    task: Task, assignments: Mapping[str, str], rounds: int | None, seed: int | None
) -> Task:
    """Apply `--set`, and warn of each key that something else overrides."""
    if not assignments:
        return task
    # Beside `epochs`, `steps` would only be an upper limit.
    implied = {"training.epochs": ""} if assignments.get("training.steps") else {}
    changed = task.update(**_parse_settings(implied | dict(assignments)))
    for key, text in assignments.items():
        if (
            not text
            and get_setting(task.settings, key) is None
            and get_setting(changed.settings, key) is None
        ):
            raise InvalidInputError(f"--set {key}=: the task's file has no such key to remove")
    training, size = changed.spec.training, changed.settings.get("hospital_size")
    is_limited = size and training.count_steps(size) != training.count_epoch_steps(size)
    overrides = {
        "rounds": rounds is not None and "--rounds",
        "training.seed": seed is not None and "--seed",
        "training.batch_size": changed.spec.has_noisy_updates and "privacy.sample_rate",
        "training.epochs": training.epochs and is_limited and "training.steps or training.min_inner_steps",
    }
    for key in filter(overrides.get, assignments):
        print_status(f"warning: --set {key} is overridden by {overrides[key]}")
    return changed


def _parse_settings(assignments: Mapping[str, str]) -> dict[str, Any]:
    """Return nested settings for dotted keys. A value is read as TOML, or else as a text; none is None."""
    settings: dict[str, Any] = {}
    for key, text in assignments.items():
        if outer := next((each for each in assignments if key.startswith(f"{each}.")), None):
            raise InvalidInputError(f"--set: {key} is part of {outer}; set only one of them")
        if whole := next((each for each in JSON_KEYS if key.startswith(f"{each}.")), None):
            raise InvalidInputError(f"--set: {key} is part of one value; set all of {whole}")
        try:
            (value,) = tomllib.loads(f"value = {text}").values()
        except ValueError:
            value = text or None
        *tables, name = key.split(".")
        reduce(lambda table, each: table.setdefault(each, {}), tables, settings)[name] = value
    return settings


def _parse_policy_change(assignment: str) -> tuple[str, object]:
    name, _, value = assignment.partition("=")
    try:
        return name, json.loads(value)
    except ValueError:
        raise InvalidInputError(
            f"--policy {assignment}: expected NAME=JSON, as in min_group_records=1"
        ) from None
