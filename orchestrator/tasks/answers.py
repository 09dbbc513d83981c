"""Tasks as the API and the pages show them."""

from contracts.api.tasks import TaskAnswer, TaskStatus
from orchestrator.database import Unit
from orchestrator.projection.names import NameRepository
from orchestrator.projection.queries import ProjectionRepository
from orchestrator.projection.state import TaskState


def task_view(unit: Unit, task: TaskState) -> TaskAnswer:
    """What may be shown of a task."""
    return TaskAnswer.of(
        task,
        final=unit[ProjectionRepository].is_final(task),
        name=unit[NameRepository].of_task(task.terms.spec_digest),
        status=task_status(task),
        spec_digest=task.terms.spec_digest,
        open_round=task.rounds_requested if task.has_open_round else None,
        treasury=task.treasury if task.terms.has_money else None,
    )


def task_status(task: TaskState) -> TaskStatus:
    """Where a task stands."""
    if task.is_over:
        return "cancelled" if task.is_cancelled else "finished"
    if task.is_cancelled:
        return "ending"
    return "paused" if task.is_paused else "active"
