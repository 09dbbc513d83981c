"""Pure rules that derive a task's status, including early stopping (ADR 0079)."""

from contracts.api.tasks import EarlyStopResponse, TaskStatus
from contracts.protocol.early_stopping import EarlyStopping
from orchestrator.chain.projection.state import TaskState


def find_early_stop(task: TaskState, rule: EarlyStopping | None) -> EarlyStopResponse | None:
    """Return why a task has stopped early under its spec's rule, or None if it has not."""
    if rule is None or task.has_open_round or task.rounds_played == task.terms.rounds:
        return None
    improvements = [each.improvement_micronats for each in task.improvements]
    if not rule.should_stop(improvements):
        return None
    return EarlyStopResponse.from_source(rule, improvements_micronats=improvements[-rule.rounds :])


def derive_task_status(task: TaskState, rule: EarlyStopping | None) -> TaskStatus:
    """Derive a task's status from its on-chain state and its spec's early stopping rule."""
    if find_early_stop(task, rule):
        return "stopped_early"
    if task.is_over:
        return "cancelled" if task.is_cancelled else "finished"
    if task.is_cancelled:
        return "ending"
    return "paused" if task.is_paused else "active"
