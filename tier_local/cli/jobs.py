"""Commands that run a job across a network's hospitals, or operate the network's NVFlare server.

Operators reach `node_app` under `collegium node`. `app` is internal: other packages and the tests start it as
`python -m tier_local COMMAND`.
"""

import logging
import os
import re
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import StrEnum
from functools import partial, wraps
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated, ParamSpec

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import fail, progress_bars
from collegium.system.privileges import (
    InstallationUnreadableError,
    UnsafePathError,
    become_owner,
    require_root_only,
)
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    PolicyRefusalError,
    SiteRefusalError,
)

if TYPE_CHECKING:
    from contracts.job import Job, JobFiles, JobKind
    from tier_local.network import Network

DEFAULT_JOB_SECONDS = 3600.0
"""Time limit of a job for which no deadline is given."""

_ADAPTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._\-]{0,63}")
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT)

Parameters = ParamSpec("Parameters")

# `_job_command` checks these paths itself, so that root is also protected under `python -m tier_local`.
_path_option = partial(typer.Option, readable=False)

SpecOption = Annotated[Path, _path_option(help="The task spec (task.json).")]
NetworkOption = Annotated[Path, _path_option(help="The file that lists the hospitals: JSON, or node.toml.")]
ParentOption = Annotated[Path, _path_option(help="The adapter that the round starts from.")]
OutOption = Annotated[Path, _path_option(help="Output folder.")]
RoundOption = Annotated[
    int, typer.Option("--round", help="Position in the learning rate schedule: rounds played + 1.")
]
DeadlineOption = Annotated[
    float | None, typer.Option(help="Unix time by which the job must finish. Default: in one hour.")
]
PolicyDigestOption = Annotated[
    str | None,
    typer.Option(metavar="DIGEST", help="Digest of the network policy in the task's on-chain approval."),
]
PurposeOption = Annotated[
    str | None, typer.Option(help="Idempotency key: a deployed federation runs only one job for each key.")
]
ExitWithParentOption = Annotated[
    int | None, typer.Option(metavar="PID", hidden=True, help="Exit when this parent process exits.")
]


class _Stopped(BaseException):
    """A stop signal arrived. Not an `Exception`, so that no handler mistakes it for a job failure."""

    def __init__(self, signal_number: int) -> None:
        super().__init__()
        self.signal_number = signal_number


def _job_command(command: Callable[Parameters, None]) -> Callable[Parameters, None]:
    """Add root's path check, clean-up on stop signals, and `failure.json` on errors to a command."""

    @wraps(command)
    def run(*arguments: Parameters.args, **options: Parameters.kwargs) -> None:
        paths = {name: value for name, value in options.items() if isinstance(value, Path)}
        try:
            for name, path in paths.items():
                # `serve` switches to the owner of the kit instead.
                if name != "kit":
                    require_root_only(path, recursive=True)
        except UnsafePathError as error:
            # Write no failure report: its folder may be the unsafe path.
            fail(ExitCode.BAD_INPUT, str(error), as_json=False)
        for signal_number in _STOP_SIGNALS:
            signal.signal(signal_number, _stop)
        try:
            command(*arguments, **options)
        except InnerRoundError as error:
            _write_failure(paths.get("out"), error)
            fail(error.exit_code, str(error), as_json=False)
        except OSError as error:
            failure = JobFailedError(f"this machine: {error.strerror or type(error).__name__}")
            _write_failure(paths.get("out"), failure)
            logging.getLogger("collegium.inner").exception("%s", failure)
            raise typer.Exit(failure.exit_code) from error
        except _Stopped as stopped:
            # Clean-up is done. Die from the signal, so that the caller sees it in the exit status.
            signal.signal(stopped.signal_number, signal.SIG_DFL)
            os.kill(os.getpid(), stopped.signal_number)

    return run


@_job_command
def train(
    spec: SpecOption,
    network: NetworkOption,
    parent: ParentOption,
    out: OutOption,
    round_number: RoundOption = 1,
    deadline_unix_s: DeadlineOption = None,
    policy_digest: PolicyDigestOption = None,
    purpose: PurposeOption = None,
) -> None:
    """Train one round across a network's hospitals; write adapter.safetensors and report.json."""
    from tier_local.runners import commands

    job = _read_job(
        "train",
        spec,
        network,
        parent,
        {},
        round_number=round_number,
        deadline_unix_s=deadline_unix_s,
        policy_digest=policy_digest,
        purpose=purpose,
    )
    with _show_progress(out):
        report = commands.train(*job, out.resolve())
    first, last = (
        "?" if loss is None else f"{loss:.3f}" for loss in (report.first_loss_nats, report.last_loss_nats)
    )
    typer.echo(f"{out}: trained in {report.seconds:.0f} s, loss {first} to {last} nats")


@_job_command
def evaluate(
    spec: SpecOption,
    network: NetworkOption,
    parent: ParentOption,
    candidate: Annotated[
        list[str], typer.Option(metavar="NAME=FILE", help="An adapter to evaluate. Repeatable.")
    ],
    out: OutOption,
    round_number: RoundOption = 1,
    deadline_unix_s: DeadlineOption = None,
    policy_digest: PolicyDigestOption = None,
    purpose: PurposeOption = None,
) -> None:
    """Evaluate adapters on the hospitals' held-out records, as a voter does; write report.json."""
    from contracts.job import PARENT
    from tier_local.runners import commands

    candidates = parse_named_files(candidate, "--candidate", reserved=[PARENT])
    job = _read_job(
        "evaluate",
        spec,
        network,
        parent,
        candidates,
        round_number=round_number,
        deadline_unix_s=deadline_unix_s,
        policy_digest=policy_digest,
        purpose=purpose,
    )
    with _show_progress(out):
        commands.evaluate(*job, out.resolve())


@_job_command
def cross_evaluate(
    spec: SpecOption,
    network: NetworkOption,
    adapter: Annotated[list[str], typer.Option(metavar="NAME=FILE", help="A model to evaluate. Repeatable.")],
    out: OutOption,
    timeout_s: Annotated[float, typer.Option(min=1, help="Time limit.")] = DEFAULT_JOB_SECONDS,
) -> None:
    """Evaluate models at each hospital that consents; print the site × model matrix and write report.json."""
    from rich.console import Console
    from rich.table import Table

    from contracts.job import PARENT
    from tier_local.network import Network
    from tier_local.runners import commands

    models = parse_named_files(adapter, "--adapter", reserved=[PARENT])
    with _show_progress(out):
        report = commands.cross_evaluate(
            Network.read(network), commands.read_spec(spec), models, out.resolve(), timeout_s
        )
    table = Table("Site", "Records", *models, "Left out", title="Held-out loss", box=None)
    for site, row in report.sites.items():
        losses = ("-" if loss is None else f"{loss:.3f}" for loss in row.losses_nats.values())
        table.add_row(
            site, str(row.records), *losses, f"policy rule {row.rule}" if row.rule else row.left_out
        )
    Console(highlight=False).print(table)


class FlockScore(StrEnum):
    """The metric that a FLock task expects in the field `accuracy`."""

    LOSS = "loss"
    NEGATIVE_LOSS = "negative-loss"


@_job_command
def flock(
    spec: SpecOption,
    network: NetworkOption,
    initial_adapter: Annotated[Path, _path_option(help="The adapter for calls without parameters.")],
    out: Annotated[Path, _path_option(help="Folder for the round counter and the latest result.")],
    score: Annotated[FlockScore, typer.Option(help="What `evaluate` returns as accuracy.")],
    port: Annotated[int, typer.Option(min=1, max=65535, help="The port on 127.0.0.1.")] = 5000,
    timeout_s: Annotated[float, typer.Option(min=1, help="Time limit of a call.")] = DEFAULT_JOB_SECONDS,
) -> None:
    """Serve FLock's model protocol, so that a FLock client sees this network as one participant."""
    from tier_local.flock.participant import Participant
    from tier_local.flock.server import serve_calls

    sign = 1 if score is FlockScore.LOSS else -1
    serve_calls(Participant(spec, network, initial_adapter, out.resolve(), sign, timeout_s), port)


@_job_command
def network_policy(network: NetworkOption, out: OutOption) -> None:
    """Write network-policy.json, which lists the digest of each hospital's policy."""
    from tier_local.runners import commands

    commands.write_network_policy(network, out)


@_job_command
def serve(
    kit: Annotated[Path, _path_option(help="The server's NVFlare startup kit.")],
    exit_with_parent: ExitWithParentOption = None,
) -> None:
    """Run only the network's NVFlare server. `collegium node start` includes it."""
    from tier_local.provisioning.kit import Kit
    from tier_local.runners import participant

    try:
        become_owner(kit)
    except (InstallationUnreadableError, UnsafePathError) as error:
        raise InvalidInputError(str(error)) from error
    participant.serve(Kit.load(kit), exit_with_parent)


def parse_named_files(pairs: Sequence[str], option: str, reserved: Sequence[str]) -> dict[str, Path]:
    """Parse the `NAME=FILE` values of a repeatable option into a mapping.

    Args:
        pairs: The option's values.
        option: The option's name, for error messages.
        reserved: Names that may not be used.

    Raises:
        InvalidInputError: A value is malformed, a name is reserved or repeated, or this process is root and
            another user controls a file.
    """
    files: dict[str, Path] = {}
    for pair in pairs:
        name, separator, file = pair.partition("=")
        if not separator or not file or _ADAPTER_NAME.fullmatch(name) is None:
            raise InvalidInputError(
                f"{option} {pair!r}: expected NAME=FILE, with only letters, digits, '.', '_' and '-' in NAME"
            )
        if name in files or name in reserved:
            raise InvalidInputError(f"{option} {pair!r}: the name {name!r} is already in use")
        try:
            require_root_only(Path(file))
        except UnsafePathError as error:
            raise InvalidInputError(f"{option}: {error}") from error
        files[name] = Path(file)
    return files


def _read_job(
    kind: "JobKind", spec: Path, network: Path, parent: Path, candidates: dict[str, Path], **options: object
) -> "tuple[Network, Job, JobFiles]":
    from tier_local.network import Network
    from tier_local.runners import commands

    task, given = commands.read_spec(spec), {name: each for name, each in options.items() if each is not None}
    return Network.read(network), *commands.describe_job(kind, task, parent, candidates, **given)


def _write_failure(out_folder: Path | None, error: InnerRoundError) -> None:
    """Write `failure.json` if possible; the exit code gives the kind of failure in any case."""
    from tier_local.report import FailureReport

    if out_folder is None:
        return
    rule = error.rule.value if isinstance(error, PolicyRefusalError | SiteRefusalError) else None
    site = error.site if isinstance(error, SiteRefusalError) else None
    with suppress(OSError):
        out_folder.mkdir(parents=True, exist_ok=True)
        FailureReport(message=str(error), rule=rule, site=site).write(out_folder)


def _stop(signal_number: int, _frame: FrameType | None) -> None:
    # A second signal must not interrupt the clean-up.
    for ignored in _STOP_SIGNALS:
        signal.signal(ignored, signal.SIG_IGN)
    raise _Stopped(signal_number)


@contextmanager
def _show_progress(out_folder: Path) -> Iterator[None]:
    """Poll the job's progress file and draw it as bars, if stderr is a terminal."""
    from tier_local.report import PROGRESS_FILE, Progress

    if not sys.stderr.isatty():
        yield
        return
    finished = threading.Event()

    def poll() -> None:
        with progress_bars() as update:
            while not finished.wait(0.5):
                with suppress(OSError):
                    progress = Progress.model_validate_json((out_folder / PROGRESS_FILE).read_bytes())
                    update(progress.stage, progress.done, progress.total)

    poller = threading.Thread(target=poll)
    poller.start()
    try:
        yield
    finally:
        finished.set()
        poller.join()


# Plain tracebacks: they go to a log file, and Typer's would show local variables.
app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)
for _command in (train, evaluate, network_policy, serve):
    app.command()(_command)

node_app = typer.Typer(add_completion=False)
node_app.command("server")(serve)
node_app.command("policy")(network_policy)
node_app.command()(cross_evaluate)
node_app.command()(flock)
