"""``collegium local evaluate``, ``export`` and ``chat``: what an engineer does with a trained adapter."""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.cli.output import JsonOption, print_result, progress_bars
from contracts.sanitize import sanitize_text
from tier_local.cli.common import handle_errors
from tier_local.cli.data import ColumnOption
from tier_local.errors import InvalidInputError
from tier_local.evaluation.medical_sets import MedicalSet

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from tier_local.evaluation.evaluation import EvaluationReport
    from tier_local.evaluation.intervals import Interval

trained_app = typer.Typer()

_LIBRARY_ENVIRONMENT = {
    # None may look for a model hub.
    "HF_HUB_OFFLINE": "1",
    # torch's threads wait for one another some hundred times for each token. If they do not sleep then, a
    # machine that has other work too needs six times as long. Read when torch is loaded.
    "OMP_WAIT_POLICY": "passive",
}

TaskOption = Annotated[Path, typer.Option(help="The task, task.json.")]
CacheOption = Annotated[Path, typer.Option(help="The folder of base models.")]
ThreadsOption = Annotated[
    int | None, typer.Option(min=1, help="Threads to compute with; without it one for each core.")
]


@trained_app.command()
def evaluate(
    task: TaskOption,
    records: Annotated[
        Path,
        typer.Option(help="Test records, which no model has learnt from, as data check reads them."),
    ],
    model_cache: CacheOption,
    adapter: Annotated[list[str] | None, typer.Option(help="NAME=FILE, once for every adapter.")] = None,
    column: ColumnOption = None,
    medical_set: Annotated[
        MedicalSet | None, typer.Option(help="The records are this published set, not the task's own kind.")
    ] = None,
    limit: Annotated[int | None, typer.Option(min=1, help="Measure only so many, from all over.")] = None,
    written: Annotated[
        int, typer.Option(min=0, help="Of conversations: so many answers are written and compared.")
    ] = 32,
    answers: Annotated[
        int,
        typer.Option(min=0, help="Show so many records with what each model answers: for public ones only."),
    ] = 0,
    threads: ThreadsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Say whether it got better: base model and adapters side by side, with 95 % intervals."""
    from tier_local.cli.jobs import parse_named_files
    from tier_local.data.layouts import load_records
    from tier_local.evaluation.medical_sets import load_benchmark
    from tier_local.runners import commands

    with handle_errors(as_json):
        if medical_set and column:
            raise InvalidInputError("the columns of a --medical-set are known; leave out --column")
        spec = commands.read_spec(task)
        files = parse_named_files(adapter or (), "--adapter", reserved=["base"])
        adapters = {name: commands.load_adapter_tensors(spec, file, name) for name, file in files.items()}
        found = (
            load_benchmark(records, medical_set)
            if medical_set
            else load_records(records, column or (), spec.data)
        )
        folder = _prepare_base_model(spec, model_cache)
        # Late, as in ``commands.genesis``.
        from tier_local.evaluation import evaluation

        amounts = evaluation.EvaluationLimits(max_records=limit, num_generated=written, num_samples=answers)
        with progress_bars() as say:
            report = evaluation.evaluate(spec, folder, adapters, found, amounts, _thread_count(threads), say)
    # By way of text, which has null for what is not finite.
    print_result(json.loads(report.model_dump_json()), _format_report(report), as_json)


@trained_app.command()
def export(
    task: TaskOption,
    adapter: Annotated[Path, typer.Option(help="The trained adapter.")],
    model_cache: CacheOption,
    out: Annotated[Path, typer.Option(help="The folder to write.")],
    base: Annotated[
        str | None,
        typer.Option(
            help="The base model's name where the adapter will be used: a hub's NAME or NAME@REVISION, or a "
            "folder. Of a base model from a hub the task says it."
        ),
    ] = None,
    merged: Annotated[bool, typer.Option(help="Write one whole model instead, which needs no base.")] = False,
    rounds: Annotated[int | None, typer.Option(min=0, help="For the card: rounds behind it.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Write a folder that PEFT or transformers loads on any machine, with template and end token."""
    from tier_local.files import make_output_folder
    from tier_local.runners import commands

    with handle_errors(as_json):
        spec = commands.read_spec(task)
        tensors = commands.load_adapter_tensors(spec, adapter, "adapter")
        name = None if merged else _base_name(spec, base)
        folder = _prepare_base_model(spec, model_cache)
        make_output_folder(out)
        # Late, as in ``commands.genesis``.
        from tier_local.training import export as take_home

        if name is None:
            take_home.export_merged(spec, tensors, folder, rounds, out)
        else:
            take_home.export_adapter(spec, tensors, folder, take_home.BaseModelName(*name), rounds, out)
    print_result({"folder": str(out)}, f"{out / 'README.md'} says how to use it", as_json)


@trained_app.command()
def chat(
    task: TaskOption,
    model_cache: CacheOption,
    adapter: Annotated[Path | None, typer.Option(help="The trained adapter; the base model without.")] = None,
    compare: Annotated[bool, typer.Option(help="Let the base model answer too.")] = False,
    threads: ThreadsOption = None,
) -> None:
    """Ask a model in the terminal, or one question by a pipe: echo Why? | collegium local chat …"""
    from tier_local.runners import commands

    with handle_errors(False):
        spec = commands.read_spec(task)
        tensors = (
            {} if adapter is None else {"adapter": commands.load_adapter_tensors(spec, adapter, "adapter")}
        )
        folder = _prepare_base_model(spec, model_cache)
        # Late, as in ``commands.genesis``.
        from tier_local.evaluation.chat import ChatSession
        from tier_local.evaluation.comparison import BASE, ModelComparison

        models = ModelComparison(spec, spec.data, folder, tensors, _thread_count(threads))
        names = [BASE, *tensors] if compare or not tensors else list(tensors)
        talks = {name: ChatSession(models, name, spec.data) for name in names}
        for question in _read_prompts():
            for name, talk in talks.items():
                if len(talks) > 1:
                    typer.secho(f"{name}: ", bold=True, nl=False)
                talk.send(question, lambda text: typer.echo(sanitize_text(text), nl=False))
                typer.echo()


def _read_prompts() -> Iterator[str]:
    """What is typed, line by line, until an empty line; or all that comes by a pipe as one question."""
    if not sys.stdin.isatty():
        question = sys.stdin.read().strip()
        if not question:
            raise InvalidInputError("there is no question on the standard input")
        yield question
        return
    with suppress(EOFError):
        while question := input("> ").strip():
            yield question


def _base_name(spec: "TaskSpec", said: str | None) -> tuple[str, str | None]:
    """What the base model is called on other machines, and its revision there."""
    if said is not None and Path(said).is_dir():
        return str(Path(said).resolve()), None
    if said is not None:
        name, _, revision = said.partition("@")
        return name, revision or None
    source = spec.base_model.source
    if source.kind != "hub":
        raise InvalidInputError(
            f"other machines do not know the base model {source}: say with --base what it is called there, "
            "or take --merged, which needs no base model"
        )
    return source.name, source.revision


def _prepare_base_model(spec: "TaskSpec", model_cache: Path) -> Path:
    from tier_local.policy.resources import limit_to_free_memory
    from tier_local.training import model_cache as models

    for name, value in _LIBRARY_ENVIRONMENT.items():
        os.environ.setdefault(name, value)
    limit_to_free_memory()
    return models.find(spec.base_model, model_cache)


def _thread_count(said: int | None) -> int:
    """What was said, or torch's own choice: a thread for each core, or ``OMP_NUM_THREADS``."""
    import torch

    return said or torch.get_num_threads()


_HEADINGS = {
    "accuracy": "accuracy",
    "leaderboard_accuracy": "accuracy as the board reads it",
    "loss_nats": "loss (nats)",
    "exact_match": "exact match",
    "chrf": "chrF",
}


def _format_report(report: "EvaluationReport") -> str:
    left_out = f", {report.too_long} left out because they are too long" if report.too_long else ""
    lines = [f"{report.records} records{left_out}; in brackets 95 % intervals"]
    if report.majority_baseline is not None:
        lines.append(f"always the commonest answer: accuracy {report.majority_baseline:.3f}")
    metrics = next(iter(report.models.values()))
    for metric in metrics:
        of_written = f", of {report.generated} written answers" if metric in ("exact_match", "chrf") else ""
        lines.append(f"\n{_HEADINGS[metric]}{of_written}")
        width = max(map(len, report.models))
        for name, figures in report.models.items():
            figure = figures[metric]
            line = f"  {name:{width}}  {_format_interval(figure)}"
            if figure.delta_vs_base is not None:
                line += f"   against base: {_format_interval(figure.delta_vs_base, '+')}"
            lines.append(line)
    for shown in report.samples:
        lines += ["", f"question: {shown.prompt}", f"in the file: {shown.reference}"]
        lines += [f"{name}: {text}" for name, text in shown.completions.items()]
    # Models say what others taught them.
    return sanitize_text("\n".join(lines))


def _format_interval(found: "Interval", sign: str = "") -> str:
    if found.low is None or found.high is None:
        return f"{found.value:{sign}.3f} [too few unlike values]"
    return f"{found.value:{sign}.3f} [{found.low:{sign}.3f}, {found.high:{sign}.3f}]"
