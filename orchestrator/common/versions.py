"""Versions of what several people may edit: whoever edits may name the version that they saw."""

from hashlib import sha256
from http import HTTPStatus

from contracts.api.tasks import TaskResponse
from orchestrator.common.errors import OrchestratorError

_VERSION_CHARACTERS = 32


class PreconditionFailedError(OrchestratorError):
    """It changed since whoever asks last read it."""

    code = "precondition_failed"
    status = HTTPStatus.PRECONDITION_FAILED


def compute_task_version(view: TaskResponse) -> str:
    """A text that is another one when anything that is shown of the task is."""
    return sha256(view.model_dump_json().encode()).hexdigest()[:_VERSION_CHARACTERS]


def check_version(version: str, expected: frozenset[str] | None) -> None:
    """Refuse an edit of another version than one of the expected; None expects any.

    Raises:
        PreconditionFailedError: it is another version.
    """
    if expected is not None and version not in expected:
        raise PreconditionFailedError("it was changed since you read it; read it again, then decide")
