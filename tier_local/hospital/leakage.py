"""``collegium hospital leakage``. It is no operation: it changes nothing, and also runs without a site."""

import os
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TextIO

import typer

from collegium.common.cli.output import CommandResult, bad_input, print_status
from collegium.common.machine.commands import ConfigOption
from contracts.task import TaskSpec
from tier_local.common.compute import ComputeOptions
from tier_local.common.files import DEFAULT_CACHE, USER_CACHE, mmap_copy, read_spec
from tier_local.common.report import ADAPTER_FILE
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.registration import choose_dataset
from tier_local.learning.data.records import TRAINING_FILE, read_records
from tier_local.site.gpu_queue import GpuLease
from tier_local.site.permit import LocalWork, SitePolicy
from tier_local.site.policy.resources import select_permitted_device

if TYPE_CHECKING:
    from tier_local.learning.evaluation.leakage_audit import LeakageAudit


def audit_leakage(
    out: Annotated[Path, typer.Option(help="The HTML report to write.")],
    spec_file: Annotated[Path | None, typer.Option("--spec", help="A task.json.")] = None,
    task: Annotated[
        str | None, typer.Option(help="Otherwise: an offered task's digest. Default: the newest offer.")
    ] = None,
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
    from tier_local.learning.evaluation.leakage_audit import LeakageAudit, render_report, summarize_report

    spec = None if spec_file is None else read_spec(spec_file)
    if initial_adapter is None and spec_file is not None and spec_file.with_name(ADAPTER_FILE).exists():
        initial_adapter = spec_file.with_name(ADAPTER_FILE)
    # Open the caller's files before root switches to the site's user.
    with _open_report(out) as report:
        initial = None if initial_adapter is None else mmap_copy(initial_adapter)
        if data is None:
            hospital = Hospital.open(config)
            spec = spec or (hospital.find_offer(task) if task else next(iter(hospital.list_offers()), None))
        if spec is None:
            raise bad_input("there is no task to audit: give one with --spec")
        if data is None:
            dataset = choose_dataset(hospital.read_policy(), spec, dataset)
            trial = prepare_audit(hospital, spec, dataset, print_status)
            source = f"{hospital.settings.name}, data set {dataset}"
        else:
            records, source = read_records(data / TRAINING_FILE, spec.data), str(data)
            trial = LeakageAudit(
                spec, model_cache, records, ComputeOptions(threads=threads or len(os.sched_getaffinity(0)))
            )
        result = trial.run(initial, rounds, print_status)
        report.truncate(0)
        report.write(render_report(spec, result, source))
    return CommandResult(result.model_dump(mode="json"), f"{summarize_report(result)}\nwrote {out}")


def prepare_audit(
    hospital: Hospital, spec: TaskSpec, dataset: str, progress: Callable[[str], None] = lambda _: None
) -> "LeakageAudit":
    """Set up a leakage audit of a task, approved or not, on a data set without withdrawn records.

    It waits for the site's GPU, and holds it for as long as the result exists.
    """
    from tier_local.learning.evaluation.leakage_audit import LeakageAudit

    hospital.require_plugin(spec)
    policy, site = hospital.read_policy(), hospital.settings.site_file()
    hospital.find_dataset(dataset)
    permit = SitePolicy(site.with_dataset(dataset)).admit(LocalWork("audit", spec))
    with ExitStack() as held:
        lease = held.enter_context(closing(GpuLease()))
        lease.acquire(site.state_folder, site.local_device, policy.resources, permit.check, progress)
        device = select_permitted_device(site.local_device, policy.resources)
        # The attention setting may need the GPUs of workers on other machines.
        compute = replace(site.build_compute_options(device), attn_implementation=None)
        audit = LeakageAudit(spec, site.model_cache, permit.read_raw(), compute)
        weakref.finalize(audit, held.pop_all().close)
    return audit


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
