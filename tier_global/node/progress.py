"""Reads the progress of a node's running inner jobs from their work folders (see ``RoundFolder``).

Sandboxed processes write these files, so they are untrusted. Only a percentage is passed on, because the
numbers of steps and examples would reveal the size of the hospitals' data.
"""

import logging
import re
from pathlib import Path

from pydantic import BaseModel, NonNegativeInt, ValidationError

from collegium.common.system.files import read_untrusted_file
from contracts.api.status import MAX_JOBS, JobProgress
from tier_global.rounds.stages import STAGE_PHASES, Stage

_PROGRESS_FILES = ("rounds/*/*/progress.json", "rounds/*/*/out/progress.json")
_WORK_FOLDER = re.compile(r"rounds/([0-9]+)-([0-9]+)/(train|commit|attest)-")
_RUNNING_STAGES = ("training", "evaluating", "done")

log = logging.getLogger("collegium.node")


class _Progress(BaseModel):
    """The inner tier's ``progress.json``. ``total`` is 1 if it knows only the stage."""

    stage: str
    done: NonNegativeInt
    total: NonNegativeInt


def read_job_progress(state_folder: Path) -> tuple[JobProgress, ...]:
    """Return the progress of the node's jobs, newest task first. An invalid file is logged and left out."""
    jobs = []
    for file in (file for pattern in _PROGRESS_FILES for file in state_folder.glob(pattern)):
        if found := _WORK_FOLDER.match(file.relative_to(state_folder).as_posix()):
            try:
                jobs.append(_read_job(file, int(found[1]), int(found[2]), Stage(found[3])))
            except FileNotFoundError:  # The job has just ended.
                continue
            except (OSError, ValidationError) as error:
                log.warning("cannot read a job's progress: %s", type(error).__name__)
    return tuple(sorted(jobs, key=lambda job: (job.task, job.round, job.phase), reverse=True)[:MAX_JOBS])


def _read_job(file: Path, task: int, round_number: int, stage: Stage) -> JobProgress:
    progress = _Progress.model_validate_json(read_untrusted_file(file))
    is_running = progress.stage in _RUNNING_STAGES
    return JobProgress.model_validate(
        {
            "task": task,
            "round": round_number,
            "phase": STAGE_PHASES[stage].label,
            "state": "running" if is_running else "starting",
            "percent": 100 * progress.done // progress.total if is_running and progress.total > 1 else None,
        }
    )
