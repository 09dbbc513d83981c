"""``collegium hospital privacy``: the leakage audit, privacy budget and key for secure aggregation."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TextIO

import typer

from collegium.common.cli.output import CommandGroup, CommandResult, bad_input, print_status
from collegium.common.machine.errors import translate_errors
from collegium.common.machine.token_cli import ConfigOption, audit_command
from tier_local.common.files import DEFAULT_CACHE, USER_CACHE
from tier_local.hospital.cli import HospitalDep, SpecOption, open_hospital, read_spec_option

if TYPE_CHECKING:
    from tier_local.site.policy.privacy_budget import BudgetReport

app = CommandGroup(
    translate_errors, name="privacy", help="Audit what a task leaks, and show the privacy budget."
)


@app.result_command("audit")
def audit(
    out: Annotated[Path, typer.Option(help="The HTML report to write.")],
    spec_file: SpecOption = None,
    initial_adapter: Annotated[
        Path | None, typer.Option(help="Default: adapter.safetensors beside --spec, or else recomputed.")
    ] = None,
    dataset: Annotated[
        str | None, typer.Option(help="The data set. Default: the one that the task is approved for.")
    ] = None,
    rounds: Annotated[int | None, typer.Option(min=1, help="Rounds to train. Default: the task's.")] = None,
    data: Annotated[
        Path | None, typer.Option(help="Without a site: a folder from `collegium check --out`.")
    ] = None,
    model_cache: Annotated[
        Path, typer.Option(help="Folder of base models, for --data.", show_default=USER_CACHE)
    ] = DEFAULT_CACHE,
    threads: Annotated[int | None, typer.Option(min=1, help="CPU threads, for --data. Default: all.")] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Train a throwaway copy of a task's model on your records, attack it, and write a report.

    The attacks are membership inference and the extraction of planted secrets. Nothing is sent, and no
    privacy budget is spent. The result is evidence, not a guarantee.
    """
    from tier_local.common.files import mmap_copy
    from tier_local.common.report import ADAPTER_FILE
    from tier_local.learning.data.records import TRAINING_FILE, read_records
    from tier_local.learning.evaluation.leakage_audit import LeakageAudit, render_report, summarize_report

    spec = read_spec_option(spec_file, config)
    if initial_adapter is None and spec_file is not None and spec_file.with_name(ADAPTER_FILE).exists():
        initial_adapter = spec_file.with_name(ADAPTER_FILE)
    # Open the caller's files before root switches to the site's user.
    with _open_report(out) as report:
        initial = None if initial_adapter is None else mmap_copy(initial_adapter)
        if data is None:
            hospital = open_hospital(config)
            spec = spec or next(iter(hospital.list_offers()), None)
        if spec is None:
            raise bad_input("there is no task to audit: give one with --spec")
        if data is None:
            dataset = hospital.choose_dataset(spec, dataset)
            trial = hospital.prepare_audit(spec, dataset, print_status)
            source = f"{hospital.settings.name}, data set {dataset}"
        else:
            records, source = read_records(data / TRAINING_FILE, spec.data), str(data)
            trial = LeakageAudit(spec, model_cache, records, threads or len(os.sched_getaffinity(0)))
        result = trial.run(initial, rounds, print_status)
        report.truncate(0)
        report.write(render_report(spec, result, source))
    return CommandResult(result.model_dump(mode="json"), f"{summarize_report(result)}\nwrote {out}")


@app.result_command("budget")
def budget(hospital: HospitalDep) -> CommandResult:
    """Show the ε spent by each task and in total."""
    report = hospital.read_privacy_budget()
    return CommandResult(report.model_dump(), "\n".join(_describe_budget(report)))


@app.result_command("recover")
def recover(
    old_state: Annotated[
        Path | None,
        typer.Option(
            readable=False, help="The replaced machine's state folder, readable by the site's user."
        ),
    ] = None,
    assume_spent: Annotated[
        bool, typer.Option("--assume-spent", help="Otherwise: charge each approved task its whole budget.")
    ] = False,
    spec_files: Annotated[
        list[Path] | None,
        typer.Option(
            "--spec", help="With --assume-spent: a task.json that began after the backup. Repeatable."
        ),
    ] = None,
    config: ConfigOption = None,
) -> CommandResult:
    """Bring the privacy budget up to date after a restore, so that private tasks can run again.

    With --assume-spent, it also replaces an egress log that is damaged or was rolled back.
    """
    specs = [spec for file in spec_files or () if (spec := read_spec_option(file, config))]
    hospital = open_hospital(config)
    if assume_spent == (old_state is not None) or (specs and old_state):
        raise bad_input("pass either --old-state, or --assume-spent with any --spec")
    hospital.recover_privacy_budget(old_state, specs)
    audit_command(hospital.file, "recover the privacy budget")
    report = hospital.read_privacy_budget()
    return CommandResult(report.model_dump(), "\n".join(_describe_budget(report)))


@app.result_command("fingerprint")
def fingerprint(hospital: HospitalDep) -> CommandResult:
    """Print this hospital's entry for `peers`, for secure aggregation or a swarm. It is not secret."""
    name = hospital.settings.name
    key = hospital.read_status().key_fingerprint or hospital.settings.read_request_fingerprint()
    return CommandResult({"name": name, "fingerprint": key}, f'"{name}": "{key}"')


@contextmanager
def _open_report(path: Path) -> Iterator[TextIO]:
    """Open a file so that a failure keeps an earlier report, and leaves no empty one."""
    with path.open("a", encoding="utf-8") as file:
        try:
            yield file
        finally:
            if not file.tell():
                # The site's user may not be allowed to delete what root created.
                with suppress(PermissionError):
                    path.unlink()


def _describe_budget(report: "BudgetReport") -> Iterator[str]:
    if report.needs_recovery:
        yield "These values lack the latest charges. Run `collegium hospital privacy recover`."
    if not report.tasks:
        yield "No privacy budget has been spent."
    for task in report.tasks:
        yield (
            f"task {task.digest}: ε {task.epsilon:.2f} of {task.max_epsilon:g} per {task.unit} "
            f"(δ {task.delta:g}); {task.steps_left} steps and {task.votes_left} votes left"
        )
    if total := report.total:
        yield (
            f"all tasks: ε {total.epsilon:.2f} of {total.max_epsilon:g} per {total.unit} (δ {total.delta:g})"
        )
    if report.unprotected_releases:
        yield f"No ε covers the {report.unprotected_releases} results that other tasks sent without noise."
