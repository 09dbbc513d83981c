"""Building, reading and uploading a task folder: `task.json` and the initial adapter."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from collegium.cli.output import bad_input
from orchestrator.cli.inputs import read_file, translate_file_errors

if TYPE_CHECKING:
    from collegium.client.api import Client
    from contracts.task import TaskSpec

_INITIAL_ADAPTER = "adapter.safetensors"


def build_task_folder(*arguments: str | Path) -> None:
    """Write a task's spec and initial adapter to a folder by running `python -m tier_local *arguments`.

    A subprocess is used because the orchestrator must not import `tier_local` or torch.

    Raises:
        CommandError: The `hospital` extra is not installed, or the subprocess failed.
    """
    if find_spec("peft") is None:
        raise bad_input("loading a base model needs PEFT: pip install 'collegium[hospital]'", "bad_usage")
    if subprocess.call([sys.executable, "-P", "-m", "tier_local", *arguments]) != 0:
        raise bad_input("could not build the task; see the error above", "bad_draft")


def read_task_folder(folder: Path) -> "TaskSpec":
    """Return the folder's task spec, after checking the initial adapter against the spec's digest.

    Raises:
        CommandError: A file is unreadable, or the digest differs.
        InvalidTaskSpecError: The spec is invalid.
    """
    from contracts.digests import sha256_digest
    from contracts.task import MAX_SPEC_BYTES, TaskSpec

    spec = TaskSpec.parse(read_file(folder / "task.json", MAX_SPEC_BYTES))
    initial_adapter = folder / _INITIAL_ADAPTER
    with translate_file_errors(initial_adapter):
        if sha256_digest(initial_adapter.read_bytes()) != spec.initial_adapter_digest:
            message = f"{initial_adapter} does not match the spec's digest {spec.initial_adapter_digest}"
            raise bad_input(message, "digest_mismatch")
    return spec


def upload_task(api: "Client", spec: "TaskSpec", folder: Path) -> None:
    """Upload a task's spec and initial adapter to the hub.

    Args:
        api: The hub client.
        spec: The spec, as returned by `read_task_folder`.
        folder: The folder that holds the initial adapter.
    """
    api.upload_bytes(spec.digest, spec.canonical_bytes())
    api.upload(spec.initial_adapter_digest, folder / _INITIAL_ADAPTER)
