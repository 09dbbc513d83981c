"""Optimistic concurrency control for resources that several users can edit."""

from hashlib import sha256
from http import HTTPStatus

from collegium.common.web.errors import ApiError
from contracts.api.tasks import TaskResponse

_VERSION_CHARACTERS = 32


class PreconditionFailedError(ApiError):
    """The resource has changed since the caller read it."""

    code = "precondition_failed"
    status = HTTPStatus.PRECONDITION_FAILED


def compute_task_version(view: TaskResponse) -> str:
    """Return a hash of a task's API representation, for use as its entity tag."""
    return sha256(view.model_dump_json().encode()).hexdigest()[:_VERSION_CHARACTERS]


def check_version(version: str, expected: frozenset[str] | None) -> None:
    """Raise `PreconditionFailedError` unless a resource's `version` is among the `If-Match` values.

    If `expected` is None, any version is accepted.
    """
    if expected is not None and version not in expected:
        raise PreconditionFailedError("the resource has changed since you read it; read it again and retry")
