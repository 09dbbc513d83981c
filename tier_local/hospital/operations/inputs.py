"""Inputs that several of a hospital's operations take, and the task that a command means by default."""

from pathlib import Path
from typing import Annotated

from pydantic import Field

from collegium.common.cli.output import bad_input
from collegium.common.machine.operations.declaration import InUrl, LocalOnly
from contracts.digests import Digest
from contracts.task import TaskSpec
from tier_local.common.files import read_spec, read_user_text
from tier_local.hospital.hospital import Hospital


def _read_mapping(file: Path) -> str:
    return read_user_text(file, "the mapping")


TaskDigest = Annotated[Digest, InUrl("The digest of the task's spec.")]
OptionalTask = Annotated[
    Digest | None,
    InUrl("The digest of an offered task. A command's default: the current task.", alias="task"),
]
SpecFile = Annotated[TaskSpec | None, LocalOnly("A task.json, instead of an offered task.", read=read_spec)]
MappingText = Annotated[
    str,
    Field(examples=['age.name = "ALTER"']),
    InUrl("TOML that maps the data's names, units and spellings to the task's.", read=_read_mapping),
]


def find_current_task(hospital: Hospital) -> TaskSpec | None:
    """Return the newest open task that is approved but not ready, or else ready, or else undecided."""
    ranks = {"approved": 0, "ready": 1, "in_round": 1, "offered": 2}
    tasks = [each for each in hospital.list_tasks() if each.name is not None and each.state in ranks]
    return hospital.find_offer(min(tasks, key=lambda each: ranks[each.state]).spec_digest) if tasks else None


def choose_task(hospital: Hospital, digest: OptionalTask = None, spec: SpecFile = None) -> dict[str, object]:
    """Return the `spec` and `digest` of the task that a command names, or else the current approved one."""
    if spec is None and digest is None:
        if (spec := find_current_task(hospital)) is None:
            raise bad_input("the network offers no open task: give one with --spec")
        # The server chose it, and so its base model and its columns.
        hospital.require_approved(spec)
    return pin_task(hospital, digest, spec)


def pin_task(hospital: Hospital, digest: str | None, spec: TaskSpec | None) -> dict[str, object]:
    """Return the `spec` and `digest` of a task, given either or both."""
    spec = spec or hospital.find_offer(digest)
    if digest not in (None, spec.digest):
        raise bad_input(f"the file has the digest {spec.digest}, not {digest}: ask the task's author")
    return {"spec": spec, "digest": spec.digest}
