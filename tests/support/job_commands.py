"""In-process runner for the job commands of `python -m tier_local`."""

from collections.abc import Sequence

from tier_local.cli.jobs import app


def run_job_command(arguments: Sequence[str]) -> int:
    """Run a job command and return its exit code. Its output goes to the real streams."""
    return int(app(list(arguments), standalone_mode=False) or 0)
