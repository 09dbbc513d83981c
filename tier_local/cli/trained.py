"""`collegium local evaluate`, `export` and `chat`: commands that use a trained adapter."""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from collegium.cli.output import JsonOption, print_result, print_status, progress_bars
from contracts.sanitize import sanitize_text
from tier_local.cli.common import handle_errors
from tier_local.cli.data import ColumnOption
from tier_local.cli.model import DEFAULT_CACHE, CacheOption
from tier_local.errors import InvalidInputError
from tier_local.evaluation.medical_sets import MedicalSet

if TYPE_CHECKING:
    from contracts.adapter.manifest import Tensors
    from contracts.task import TaskSpec
    from tier_local.data.records import Record
    from tier_local.evaluation.evaluation import EvaluationReport
    from tier_local.evaluation.intervals import Interval
    from tier_local.kinds.module import ModuleKind

trained_app = typer.Typer()

_LIBRARY_ENVIRONMENT = {
    # Keep libraries from contacting the Hugging Face Hub.
    "HF_HUB_OFFLINE": "1",
    # torch's threads synchronize hundreds of times per token, and busy-waiting is six times slower on a
    # loaded machine. OpenMP reads this when torch is imported.
    "OMP_WAIT_POLICY": "passive",
}

TaskOption = Annotated[Path, typer.Option(help="The task spec (task.json).")]
ThreadsOption = Annotated[
    int | None, typer.Option(min=1, help="Number of CPU threads. Default: one per core.")
]


@trained_app.command()
def evaluate(
    task: TaskOption,
    records: Annotated[
        Path,
        typer.Option(help="Test records not used in training, in any format that `data check` reads."),
    ],
    model_cache: CacheOption = DEFAULT_CACHE,
    adapter: Annotated[
        list[str] | None, typer.Option(help="An adapter to evaluate, as NAME=FILE. Repeatable.")
    ] = None,
    column: ColumnOption = None,
    medical_set: Annotated[
        MedicalSet | None, typer.Option(help="Read --records as this public medical benchmark.")
    ] = None,
    limit: Annotated[
        int | None, typer.Option(min=1, help="Evaluate only this many records, spread over the file.")
    ] = None,
    num_generated: Annotated[
        int, typer.Option(min=0, help="For chat data: number of completions to generate and score.")
    ] = 32,
    num_samples: Annotated[
        int,
        typer.Option(min=0, help="Print this many records with each model's completion. Public data only."),
    ] = 0,
    threads: ThreadsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Compare adapters with the base model on test records, with 95% confidence intervals."""
    from contracts.digests import sha256_digest
    from contracts.task.data import ModuleData
    from tier_local.cli.jobs import parse_named_files
    from tier_local.evaluation.medical_sets import load_benchmark
    from tier_local.files import mmap_file
    from tier_local.kinds.language.layouts import load_records
    from tier_local.kinds.registry import load_module_kind
    from tier_local.plugins.store import find_kind_plugin
    from tier_local.runners import commands
    from tier_local.tasks.fields import load_field_records

    with handle_errors(as_json):
        if medical_set and column:
            raise InvalidInputError("--column cannot be combined with --medical-set")
        spec = commands.read_spec(task)
        files = parse_named_files(adapter or (), "--adapter", reserved=["base"])
        adapters = {name: commands.load_adapter_tensors(spec, file, name) for name, file in files.items()}
        if isinstance(spec.data, ModuleData):
            if medical_set or num_samples:
                raise InvalidInputError("--medical-set and --num-samples need a causal language model")
            if spec.data.labels and len(spec.data.labels) == 2:
                print_status(sanitize_text(f"the positive label is {spec.data.labels[1]!r}"))
            kind = load_module_kind(
                spec.data, _prepare_base_model(spec, model_cache), find_kind_plugin(spec, model_cache)
            )
            report = _evaluate_module(
                spec,
                kind,
                adapters,
                load_field_records(kind, records, column or (), print_status),
                limit,
                threads,
            )
        else:
            test_records = (
                load_benchmark(records, medical_set)
                if medical_set
                else load_records(records, column or (), spec.data)
            )
            folder = _prepare_base_model(spec, model_cache)
            assert folder is not None
            # Imported late, so that invalid input is rejected before the slow import of torch.
            from tier_local.evaluation import evaluation

            limits = evaluation.EvaluationLimits(limit, num_generated, num_samples)
            with progress_bars() as on_progress:
                report = evaluation.evaluate(
                    spec, folder, adapters, test_records, limits, _thread_count(threads), on_progress
                )
        digests = {name: sha256_digest(mmap_file(file)) for name, file in files.items()}
    # Round-trip through JSON text, which turns NaN and infinity into null.
    print_result(
        json.loads(report.model_dump_json()) | {"adapter_digests": digests}, _format_report(report), as_json
    )


@trained_app.command()
def export(
    task: TaskOption,
    adapter: Annotated[Path, typer.Option(help="The trained adapter.")],
    out: Annotated[Path, typer.Option(help="Output folder.")],
    model_cache: CacheOption = DEFAULT_CACHE,
    base: Annotated[
        str | None,
        typer.Option(
            help="Where users of the adapter find the base model: a Hugging Face NAME or NAME@REVISION, or a "
            "folder. Default: the task's base model, if it is from Hugging Face."
        ),
    ] = None,
    merged: Annotated[
        bool, typer.Option(help="Merge the adapter into the base model and write the full model.")
    ] = False,
    rounds: Annotated[
        int | None, typer.Option(min=0, help="Number of rounds trained, for the model card.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Export a trained model with its card: for PEFT or Transformers if pretrained, otherwise to ONNX."""
    from contracts.task.data import ModuleData
    from tier_local.files import make_output_folder
    from tier_local.kinds import load_kind
    from tier_local.kinds.base import ExportOptions
    from tier_local.plugins.store import find_kind_plugin
    from tier_local.runners import commands

    with handle_errors(as_json):
        spec = commands.read_spec(task)
        tensors = commands.load_adapter_tensors(spec, adapter, "adapter")
        is_whole = merged or (isinstance(spec.data, ModuleData) and spec.adapter.method == "full")
        name, revision = (None, None) if is_whole else _base_name(spec, base)
        folder = _prepare_base_model(spec, model_cache)
        make_output_folder(out)
        kind = load_kind(spec.data, folder, find_kind_plugin(spec, model_cache))
        kind.export(spec, tensors, ExportOptions(name, revision, rounds), out)
    print_result({"folder": str(out)}, f"exported to {out}; see {out / 'README.md'} for usage", as_json)


@trained_app.command()
def chat(
    task: TaskOption,
    model_cache: CacheOption = DEFAULT_CACHE,
    adapter: Annotated[
        Path | None, typer.Option(help="The trained adapter. Default: the base model alone.")
    ] = None,
    compare: Annotated[bool, typer.Option(help="Also show the base model's completion.")] = False,
    threads: ThreadsOption = None,
) -> None:
    """Chat with a model in the terminal, or pipe one prompt to stdin."""
    from contracts.task.data import ModuleData
    from tier_local.runners import commands

    with handle_errors(False):
        spec = commands.read_spec(task)
        tensors = (
            {} if adapter is None else {"adapter": commands.load_adapter_tensors(spec, adapter, "adapter")}
        )
        folder = _prepare_base_model(spec, model_cache)
        if folder is None or isinstance(spec.data, ModuleData):
            raise InvalidInputError(f"a {spec.data.kind} model cannot chat")
        # Imported late, so that invalid input is rejected before the slow import of torch.
        from tier_local.evaluation.chat import ChatSession
        from tier_local.evaluation.comparison import BASE, ModelComparison

        models = ModelComparison(spec, spec.data, folder, tensors, _thread_count(threads))
        names = [BASE, *tensors] if compare or not tensors else list(tensors)
        sessions = {name: ChatSession(models, name, spec.data) for name in names}
        for prompt in _read_prompts():
            for name, session in sessions.items():
                if len(sessions) > 1:
                    typer.secho(f"{name}: ", bold=True, nl=False)
                session.send(prompt, lambda text: typer.echo(sanitize_text(text), nl=False))
                typer.echo()


def _evaluate_module(
    spec: "TaskSpec",
    kind: "ModuleKind[Any]",
    adapters: "dict[str, Tensors]",
    records: "list[Record]",
    limit: int | None,
    threads: int | None,
) -> "EvaluationReport":
    import torch

    from tier_local.evaluation.evaluation import sample_evenly
    from tier_local.evaluation.modules import evaluate_module

    torch.set_num_threads(_thread_count(threads))
    with progress_bars() as on_progress:
        return evaluate_module(spec, kind, adapters, sample_evenly(records, limit), on_progress)


def _read_prompts() -> Iterator[str]:
    """Yield typed lines until an empty one; if stdin is a pipe, yield all of it as one prompt."""
    if not sys.stdin.isatty():
        prompt = sys.stdin.read().strip()
        if not prompt:
            raise InvalidInputError("the prompt on stdin is empty")
        yield prompt
        return
    with suppress(EOFError):
        while prompt := input("> ").strip():
            yield prompt


def _base_name(spec: "TaskSpec", requested: str | None) -> tuple[str, str | None]:
    """Return the name and revision by which other machines can load the base model."""
    if requested is not None and Path(requested).is_dir():
        return str(Path(requested).resolve()), None
    if requested is not None:
        name, _, revision = requested.partition("@")
        return name, revision or None
    source = spec.base_model.source
    if source.kind != "hub":
        raise InvalidInputError(
            f"other machines cannot find the base model {source}: pass its name there with --base, "
            "or use --merged, which needs no base model"
        )
    return source.name, source.revision


def _prepare_base_model(spec: "TaskSpec", model_cache: Path) -> Path | None:
    from tier_local.models import model_cache as models
    from tier_local.site.policy.resources import limit_to_free_memory

    for name, value in _LIBRARY_ENVIRONMENT.items():
        os.environ.setdefault(name, value)
    limit_to_free_memory()
    return models.find(spec.base_model, model_cache)


def _thread_count(requested: int | None) -> int:
    """Return `requested`, or torch's default: `OMP_NUM_THREADS` or one thread per core."""
    import torch

    return requested or torch.get_num_threads()


_HEADINGS = {
    "accuracy": "accuracy",
    "leaderboard_accuracy": "accuracy (leaderboard method)",
    "loss_nats": "loss (nats)",
    "exact_match": "exact match",
    "chrf": "chrF",
    **{name: name.upper() for name in ("auroc", "auprc", "f1", "rmse", "mae", "mard")},
}


def _format_report(report: "EvaluationReport") -> str:
    skipped = f", {report.too_long} skipped as too long" if report.too_long else ""
    lines = [f"{report.records} records{skipped}; 95% confidence intervals in brackets"]
    if report.majority_baseline is not None:
        lines.append(f"majority baseline: accuracy {report.majority_baseline:.3f}")
    metrics = next(iter(report.models.values()))
    for metric in metrics:
        is_generated = report.generated and metric in ("exact_match", "chrf", "f1")
        suffix = f", over {report.generated} generated completions" if is_generated else ""
        lines.append(f"\n{_HEADINGS.get(metric, metric)}{suffix}")
        width = max(map(len, report.models))
        for name, results in report.models.items():
            result = results[metric]
            line = f"  {name:{width}}  {_format_interval(result)}"
            if result.delta_vs_base is not None:
                line += f"   vs. base: {_format_interval(result.delta_vs_base, '+')}"
            lines.append(line)
    for sample in report.samples:
        lines += ["", f"prompt: {sample.prompt}", f"reference: {sample.reference}"]
        lines += [f"{name}: {text}" for name, text in sample.completions.items()]
    # Completions are untrusted: other parties trained the model, and it could emit terminal escapes.
    return sanitize_text("\n".join(lines))


def _format_interval(interval: "Interval", sign: str = "") -> str:
    if interval.low is None or interval.high is None:
        return f"{interval.value:{sign}.3f} [too few distinct values]"
    return f"{interval.value:{sign}.3f} [{interval.low:{sign}.3f}, {interval.high:{sign}.3f}]"
