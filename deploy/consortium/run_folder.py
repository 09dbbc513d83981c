"""The choice of a simulation's folder: a new one, or that of an unfinished run with the same inputs."""

import json
import shutil
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Self

from pydantic import BaseModel, JsonValue

import collegium
from collegium.common.system.files import atomic_write, locked_folder
from contracts.sanitize import sanitize_line
from contracts.task.defaults import list_differing_keys
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import DataFolders
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import make_output_folder
from tier_local.learning.data.records import hash_record_files
from tier_local.learning.run_file import RUN_FILE, RunFile, read_json
from tier_local.learning.tasks.task import Task

_MAX_NAMED_KEYS = 5


class SimulationInputs(BaseModel):
    """All that decides a simulation's result, apart from rounding and noise.

    Attributes:
        version: Collegium's.
        task: The spec before it is built, with its terms, its columns and the digests of its files.
        data: The digest of each hospital's records.
        options: The other arguments of `simulate`.
    """

    version: str
    task: dict[str, JsonValue]
    data: dict[str, JsonValue]
    options: dict[str, JsonValue]

    @classmethod
    def describe(
        cls, task: Task, folders: DataFolders, external: Collection[Path], options: Mapping[str, object]
    ) -> Self:
        """Collect the inputs. The hospitals whose folders are in `external` only validate."""
        settings = task.spec.model_dump(mode="json") | task.hash_published_files()
        terms = task.terms.model_dump(mode="json", exclude={"spec_digest", "initial_adapter_digest"})
        data = {
            f"{network}/{site}": [hash_record_files(folder), folder in external]
            for network, sites in folders.items()
            for site, folder in sites.items()
        }
        parts = {
            "task": settings | {"terms": terms, "columns": task.columns},
            "data": data,
            "options": options,
        }
        return cls.model_validate_json(json.dumps(parts | {"version": collegium.__version__}, default=str))

    def list_differences(self, other: Self) -> list[str]:
        """Name what differs, as in `the task (training.steps)`."""
        found = [f"Collegium's version ({other.version})"] if self.version != other.version else []
        for part in ("task", "options", "data"):
            if keys := list_differing_keys([getattr(self, part), getattr(other, part)]):
                more = ", …" if len(keys) > _MAX_NAMED_KEYS else ""
                found.append(f"the {part} ({', '.join(keys[:_MAX_NAMED_KEYS])}{more})")
        return found


def require_new_or_unfinished(out: str | Path | None, *, can_resume: bool) -> None:
    """Raise `InvalidInputError` if a folder exists, unless a simulation could resume in it."""
    if out is None or not (folder := Path(out)).exists():
        return
    if not _is_resumable(folder):
        raise InvalidInputError(f"{folder} exists, and holds no run that can resume: choose a new folder")
    if not can_resume:
        raise InvalidInputError(
            f"{folder} exists, and a deployed simulation cannot resume: choose a new folder"
        )


@contextmanager
def claim_folder(out: str | Path | None, inputs: SimulationInputs | None) -> Iterator[Path]:
    """Lock a new folder, or that of an unfinished run with these inputs.

    A folder in which no run has begun is deleted if the block raises.

    Args:
        out: The folder. Default: the first of `run`, `run-2`, … that can resume or does not exist.
        inputs: None if the simulation cannot resume.

    Raises:
        InvalidInputError: `out` holds something else, or is in use.
    """
    with ExitStack() as stack:
        if out is not None:
            folder = stack.enter_context(_claim(Path(out), inputs))
        else:
            for number in count(1):
                folder = Path("run" if number == 1 else f"run-{number}")
                is_taken = folder.exists()
                with suppress(*([InvalidInputError] if is_taken else [])):
                    folder = stack.enter_context(_claim(folder, inputs))
                    break
        yield folder


@contextmanager
def _claim(folder: Path, inputs: SimulationInputs | None) -> Iterator[Path]:
    require_new_or_unfinished(folder, can_resume=inputs is not None)
    make_output_folder(folder)
    layout = RunLayout(folder.resolve())
    with ExitStack() as stack:
        try:
            stack.enter_context(locked_folder(folder, blocking=False))
        except BlockingIOError:
            raise InvalidInputError(f"a simulation is running in {folder}: choose a new folder") from None
        if inputs is not None and (file := layout.resume_inputs).exists():
            if differences := inputs.list_differences(read_json(SimulationInputs, file, "the run's inputs")):
                named = sanitize_line(" and ".join(differences))
                raise InvalidInputError(
                    f"{folder} is an unfinished run that differs in {named}. "
                    "Repeat its command to resume it, or choose a new folder"
                )
        elif inputs is not None:
            layout.resume.mkdir(mode=0o700)
            atomic_write(layout.resume_inputs, inputs.model_dump_json(indent=2).encode(), is_private=True)
        try:
            yield layout.folder
        except BaseException:
            if not any(file.exists() for file in (folder / RUN_FILE, layout.resume_state)):
                shutil.rmtree(folder)
            raise


def _is_resumable(folder: Path) -> bool:
    if not RunLayout(folder).resume_inputs.is_file():
        return False
    return not (folder / RUN_FILE).exists() or RunFile.read(folder).unfinished_rounds is not None
