"""`collegium demo`: run a whole consortium on this machine, or reopen a finished run."""

import os
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from collegium.common.cli.output import CommandError, bad_input, exit_on_error, print_status
from collegium.common.hub_errors import HubError
from collegium.common.system.files import try_lock
from collegium.common.system.supervisor import SignalWaiter
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import PROFILES, ProfileName
from deploy.hub.builtin_chain.anvil import ensure_anvil
from tier_local.cli.common import translate_local_errors

if TYPE_CHECKING:
    from contracts.task import TaskSpec
    from deploy.consortium.deployed.hub import LocalHub
    from tier_local.hospital.hospital import Hospital

DEFAULT_FOLDER = Path("var/demo")
_DATA, _VARIATIONS, _EXISTING = "Your own model and data", "Variations", "An existing run"

app = typer.Typer(add_completion=False)


@app.command()
@exit_on_error()
def demo(
    out: Annotated[
        Path, typer.Option(help="Folder for the run's files. An earlier run in it is deleted.")
    ] = DEFAULT_FOLDER,
    model_cache: Annotated[Path, typer.Option(help="Folder for base models.")] = Path("var/models"),
    profile: Annotated[
        ProfileName, typer.Option(help="demo: SmolLM2 on ICD-10 codes. tiny: one round of a random model.")
    ] = "demo",
    seed: Annotated[int, typer.Option(help="Seed for partitioning the data.")] = 1,
    keep: Annotated[bool, typer.Option("--keep", help="Keep everything running until Ctrl-C.")] = False,
    data: Annotated[
        Path | None,
        typer.Option(help="A JSON, CSV or Parquet file to split among the hospitals.", rich_help_panel=_DATA),
    ] = None,
    column: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ROLE=NAME", help="Name a column of --data, as in prompt=Frage.", rich_help_panel=_DATA
        ),
    ] = None,
    one_row_per_person: Annotated[
        bool,
        typer.Option(
            "--one-row-per-person",
            help="State that no person has two rows, if --data has no patient column.",
            rich_help_panel=_DATA,
        ),
    ] = False,
    model: Annotated[
        str | None,
        typer.Option(
            help="Base model for --data: a folder, package:NAME or hub:NAME.", rich_help_panel=_DATA
        ),
    ] = None,
    malicious: Annotated[
        bool,
        typer.Option(
            "--malicious", help="One network poisons its updates and votes.", rich_help_panel=_VARIATIONS
        ),
    ] = False,
    money: Annotated[
        bool,
        typer.Option(
            "--money", help="Add a reward pool, collateral and a fine.", rich_help_panel=_VARIATIONS
        ),
    ] = False,
    baselines: Annotated[
        bool,
        typer.Option(
            "--baselines", help="Also train each network alone, and centrally.", rich_help_panel=_VARIATIONS
        ),
    ] = False,
    private: Annotated[
        bool,
        typer.Option(
            "--private", help="Use differential privacy and secure aggregation.", rich_help_panel=_VARIATIONS
        ),
    ] = False,
    proxy: Annotated[
        bool,
        typer.Option(
            "--proxy", help="Connect the nodes through nginx, as in production.", rich_help_panel=_VARIATIONS
        ),
    ] = False,
    reopen: Annotated[
        bool,
        typer.Option(
            "--reopen",
            help="Restart a finished run's chain and hub, and print a dashboard link.",
            rich_help_panel=_EXISTING,
        ),
    ] = False,
    approve_task: Annotated[
        str | None,
        typer.Option(
            metavar="SPEC_DIGEST",
            help="Approve another of the hub's tasks at all hospitals of a run started with --keep.",
            rich_help_panel=_EXISTING,
        ),
    ] = None,
) -> None:
    """Run a whole consortium on this machine: four hospital networks, a hub and a chain.

    The networks fine-tune a model together. Every round is then verified, and the adapter is exported.
    The first run needs npm, with which it installs the chain.
    """
    if data is None and (model or column or one_row_per_person):
        raise bad_input(
            "--model, --column and --one-row-per-person need --data (with make: DATA=file)", "bad_usage"
        )
    if private and (data or baselines):
        raise bad_input("--private works with neither --data nor --baselines", "bad_usage")
    ensure_anvil()
    if approve_task is not None:
        with translate_local_errors():
            typer.echo(approve_at_all_hospitals(RunLayout(out), approve_task))
        return
    if reopen:
        _reopen(out)
        return

    # OpenMP reads this when PyTorch is imported. Spinning threads would take the cores from the hospitals.
    os.environ.setdefault("OMP_WAIT_POLICY", "passive")
    os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")

    from deploy.consortium.deployed.consortium import LocalDeployment
    from deploy.consortium.deployed.report import DeploymentReport
    from deploy.consortium.partition import name_networks
    from deploy.consortium.poison import BREAKING_BACKEND, POISONING_BACKEND
    from deploy.demo.run import DEMO_MODEL, DemoOptions, run_demo
    from tier_local.learning.data.layout import parse_assignments

    chosen = PROFILES[profile].with_privacy() if private else PROFILES[profile]
    chosen.require_memory()
    if data is not None:
        chosen = replace(chosen, networks=name_networks(len(chosen.networks)))
    inner_backends: dict[str, str] = {}
    if malicious:
        inner_backends[chosen.networks[-1]] = POISONING_BACKEND
    if money:
        # To show a fine, one network submits a broken adapter. All networks propose, so that it is drawn.
        inner_backends[chosen.networks[-2]] = BREAKING_BACKEND
        seats = len(chosen.networks)
        chosen = chosen.with_terms(proposers=seats, voters=seats, notice_s=chosen.terms["appeal_s"])
    with translate_local_errors():
        columns = parse_assignments(column or (), "--column")
    options = DemoOptions(
        model_cache.resolve(), seed, baselines, data, columns, model or DEMO_MODEL, one_row_per_person
    )
    with (
        translate_local_errors(),
        new_run_folder(out) as layout,
        _managed_processes(),
        closing(LocalDeployment(layout, money, proxy, inner_backends)) as deployment,
    ):
        run = run_demo(chosen, options, deployment)
        typer.echo(f"{run.learning_curve}\n")
        if (validation := run.validation) and validation.overall.metrics:
            typer.echo(f"The final model, validated at the hospitals:\n{validation}\n")
        typer.echo(DeploymentReport.load(layout.report))
        if private:
            typer.echo(_describe_privacy_spent(layout))
        typer.echo(f"Adapter (PEFT): {layout.result}")
        typer.echo(f"Learning curve: {layout.learning_curve}")
        typer.echo(f"Report: {layout.report}")
        if keep:
            _serve_until_interrupted(deployment.hub)
    location = () if out == DEFAULT_FOLDER else ("--out", str(layout.folder))
    typer.echo(f"To reopen the dashboard: {_format_command('demo', '--reopen', *location)}")


@contextmanager
def new_run_folder(folder: Path) -> Iterator[RunLayout]:
    """Lock a folder and set it up for a new run, deleting an earlier run in it.

    Raises:
        CommandError: Another run is using the folder, or it holds files that the demo did not create.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    with _lock_folder(folder):
        layout = RunLayout(folder.resolve())
        if folder.exists() and not layout.marker.is_file() and any(folder.iterdir()):
            raise bad_input(
                f"{folder} was not created by the demo, which would delete it: choose another --out, or "
                "remove it yourself",
                "foreign_folder",
            )
        shutil.rmtree(folder, ignore_errors=True)
        layout.make()
        layout.marker.write_text("Created by `collegium demo`. The next run deletes this folder.\n")
        yield layout


def _load_hospitals(layout: RunLayout) -> "list[Hospital]":
    from tier_local.hospital.hospital import Hospital

    files = layout.folder.glob(str(layout.hospital_settings("*", "*").relative_to(layout.folder)))
    return [Hospital.load(file) for file in files]


def _describe_privacy_spent(layout: RunLayout) -> str:
    budgets = [each for hospital in _load_hospitals(layout) for each in hospital.read_privacy_budget().tasks]
    most = max(budgets, key=lambda each: each.epsilon)
    return (
        f"The {len(budgets)} hospitals that trained each spent at most ε = {most.epsilon:.2f} "
        f"of {most.max_epsilon:g} per {most.unit}. Their servers saw only sums."
    )


def _reopen(folder: Path) -> None:
    from deploy.consortium.deployed.hub import LocalHub
    from deploy.consortium.deployed.services import HubAddresses

    layout = RunLayout(folder.resolve())
    if not (layout.report.is_file() and layout.ports.is_file()):
        raise bad_input(f"{folder} holds no finished run: run the demo first, or pass its --out", "no_run")
    with _lock_folder(folder), _managed_processes():
        print_status("Restarting the chain and the hub")
        with closing(LocalHub(layout, HubAddresses.load(layout.ports))) as hub:
            hub.reopen()
            _serve_until_interrupted(hub)


def approve_at_all_hospitals(layout: RunLayout, spec_digest: str) -> str:
    """Approve one of the hub's tasks at every hospital of a run, and say what they agreed to."""
    from tier_local.site.simulated import ApprovalOptions, approve_simulated_task, describe_simulated_consent
    from tier_local.site.weights import is_own_start

    if not (hospitals := _load_hospitals(layout)):
        raise bad_input(f"{layout.folder} has no hospitals: pass a run's folder as --out", "no_run")
    spec, rounds = _fetch_task(layout, spec_digest)
    # A task that was drafted at the hub can continue an earlier model.
    is_own = is_own_start(hospitals[0].settings.site_file(), spec)
    options = ApprovalOptions(min_rounds=rounds, accepts_initial_adapter=not is_own)
    for hospital in hospitals:
        approve_simulated_task(hospital.settings.policy_file, spec, options)
    return describe_simulated_consent(hospitals[0].read_policy(), spec)


def _fetch_task(layout: RunLayout, spec_digest: str) -> "tuple[TaskSpec, int]":
    """Return a spec, and the rounds of all tasks that have it, because they share one grant."""
    from deploy.consortium.deployed.hub import LocalHub
    from deploy.consortium.deployed.services import HubAddresses
    from tier_local.common.files import read_spec

    hub = LocalHub(layout, HubAddresses.load(layout.ports))
    with closing(hub), tempfile.TemporaryDirectory() as folder:
        rounds = [task.terms.rounds for task in hub.client.tasks() if task.terms.spec_digest == spec_digest]
        if not rounds:
            raise bad_input(
                f"no task has the spec {spec_digest}: have the council create it first", "no_task"
            )
        hub.client.download(spec_digest, file := Path(folder, "task.json"))
        return read_spec(file), sum(rounds)


@contextmanager
def _lock_folder(folder: Path) -> Iterator[None]:
    with folder.with_name(f".{folder.name}.lock").open("w") as lock:
        if not try_lock(lock):
            raise CommandError(
                f"another run is using {folder}: stop it, or choose another --out", code="folder_in_use"
            )
        yield


@contextmanager
def _managed_processes() -> Iterator[None]:
    """Stop all descendant processes on exit, and turn stop signals and hub errors into ``CommandError``."""
    from deploy.consortium.deployed.supervisor import contain_processes

    for signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signal_number, signal.default_int_handler)
    try:
        with contain_processes():
            yield
    except HubError as error:
        raise CommandError(str(error), code=error.code) from error
    except KeyboardInterrupt:
        raise CommandError("interrupted; all processes were stopped", code="interrupted") from None


def _serve_until_interrupted(hub: "LocalHub") -> None:
    typer.echo(f"To verify the task yourself: {_format_command(*hub.verify_arguments(1))}")
    typer.echo(hub.sign_in_instructions())
    # From here on a signal only sets a flag, so that it cannot interrupt the shutdown.
    signals = SignalWaiter()
    print_status("The chain and the hub are running. Press Ctrl-C to stop.")
    hub.serve(signals)


def _format_command(*arguments: str) -> str:
    """Return a ``collegium`` command line that works without activating the virtual environment."""
    return shlex.join([str(Path(sys.executable).with_name("collegium")), *arguments])
