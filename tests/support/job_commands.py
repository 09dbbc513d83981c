"""A node's training or evaluation job as a command, so that tests can run it in a process and kill that."""

from collections.abc import Sequence
from pathlib import Path

import click

from collegium.common.system.garbage_collection import reduce_full_collections
from contracts.job import JobKind
from tier_local.cli.jobs import job_command, parse_named_files
from tier_local.common.files import read_spec
from tier_local.common.network import Network
from tier_local.runners import commands


@click.command()
@click.argument("kind")
@click.option("--spec", type=Path)
@click.option("--network", type=Path)
@click.option("--parent", type=Path)
@click.option("--out", type=Path)
@click.option("--candidate", multiple=True)
@click.option("--round", "round_number")
@click.option("--deadline-unix-s")
@click.option("--policy-digest")
@click.option("--purpose")
@job_command
def _run_job(
    kind: JobKind, spec: Path, network: Path, parent: Path, out: Path, candidate: list[str], **fields: object
) -> None:
    candidates = parse_named_files(candidate, "--candidate")
    given = {name: value for name, value in fields.items() if value is not None}
    job, files = commands.describe_job(kind, read_spec(spec), parent, candidates, **given)
    run = commands.train if kind == "train" else commands.evaluate
    run(Network.read(network), job, files, out.resolve())


def run_job_command(arguments: Sequence[str]) -> int:
    """Run a job in this process, and return its exit code. Its output goes to the real streams."""
    return int(_run_job(list(arguments), standalone_mode=False) or 0)


if __name__ == "__main__":
    reduce_full_collections()
    _run_job()
