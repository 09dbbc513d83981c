"""The watcher's main loop."""

import time
from collections.abc import Callable
from datetime import UTC, datetime

import typer

from collegium.cli.exit_codes import ExitCode
from collegium.system.retry import backoff_delay_s
from collegium.verify.watch.watcher import Watcher
from contracts.sanitize import sanitize_line

_MAX_INTERVALS = 8


def run_watch_loop(
    watcher: Watcher,
    interval_s: float,
    *,
    once: bool,
    exit_on_wrong: bool,
    wait: Callable[[float], None] = time.sleep,
) -> ExitCode:
    """Verify a task again and again, sleeping between checks. Runs forever unless a flag ends the loop.

    Args:
        watcher: Performs the checks.
        interval_s: The time between checks. It backs off to eight times this while checks fail.
        once: Stop after one check.
        exit_on_wrong: Stop when verification finds a mismatch.
        wait: The function that sleeps.

    Returns:
        ``WRONG_FACT`` after a mismatch, ``NO_VERDICT`` if the single check could not be completed, or ``OK``.

    Raises:
        OSError: The state folder cannot be written.
    """
    status = watcher.status
    log(f"watching task {status.task} as {status.validator}")
    failures = 0
    while True:
        watcher.check(int(time.time()))
        if status.wrong is not None and (once or exit_on_wrong):
            log(f"WRONG: {status.wrong.message}")
            return ExitCode.WRONG_FACT
        if once:
            log(
                f"ok: {status.verified_rounds} closed rounds" if status.ok else f"no verdict: {status.outage}"
            )
            return ExitCode.OK if status.ok else ExitCode.NO_VERDICT
        # Back off: a failing check reads all events, and may download a bad artifact again.
        failures = 0 if status.ok else failures + 1
        wait(backoff_delay_s(failures + 1, interval_s, _MAX_INTERVALS * interval_s))


def log(line: str) -> None:
    """Print one line with a UTC timestamp."""
    typer.echo(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {sanitize_line(line)}")
