"""The `collegium simulate` command."""

import json
import os
import tempfile
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Annotated

import typer

from collegium.cli.output import JsonOption, print_result, print_status, progress_bars
from collegium.system.files import atomic_write
from contracts.errors import ProtocolError
from contracts.protocol.terms import Terms, parse_term_assignments
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from contracts.task.proposal import get_proposal_format
from deploy.simulation.consortium import SimulatedRound, simulate_rounds
from deploy.simulation.data import check_records, find_hospitals, partition_records
from tier_local.cli.common import CacheOption, handle_errors
from tier_local.data.records import TRAINING_FILE
from tier_local.errors import InvalidInputError
from tier_local.files import DEFAULT_CACHE, mmap_copy
from tier_local.messages import JOB_KIND_LABELS, JobKind
from tier_local.report import ADAPTER_FILE, REPORT_FILE
from tier_local.runners.in_process import InProcessNetwork
from tier_local.site.cache import SiteCache
from tier_local.tasks.task import Task

_SIMULATED_TERMS = ("rounds", "proposers", "voters", "tolerance_micronats")

app = typer.Typer(add_completion=False)


@app.command()
def simulate(
    draft: Annotated[Path, typer.Option(help="The task draft, in TOML or JSON.")],
    data: Annotated[
        Path,
        typer.Option(
            help="A folder with train.jsonl and heldout.jsonl to partition, or a tree of NETWORK/HOSPITAL "
            "folders that each have both."
        ),
    ],
    out: Annotated[Path, typer.Option(help="New folder for the task, the trained adapter and the report.")],
    model_cache: CacheOption = DEFAULT_CACHE,
    networks: Annotated[
        int | None, typer.Option(min=2, max=256, help="Networks to partition the data among. Default: 3.")
    ] = None,
    hospitals: Annotated[
        int | None, typer.Option(min=1, max=100, help="Hospitals in each network. Default: 2.")
    ] = None,
    skew: Annotated[
        float | None,
        typer.Option(min=0, max=1, help="Fraction of records partitioned by label or stratum. Default: 0."),
    ] = None,
    term: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=VALUE", help=f"Override one of {', '.join(_SIMULATED_TERMS)}. Repeatable."
        ),
    ] = None,
    threads: Annotated[int | None, typer.Option(min=1, help="CPU threads. Default: all cores.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Run a task for several networks of hospitals in this process, without a chain or daemons.

    Training, compression, voting and aggregation use the same code as a deployed consortium.
    """
    with handle_errors(as_json), tempfile.TemporaryDirectory(prefix="collegium-simulate-") as scratch:
        if out.exists():
            raise InvalidInputError(f"--out {out}: must be a new folder")
        spec = Task.load(draft).spec
        terms = _parse_terms(term or [], spec)
        if (data / TRAINING_FILE).exists():
            sizes = {"networks": networks or 3, "hospitals": hospitals or 2}
            partition_records(
                data, Path(scratch), spec.data, **sizes, skew=skew or 0, seed=spec.training.seed
            )
            folders = find_hospitals(Path(scratch))
        else:
            folders = find_hospitals(data)
            if (networks, hospitals, skew) != (None, None, None):
                raise InvalidInputError(
                    f"{data} is already partitioned: omit --networks, --hospitals and --skew"
                )
        if min(terms.proposers, len(folders)) < (needed := spec.aggregation.min_contributions):
            raise InvalidInputError(f"the rule {spec.aggregation.rule} needs {needed} proposing networks")
        if spec.max_rounds is not None and terms.rounds > spec.max_rounds:
            raise InvalidInputError(f"the task's privacy budget covers only {spec.max_rounds} rounds")
        check_records(folders, spec.data)
        spec = Task.load(draft, model_cache).build(out / "task").spec
        report, lines = _run(spec, terms, folders, model_cache, threads or len(os.sched_getaffinity(0)), out)
    print_result(report, "\n".join(lines), as_json)


def _parse_terms(assignments: list[str], draft: TaskSpec) -> Terms:
    overrides = parse_term_assignments(assignments)
    if unknown := sorted(overrides.keys() - set(_SIMULATED_TERMS)):
        raise InvalidInputError(f"--term {unknown[0]}: a simulation uses only {', '.join(_SIMULATED_TERMS)}")
    try:
        # A draft has no adapter yet. Terms must name one, but only a chain would read it.
        return Terms.parse(draft.default_terms | {"initial_adapter_digest": draft.digest} | overrides)
    except ProtocolError as error:
        raise InvalidInputError(str(error)) from error


def _run(
    spec: TaskSpec,
    terms: Terms,
    folders: Mapping[str, Mapping[str, Path]],
    model_cache: Path,
    threads: int,
    out: Path,
) -> tuple[dict[str, object], list[str]]:
    """Play the rounds, saving the adapter and the report after each; return the report and a summary."""
    parent = read_parent(spec, spec.initial_adapter_digest, mmap_copy(out / "task" / ADAPTER_FILE))
    atomic_write(out / "task.json", spec.canonical_bytes())
    proposal_bytes = get_proposal_format(spec).file_bytes
    rounds: list[dict[str, object]] = []
    report: dict[str, object] = {
        "task_digest": spec.digest,
        "proposal_bytes": proposal_bytes,
        "rounds": rounds,
    }
    cache = SiteCache()
    with progress_bars() as update:

        def show_progress(network: str, kind: JobKind, done: int, total: int) -> None:
            update(f"{network}: {JOB_KIND_LABELS[kind]}", done, total)

        networks = {
            name: InProcessNetwork(spec, sites, model_cache, threads, cache, partial(show_progress, name))
            for name, sites in folders.items()
        }
        for result in simulate_rounds(spec, terms, parent, networks):
            rounds.append(_describe_round(result))
            atomic_write(out / ADAPTER_FILE, result.model.data)
            atomic_write(out / REPORT_FILE, json.dumps(report, indent=2).encode())
            print_status(str(result))
    lines = [
        f"validation loss after round {result.number}: {fmean(result.losses_after_nats.values()):.3f} nats"
    ]
    if len(rounds) < terms.rounds:
        lines.append("stopped early: the validation loss no longer improved enough")
    lines.append(f"a proposal has {proposal_bytes:,} bytes; wrote {out / ADAPTER_FILE}")
    return report, lines


def _describe_round(result: SimulatedRound) -> dict[str, object]:
    return {
        "round": result.number,
        "outcome": result.phase.name.lower(),
        "model_digest": result.model.digest,
        "proposals": {network: standing.name.lower() for network, standing in result.standings.items()},
        "losses_before_nats": result.losses_before_nats,
        "losses_after_nats": result.losses_after_nats,
        "improvement_micronats": result.improvement_micronats,
    }
