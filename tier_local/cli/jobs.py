"""The command line ``python -m tier_local``: arguments, signals, exit codes."""

import argparse
import json
import logging
import os
import re
import secrets
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType

from collegium.system.files import atomic_write
from collegium.system.privileges import (
    InstallationUnreadableError,
    UnsafePathError,
    become_owner_of,
    require_root_only,
)
from contracts.api.status import STATUS_FILE
from contracts.protocol.terms import MAX_ROUNDS
from tier_local.errors import (
    ExitCode,
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    PolicyRefusalError,
    SiteRefusalError,
)
from tier_local.files import make_output_folder
from tier_local.job.exchange import PARENT
from tier_local.network import Network
from tier_local.provisioning.kit import Kit
from tier_local.report import PROGRESS_FILE, FailureReport, Progress
from tier_local.runners import commands
from tier_local.runners.participant import serve

DEFAULT_JOB_SECONDS = 3600.0
"""How long an inner job may take when no deadline is given."""

_ADAPTER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._\-]{0,63}")
_PURPOSE = re.compile(r"[A-Za-z0-9._:\-]{1,96}")


class _Stopped(BaseException):
    """SIGTERM or SIGHUP came; not an Exception, so that nothing on the way mistakes it for a failure."""

    def __init__(self, signal_number: int) -> None:
        super().__init__()
        self.signal_number = signal_number


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; the exit code (``errors.ExitCode``)."""
    options = _parser().parse_args(arguments)
    try:
        _require_safe_arguments(options)
    except UnsafePathError as error:
        # No failure report: the folder for it may be the unsafe one.
        sys.stderr.write(f"tier_local: {error}\n")
        return ExitCode.BAD_INPUT
    for signal_number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(signal_number, _stop)
    try:
        options.run(options)
    except InnerRoundError as error:
        _write_failure(options.out, error)
        sys.stderr.write(f"tier_local: {error}\n")
        return error.exit_code
    except OSError as error:
        # For the node's status: its disk is full, say.
        failure = JobFailedError(f"the node's machine: {error.strerror or type(error).__name__}")
        _write_failure(options.out, failure)
        logging.getLogger("collegium.inner").exception("%s", failure)
        return failure.exit_code
    except _Stopped as stopped:
        # All is cleaned up; now end as the signal would have ended us, so that the caller sees it.
        signal.signal(stopped.signal_number, signal.SIG_DFL)
        os.kill(os.getpid(), stopped.signal_number)
    return ExitCode.DONE


def _require_safe_arguments(options: argparse.Namespace) -> None:
    """Keep root from paths that another user controls; ``serve`` becomes the owner of its kit instead."""
    for name, value in vars(options).items():
        if isinstance(value, Path) and name != "kit":
            require_root_only(value, recursive=True)


def _write_failure(out_folder: Path | None, error: InnerRoundError) -> None:
    """For the caller; whether or not it can be written, the exit code says what kind of failure it was."""
    if out_folder is None:
        return
    rule = error.rule.value if isinstance(error, PolicyRefusalError | SiteRefusalError) else None
    site = error.site if isinstance(error, SiteRefusalError) else None
    with suppress(OSError):
        out_folder.mkdir(parents=True, exist_ok=True)
        FailureReport(message=str(error), rule=rule, site=site).write(out_folder)


def _stop(signal_number: int, _frame: FrameType | None) -> None:
    # Once: a second signal must not break the cleaning up.
    for ignored in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(ignored, signal.SIG_IGN)
    raise _Stopped(signal_number)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tier_local", description="One inner round of a hospital network.", allow_abbrev=False
    )
    commands_ = parser.add_subparsers(required=True, metavar="COMMAND")

    initial_adapter = commands_.add_parser(
        "init-adapter", help="complete a draft: task.json and the first adapter"
    )
    initial_adapter.add_argument("--draft", type=Path, required=True)
    initial_adapter.add_argument("--model-cache", type=Path, required=True)
    initial_adapter.set_defaults(run=_init_adapter)

    template = commands_.add_parser("template", help="the same for a base model alone, to offer it")
    template.add_argument("--model", required=True)
    template.add_argument("--model-cache", type=Path, required=True)
    template.add_argument("--rank", type=int, required=True)
    template.add_argument("--max-tokens", type=int)
    template.set_defaults(run=_template)

    train = commands_.add_parser("train", help="train the next adapter at the network's hospitals")
    _add_job_arguments(train)
    train.set_defaults(run=_train)

    evaluate = commands_.add_parser("evaluate", help="measure adapters on the hospitals' held-out records")
    _add_job_arguments(evaluate)
    evaluate.add_argument("--candidate", action="append", required=True, metavar="NAME=FILE")
    evaluate.set_defaults(run=_evaluate)

    policy = commands_.add_parser("network-policy", help="write what the network approves for its hospitals")
    policy.add_argument("--network", type=Path, required=True)
    policy.set_defaults(run=_network_policy)

    check = commands_.add_parser("check", help="write what `collegium node doctor` says of the hospitals")
    check.add_argument("--network", type=Path, required=True)
    check.add_argument("--spec", type=Path, help="a task to ask the hospitals about")
    check.add_argument("--must-run", action="store_true", help="a server that does not answer is a fault")
    check.set_defaults(run=_check)

    status = commands_.add_parser("status", help="write who is connected, and when certificates end")
    status.add_argument("--network", type=Path, required=True)
    status.set_defaults(run=_status)

    server = commands_.add_parser("serve", help="be the network's server, as `collegium node start` does")
    server.add_argument("--kit", type=Path, required=True)
    server.set_defaults(run=_serve, out=None)

    for command in (initial_adapter, template, train, evaluate, policy, check, status):
        command.add_argument("--out", type=Path, required=True)
    for command in (train, evaluate, check, status, server):
        command.add_argument(
            "--exit-with-parent", type=int, metavar="PID", help="end when the process PID, the caller, dies"
        )
    return parser


def _add_job_arguments(command: argparse.ArgumentParser) -> None:
    command.add_argument("--spec", type=Path, required=True)
    command.add_argument("--network", type=Path, required=True)
    command.add_argument("--parent", type=Path, required=True)
    command.add_argument("--round", type=int, default=1, help="rounds played + 1, for the learning rate")
    command.add_argument("--deadline-unix-s", type=float, default=None)
    command.add_argument(
        "--policy-digest", metavar="DIGEST", help="the network's policy as it approved the task on chain"
    )
    command.add_argument(
        "--purpose",
        help="what the job is for, in a word; asked again for the same, a deployed federation does it once",
    )


def _job_options(options: argparse.Namespace) -> commands.JobOptions:
    purpose = secrets.token_hex(16) if options.purpose is None else options.purpose
    if _PURPOSE.fullmatch(purpose) is None:
        raise InvalidInputError(f"--purpose {purpose!r}: at most 96 letters, digits, '.', '_', ':' and '-'")
    if not 1 <= options.round <= MAX_ROUNDS:
        raise InvalidInputError(f"--round {options.round}: rounds count from 1 to {MAX_ROUNDS}")
    asked_unix_s, deadline_unix_s = time.time(), options.deadline_unix_s
    return commands.JobOptions(
        spec_file=options.spec,
        network_file=options.network,
        parent_file=options.parent,
        round_number=options.round,
        out_folder=options.out.resolve(),
        asked_unix_s=asked_unix_s,
        deadline_unix_s=asked_unix_s + DEFAULT_JOB_SECONDS if deadline_unix_s is None else deadline_unix_s,
        exit_with_parent=options.exit_with_parent,
        policy_digest=options.policy_digest,
        purpose=purpose,
    )


def parse_named_files(pairs: Sequence[str], option: str, taken: Sequence[str]) -> dict[str, Path]:
    """Files by the names that an option gives them, none of which is ``taken``.

    Raises:
        InvalidInputError.
    """
    files: dict[str, Path] = {}
    for pair in pairs:
        name, separator, file = pair.partition("=")
        if not separator or not file or _ADAPTER_NAME.fullmatch(name) is None:
            raise InvalidInputError(
                f"{option} {pair!r}: NAME=FILE is needed, NAME of letters, digits, '.', '_' and '-'"
            )
        if name in files or name in taken:
            raise InvalidInputError(f"{option} {pair!r}: the name {name!r} is taken")
        try:
            require_root_only(Path(file))
        except UnsafePathError as error:
            raise InvalidInputError(f"{option}: {error}") from error
        files[name] = Path(file)
    return files


def _init_adapter(options: argparse.Namespace) -> None:
    commands.init_adapter(options.draft, options.model_cache, options.out)


def _template(options: argparse.Namespace) -> None:
    from tier_local.data.task_templates import build_template_draft

    make_output_folder(options.out)
    draft = options.out / "draft.json"
    atomic_write(
        draft, build_template_draft(options.model, options.model_cache, options.rank, options.max_tokens)
    )
    commands.init_adapter(draft, options.model_cache, options.out)


def _train(options: argparse.Namespace) -> None:
    with _followed(options.out):
        report = commands.train(_job_options(options))
    first, last = (
        "?" if loss is None else f"{loss:.3f}" for loss in (report.first_loss_nats, report.last_loss_nats)
    )
    sys.stdout.write(f"{options.out}: trained in {report.seconds:.0f} s, loss {first} to {last} nats\n")


def _evaluate(options: argparse.Namespace) -> None:
    candidates = parse_named_files(options.candidate, "--candidate", taken=[PARENT])
    with _followed(options.out):
        commands.evaluate(_job_options(options), candidates)


@contextmanager
def _followed(out_folder: Path) -> Iterator[None]:
    """Show how far the job is, where somebody looks at it."""
    if not sys.stderr.isatty():
        yield
        return
    from tier_local.cli.common import progress_bars

    ended = threading.Event()

    def follow() -> None:
        with progress_bars() as say:
            while not ended.wait(0.5):
                with suppress(OSError):
                    found = Progress.model_validate_json((out_folder / PROGRESS_FILE).read_bytes())
                    say(found.stage, found.done, found.total)

    follower = threading.Thread(target=follow)
    follower.start()
    try:
        yield
    finally:
        ended.set()
        follower.join()


def _check(options: argparse.Namespace) -> None:
    from tier_local.runners.network_checks import network_checks

    network = Network.read(options.network)
    spec = options.spec and commands.read_spec(options.spec)
    out = options.out.resolve()
    make_output_folder(out)
    found = network_checks(network, spec, out, options.exit_with_parent, must_run=options.must_run)
    atomic_write(out / "checks.json", json.dumps([check.model_dump() for check in found]).encode())


def _status(options: argparse.Namespace) -> None:
    from tier_local.runners.network_status import get_network_status

    status = get_network_status(Network.read(options.network))
    make_output_folder(options.out)
    atomic_write(options.out / STATUS_FILE, status.model_dump_json().encode())


def _serve(options: argparse.Namespace) -> None:
    try:
        become_owner_of(options.kit)
    except (InstallationUnreadableError, UnsafePathError) as error:
        raise InvalidInputError(str(error)) from error
    serve(Kit.load(options.kit), options.exit_with_parent)


def _network_policy(options: argparse.Namespace) -> None:
    commands.write_network_policy(options.network, options.out)
