"""``python -m deploy.demo``: run the main job on this machine and stop everything again."""

import argparse
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType

from rich.console import Console

from collegium.client.errors import HubError
from collegium.system.files import try_lock
from collegium.system.processes import ProcessTree
from deploy.demo.custom_data import DEMO_MODEL
from deploy.demo.layout import RunLayout
from deploy.demo.networks import BREAKING_COMMAND, POISONING_COMMAND
from deploy.demo.profile import PROFILES, InnerMode
from deploy.demo.report import print_report
from deploy.demo.run import CustomData, DemoOptions, DemoRun
from deploy.demo.supervisor import DemoError

GRACE_S = 5.0
EXIT_DONE, EXIT_FAILED, EXIT_USAGE = 0, 1, 2


class Stopped(BaseException):
    """The launcher was told to stop."""


def main() -> int:
    """Parse the command line, run, report; see ``--help``."""
    arguments = _arguments()
    console = Console(highlight=False)
    for signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(signal_number, _raise_stopped)
    try:
        with _own(arguments.folder) as layout, ProcessTree.create(grace_seconds=GRACE_S) as tree:
            tree.mark_children()
            return _run(arguments, layout, console)
    except (DemoError, HubError) as error:
        console.print(f"[red]failed:[/red] {error}", markup=True, soft_wrap=True)
        return EXIT_FAILED
    except Stopped:
        console.print("stopped; nothing is left running")
        return EXIT_FAILED


def _run(arguments: argparse.Namespace, layout: RunLayout, console: Console) -> int:
    profile = PROFILES[arguments.profile]
    inner_commands: dict[str, tuple[str, ...]] = {}
    if arguments.poison:
        inner_commands[profile.networks[-1]] = POISONING_COMMAND
    if arguments.money:
        # There shall be a fine to see. All are drawn, so that the network at fault is among them.
        inner_commands[profile.networks[-2]] = BREAKING_COMMAND
        seats = len(profile.networks)
        profile = profile.with_terms(proposers=seats, voters=seats, notice_s=profile.terms["appeal_s"])
    options = DemoOptions(
        seed=arguments.seed,
        inner=InnerMode(arguments.inner),
        money=arguments.money,
        inner_commands=inner_commands,
        baselines=arguments.baselines,
        model_cache=arguments.model_cache.resolve(),
        own=None
        if arguments.data is None
        else CustomData(arguments.data, tuple(arguments.column), arguments.model or DEMO_MODEL),
    )
    job = DemoRun(profile, layout, options, console)
    try:
        report = job.run()
        print_report(report, console)
        job.say_what_to_do_next(report)
        if arguments.keep:
            job.say_where_the_dashboard_is()
            console.print("everything stays up for looking around; Ctrl-C stops it")
            with suppress(Stopped):
                job.stay()
    finally:
        job.stop()
    return EXIT_DONE if report.verified else EXIT_FAILED


@contextmanager
def _own(folder: Path) -> Iterator[RunLayout]:
    """An empty run folder that no other launcher uses meanwhile; what an earlier run left is removed."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_name(f".{folder.name}.lock").open("w") as lock:
        if not try_lock(lock):
            raise DemoError(f"another run uses {folder}; stop it or choose another folder")
        layout = RunLayout(folder.resolve())
        if folder.exists() and not _is_run_folder(layout):
            raise DemoError(
                f"{folder} was not made by this launcher, and a run replaces its folder: remove it yourself, "
                "or choose another folder"
            )
        shutil.rmtree(folder, ignore_errors=True)
        layout.make()
        yield layout


def _is_run_folder(layout: RunLayout) -> bool:
    return layout.marker.is_file() or not any(layout.folder.iterdir())


def _raise_stopped(signal_number: int, frame: FrameType | None) -> None:
    raise Stopped


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m deploy.demo",
        description="Run three federated rounds of four hospital networks on this machine.",
    )
    parser.add_argument("--folder", type=Path, default=Path("var/demo"), help="where everything is kept")
    parser.add_argument("--model-cache", type=Path, default=Path("var/models"), help="converted base models")
    parser.add_argument(
        "--profile", choices=sorted(PROFILES), default="demo", help="real or tiny model and data"
    )
    parser.add_argument(
        "--data", type=Path, help="your own records: JSON, CSV or Parquet, dealt to the hospitals"
    )
    parser.add_argument(
        "--column", action="append", default=[], metavar="WHAT=NAME", help="a column of --data by its name"
    )
    parser.add_argument(
        "--model",
        help="the base model for --data: a folder, package:NAME or hub:NAME; else the demo's",
    )
    parser.add_argument("--seed", type=int, default=1, help="seed of the split of the data")
    parser.add_argument(
        "--inner",
        choices=[str(inner) for inner in InnerMode],
        default=str(InnerMode.SIMULATOR),
        help="run inner rounds in NVFlare's simulator, or in federations that are deployed for the run",
    )
    parser.add_argument("--poison", action="store_true", help="one network attacks")
    parser.add_argument("--money", action="store_true", help="with pool, collateral, a fault and payout")
    parser.add_argument("--baselines", action="store_true", help="also train every network alone")
    parser.add_argument("--keep", action="store_true", help="leave everything up at the end")
    arguments = parser.parse_args()
    if arguments.data is None and (arguments.model or arguments.column):
        parser.error("a model or a column needs --data (make demo DATA=file)")
    return arguments


if __name__ == "__main__":
    sys.exit(main())
