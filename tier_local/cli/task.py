"""`collegium draft` and `collegium check`: write a task for sample data, and check data against a task."""

import os
import secrets
import shlex
import sys
from pathlib import Path
from typing import Annotated

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, print_status
from contracts.protocol.terms import DEFAULT_ROUNDS
from contracts.task.base_model import Precision
from tier_local.cli.common import (
    CacheOption,
    ColumnOption,
    DataArgument,
    MappingOption,
    TaskArgument,
    translate_local_errors,
)
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import DEFAULT_CACHE

draft_app, check_app = CommandGroup(translate_local_errors), CommandGroup(translate_local_errors)


@draft_app.result_command("draft")
def draft(
    data: DataArgument,
    model: Annotated[
        str | None, typer.Option(help="A Hugging Face name, a model's folder, package:NAME or folder:NAME.")
    ] = None,
    kind: Annotated[
        str | None, typer.Option(help="Such as tabular-classification. Omit it for a causal language model.")
    ] = None,
    column: ColumnOption = None,
    rounds: Annotated[int, typer.Option(min=1, help="Rounds to train for.")] = DEFAULT_ROUNDS,
    out: Annotated[Path, typer.Option(help="New .toml file for the draft.")] = Path("task.toml"),
    system: Annotated[
        str | None, typer.Option(help="A language model's instruction, such as 'Summarize the question.'")
    ] = None,
    precision: Annotated[
        Precision | None, typer.Option(help="That of the base model's weights. Default: by its size.")
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=VALUE",
            help="Set an option of --kind, or a language model's max_tokens, too_long, image_size or "
            "window. Repeatable.",
        ),
    ] = None,
    dictionary: Annotated[
        Path | None,
        typer.Option(help="A TOML file with keys of the data dictionary, which replace the guesses."),
    ] = None,
    positive_label: Annotated[
        str | None, typer.Option(help="Of two labels, the one whose risk is predicted.")
    ] = None,
    subgroup: Annotated[
        list[str] | None,
        typer.Option(
            metavar="COLUMN[=A,B]",
            help="Validate by a column's categories (sex, sex=F,M) or cut points (age=65,80). Repeatable.",
        ),
    ] = None,
    one_row_per_person: Annotated[
        bool,
        typer.Option(
            "--one-row-per-person", help="State that no person has two rows, if there is no patient column."
        ),
    ] = False,
    invented: Annotated[
        bool,
        typer.Option("--invented", help="The rows describe nobody: five suffice, and any value is copied."),
    ] = False,
    patients: Annotated[
        int | None,
        typer.Option(help="The patients of all hospitals together, if DATA is only a sample of them."),
    ] = None,
    private: Annotated[
        bool | None,
        typer.Option(
            "--private/--no-private",
            help="Train with differential privacy. Default: yes. "
            "Without it, each hospital has to waive it for its data set.",
        ),
    ] = None,
    epsilon: Annotated[
        float | None, typer.Option(help="The ε of differential privacy. Implies --private. Default: 8.")
    ] = None,
    delta: Annotated[
        float | None, typer.Option(help="Its δ. Default: 1e-6, or less for a large hospital_size.")
    ] = None,
    secure_aggregation: Annotated[
        bool, typer.Option("--secure-aggregation", help="Show each network's server only sums.")
    ] = False,
    probes: Annotated[
        Path | None,
        typer.Option(help="Public or synthetic records on which voters score. Every network gets them."),
    ] = None,
    public_sample: Annotated[
        bool,
        typer.Option("--public-sample", help="The data is public or synthetic: take the probes from it."),
    ] = False,
    robust: Annotated[
        bool, typer.Option("--robust", help="Leave outlying proposals out. Only for similar networks.")
    ] = False,
    blocks: Annotated[
        int | None, typer.Option(help="Adapt only this many top blocks of a language model, which is faster.")
    ] = None,
    freeze_a: Annotated[
        bool,
        typer.Option("--freeze-a", help="Train only LoRA's B in the last layer, as private classifiers do."),
    ] = False,
    public_texts: Annotated[
        Path | None,
        typer.Option(help="Texts (.txt) or records (.jsonl) to fit LoRA's A to. Never use patients' data."),
    ] = None,
    start_from: Annotated[
        Path | None,
        typer.Option(help="A PEFT folder or a run to continue from. Every network gets its weights."),
    ] = None,
    flockit: Annotated[
        Path | None, typer.Option(help="Take the model and the settings from FLockit's conf.yaml.")
    ] = None,
    plugin: Annotated[
        Path | None, typer.Option(help="A wheel or project with --kind or --trainer. It is installed.")
    ] = None,
    trainer: Annotated[str, typer.Option(help="The name of the plugin's trainer.")] = "builtin",
    script: Annotated[
        Path | None,
        typer.Option(
            help="A script for NVFlare, FLock or Flower that trains instead. Its folder is packaged."
        ),
    ] = None,
    script_args: Annotated[
        str, typer.Option(help="The arguments of --script or --trainer, such as '--data={records}'.")
    ] = "",
    model_cache: CacheOption = DEFAULT_CACHE,
) -> CommandResult:
    """Write a task whose settings suit a model and a sample of data. It remembers the columns.

    Prints every value that it copied from the data, because every network can read them.
    """
    from tier_local.learning.data.cells import parse_cell
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.tasks import drafting

    if out.suffix.lower() != ".toml" or out.exists():
        raise InvalidInputError(f"--out {out}: must be a new file whose name ends in .toml")
    groups = parse_assignments([each if "=" in each else f"{each}=" for each in subgroup or ()], "--subgroup")
    task = drafting.draft(
        data,
        model,
        kind=kind,
        rounds=rounds,
        system=system,
        precision=precision,
        options={key: parse_cell(value) for key, value in parse_assignments(option, "--option").items()},
        dictionary=dictionary,
        positive_label=positive_label,
        subgroups={name: _parse_groups(text) for name, text in groups.items()},
        one_row_per_person=one_row_per_person,
        invented=invented,
        patients=patients,
        private=private,
        epsilon=epsilon,
        delta=delta,
        secure_aggregation=secure_aggregation,
        probes=probes,
        public_sample=public_sample,
        robust=robust,
        blocks=blocks,
        freeze_a=freeze_a,
        public_texts=public_texts,
        start_from=start_from,
        flockit=flockit,
        plugin=plugin,
        trainer=trainer,
        script=script,
        script_args=script_args,
        model_cache=model_cache,
        warn=print_status,
        columns=parse_assignments(column, "--column"),
    )
    task.save(out)
    tolerated, fault_tolerance = task.spec.assess_fault_tolerance(task.terms)
    cache = [] if model_cache == DEFAULT_CACHE else ["--model-cache", str(model_cache)]
    arguments = shlex.join([str(out), *(["DATA"] if invented else map(str, data)), *cache])
    text = f"wrote {out}; review it, then run: collegium simulate {arguments}"
    return CommandResult(
        {
            "task": str(out),
            "copied_values": task.copied_values,
            "needs_waiver": not task.spec.has_noisy_updates,
            "tolerated_dishonest": tolerated,
        },
        f"{fault_tolerance}\n{text}",
    )


@check_app.result_command("check")
def check(
    task: TaskArgument,
    data: DataArgument,
    column: ColumnOption = None,
    mapping: MappingOption = None,
    show: Annotated[
        int | None,
        typer.Option(min=1, help="Preview the real record at this line instead of a synthetic one."),
    ] = None,
    out: Annotated[
        Path | None, typer.Option(help="Folder for a hospital's train.jsonl, heldout.jsonl and test.jsonl.")
    ] = None,
    validates_only: Annotated[
        bool, typer.Option("--validates-only", help="Let --out write records that are too few to train on.")
    ] = False,
    presidio: Annotated[
        str | None,
        typer.Option(
            metavar="SPACY_MODEL", help="Also look for names and places; needs collegium[presidio]."
        ),
    ] = None,
    model_cache: CacheOption = DEFAULT_CACHE,
) -> CommandResult:
    """Count the usable records, explain the rejected ones, and preview one training example.

    No real record is printed unless you request one with --show.
    """
    from tier_local.learning.data.identifiers import load_detector
    from tier_local.learning.data.layout import parse_assignments
    from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE
    from tier_local.learning.tasks.check import preview_record, write_split
    from tier_local.learning.tasks.check_report import format_check_report
    from tier_local.learning.tasks.task import Task

    if out is not None and os.path.exists(out / TEST_FILE) and not os.path.exists(out / HELDOUT_FILE):
        raise InvalidInputError(f"--out would replace your {out / TEST_FILE}; choose another folder")
    detector, loaded = load_detector(presidio, print_status), Task.load(task, model_cache)
    tolerated, fault_tolerance = loaded.spec.assess_fault_tolerance(loaded.terms)
    checked = loaded.check(data, parse_assignments(column, "--column"), _print_progress, mapping=mapping)
    record, split = preview_record(loaded.load_kind(), checked, show), None
    if out is not None:
        # A private task groups records by patient. Only a site has a key for hashing their identifiers.
        patients = checked.patients if loaded.spec.isolates_patients else []
        pseudonyms = {each: secrets.token_bytes(16) for each in patients}
        split = write_split(
            checked,
            out,
            [pseudonyms[each] for each in patients],
            isolates_patients=loaded.spec.isolates_patients,
            allow_empty=validates_only,
        )
    text = format_check_report(report := checked.summarize(split, detector))
    text += f"\n{fault_tolerance}"
    if record is not None:
        title = "a synthetic record" if show is None else f"the record at {show}"
        text += f"\n{title}; the loss is computed on the text between ⟦ and ⟧:\n\n{record}\n"
    return CommandResult(report | {"shown": record, "tolerated_dishonest": tolerated}, text)


def _parse_groups(text: str) -> list[float] | list[str]:
    """Return cut points if all parts are numbers, and otherwise categories."""
    parts = [part.strip() for part in text.split(",")] if text else []
    try:
        return list(map(float, parts))
    except ValueError:
        return parts


def _print_progress(records: int) -> None:
    """Update a one-line counter on stderr if it is a terminal."""
    if sys.stderr.isatty():
        typer.echo(f"{records} records\r", nl=False, err=True)
