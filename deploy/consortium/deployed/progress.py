"""The run's progress output: live bars on a terminal, plain lines otherwise."""

import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from rich import progress as rich_progress
from rich.console import Console

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.consortium.layout import RunLayout
from tier_local.common.report import PROGRESS_FILE, JobStage, Progress

POLL_INTERVAL_S = 2.0
_PLAIN_LINE_EVERY = 0.5
"""Without a terminal, print a line each time a job completes another such fraction of its work."""
_OPEN_PHASES = Phase.FINAL - Phase.REQUESTED


@contextmanager
def show_step(console: Console, description: str) -> Iterator[None]:
    """Print a step's description; on a terminal, also show a spinner and the elapsed time until it ends."""
    console.print(description, soft_wrap=True)
    with _create_bars(console, rich_progress.SpinnerColumn(), rich_progress.TimeElapsedColumn()) as bars:
        bars.add_task(description, total=None)
        yield


@dataclass
class RoundWatcher:
    """Shows the phases of a round and the progress of the networks' jobs."""

    hub: Client
    layout: RunLayout
    supervisor: Supervisor
    console: Console
    _printed: set[object] = field(default_factory=set)
    _phase_start_unix_s: float = 0.0
    _bar_ids: dict[str, rich_progress.TaskID] = field(default_factory=dict)

    def follow(
        self, task: int, round_number: int, timeout_s: float, check: Callable[[], None] = lambda: None
    ) -> RoundResponse:
        """Show a round's progress until it closes, and return the closed round.

        Args:
            task: The task's number.
            round_number: The round to follow; it need not have started.
            timeout_s: How long to wait for it to close.
            check: Called while the round has not started, and raises if it never will.

        Raises:
            ConsortiumError: A daemon exited, or the round did not close in time.
            HubError: The hub is unreachable or rejected a request.
        """
        latest: RoundResponse | None = None
        columns = ("{task.description}", rich_progress.BarColumn(), "{task.fields[status]}")
        self._bar_ids.clear()
        with _create_bars(self.console, *columns, rich_progress.TimeElapsedColumn()) as bars:
            round_bar = bars.add_task(f"Round {round_number}", total=_OPEN_PHASES, status="waiting")

            def is_closed() -> bool:
                nonlocal latest
                latest = self.hub.round(task, round_number)
                if latest is None:
                    check()
                    return False
                bars.update(round_bar, completed=latest.phase - Phase.REQUESTED, status=latest.phase.label)
                self._show(latest, bars)
                return latest.phase.closed

            self.supervisor.wait_for(
                is_closed, f"round {round_number} to close", timeout_s, poll_s=POLL_INTERVAL_S
            )
        assert latest is not None
        return latest

    def _show(self, resource: RoundResponse, bars: rich_progress.Progress) -> None:
        number, phase = resource.round, resource.phase.label
        if self._is_new((number, phase)):
            self._phase_start_unix_s = time.time()
            while self._bar_ids:
                bars.remove_task(self._bar_ids.popitem()[1])
            details = describe_phase(resource)
            self.console.print(
                f"Round {number}: [bold]{phase}[/bold]{f' ({details})' if details else ''}", soft_wrap=True
            )
        for network, job in read_inner_progress(self.layout, self._phase_start_unix_s).items():
            # The total is unknown until every site has loaded its records.
            has_total = job.stage not in (JobStage.STARTING, JobStage.LOADING)
            status = f"{job.stage} {job.done}/{job.total} {job.unit}" if has_total else job.stage
            fraction = job.done / job.total if has_total and job.total else 0
            if self.console.is_terminal:
                if network not in self._bar_ids:
                    self._bar_ids[network] = bars.add_task(f"  {network}", status=status)
                bars.update(self._bar_ids[network], completed=fraction, total=1, status=status)
                continue
            milestone = fraction // _PLAIN_LINE_EVERY
            if milestone and self._is_new((number, phase, network, job.stage, milestone)):
                self.console.print(f"  {network}: {status}")

    def _is_new(self, key: object) -> bool:
        is_new = key not in self._printed
        self._printed.add(key)
        return is_new


def read_inner_progress(layout: RunLayout, since_unix_s: float) -> dict[str, Progress]:
    """Read the progress of each network's latest training or evaluation job from its progress files.

    Files last modified before ``since_unix_s`` are ignored, and networks without a newer one are left out.
    """
    jobs = {}
    for folder in sorted(layout.network("").iterdir()):
        # In a deployed federation, only the hospitals know their progress.
        parts = _read_recent(layout.federation(folder.name).glob(f"*/{PROGRESS_FILE}"), since_unix_s)
        if not parts:
            # Unlike Path.rglob, os.walk tolerates folders that a job deletes meanwhile.
            files = (Path(parent, PROGRESS_FILE) for parent, _, _ in os.walk(folder / "state"))
            parts = _read_recent(files, since_unix_s)[-1:]
        if parts:
            jobs[folder.name] = _combine(parts)
    return jobs


def describe_phase(resource: RoundResponse) -> str:
    """Return a progress note on a round's phase, such as "3 of 4 proposals accepted", or an empty string."""
    match resource.phase:
        case Phase.TRAINING:
            return f"{len(resource.proposers)} proposers"
        case Phase.COMMITTING:
            return f"voters score {len(resource.proposals)} proposals"
        case Phase.ATTESTING:
            accepted = sum(proposal.accepted for proposal in resource.proposals)
            return f"{accepted} of {len(resource.proposals)} proposals accepted"
        case Phase.FINAL if resource.aggregate_digest:
            return f"new adapter {resource.aggregate_digest[:18]}…"
        case Phase.REJECTED:
            reason = (
                "the aggregate is worse than the parent"
                if resource.attestations
                else "most proposals were refused"
            )
            return f"{reason}, so the parent is kept; {_format_counts(resource)}"
        case Phase.ABORTED:
            return f"no quorum, so the round is repeated; {_format_counts(resource)}"
    return ""


def _create_bars(console: Console, *columns: str | rich_progress.ProgressColumn) -> rich_progress.Progress:
    # Refresh slowly: the hospitals need the CPU.
    return rich_progress.Progress(
        *columns, console=console, transient=True, refresh_per_second=4, disable=not console.is_terminal
    )


def _read_recent(files: Iterable[Path], since_unix_s: float) -> list[Progress]:
    """Parse the files modified since then, oldest first. A job may delete its file at any moment."""
    found = []
    for file in files:
        with suppress(FileNotFoundError):
            modified_unix_s = file.stat().st_mtime
            if modified_unix_s >= since_unix_s:
                found.append((modified_unix_s, file.read_bytes()))
    return [Progress.model_validate_json(data) for _, data in sorted(found)]


def _combine(parts: Sequence[Progress]) -> Progress:
    """Sum the progress of the hospitals that are in the earliest stage."""
    stage = min((part.stage for part in parts), key=list(JobStage).index)
    slowest = [part for part in parts if part.stage is stage]
    done, total = sum(part.done for part in slowest), sum(part.total for part in slowest)
    return Progress(stage=stage, done=done, total=total, unit=parts[0].unit)


def _format_counts(resource: RoundResponse) -> str:
    counts = {
        "proposals": len(resource.proposals),
        "commits": sum(vote.committed for vote in resource.votes),
        "reveals": sum(vote.revealed for vote in resource.votes),
        "attestations": len(resource.attestations),
    }
    return ", ".join(f"{count} {name}" for name, count in counts.items())
