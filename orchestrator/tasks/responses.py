"""Converts projected task state into API responses."""

from collections.abc import Sequence
from itertools import accumulate

from sqlalchemy import select

from contracts.api.tasks import ImprovementResponse, TaskResponse
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.alerts import AlertRepository
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.tables import WorkEvidenceRecord


def build_task_responses(unit: UnitOfWork, tasks: Sequence[TaskState]) -> list[TaskResponse]:
    """Build the API response that describes each task, with a constant number of database queries."""
    digests = {task.terms.spec_digest for task in tasks}
    metadata, names = unit[SpecRepository].load_metadata(digests), unit[NameRepository].get_names(digests)
    summaries = select(WorkEvidenceRecord.task, WorkEvidenceRecord.summary).where(
        WorkEvidenceRecord.task.in_([task.task for task in tasks])
    )
    evidence = {row.task: row.summary for row in unit.execute(summaries)}
    return [
        TaskResponse.from_source(
            task,
            name=names.get(task.terms.spec_digest),
            purpose=metadata[task.terms.spec_digest].purpose,
            requested_nodes=metadata[task.terms.spec_digest].requested_nodes,
            final=unit[ProjectionRepository].is_final(task),
            status=unit[AlertRepository].get_status(task),
            quality_alert=unit[AlertRepository].find(task),
            expiry_unix_s=None if task.is_over else task.expiry_unix_s,
            forged_round=unit[AggregateRepository].forged_rounds.get(task.task),
            spec_digest=task.terms.spec_digest,
            open_round=task.rounds_requested if task.has_open_round else None,
            points=task.payable_points,
            paid_rounds=task.paid_rounds,
            treasury=task.treasury if task.terms.has_money else None,
            work_evidence=evidence.get(task.task),
        )
        for task in tasks
    ]


def build_task_response(unit: UnitOfWork, task: TaskState) -> TaskResponse:
    """Build a task's API response from its on-chain state and its stored name and purpose."""
    return build_task_responses(unit, [task])[0]


def build_improvement_responses(task: TaskState) -> list[ImprovementResponse]:
    """Return the loss improvement and its running total for each final or rejected round, in order."""
    totals = accumulate(each.improvement_micronats for each in task.improvements)
    return [
        ImprovementResponse.from_source(
            each, improvement_micronats=each.improvement_micronats, total_improvement_micronats=total
        )
        for each, total in zip(task.improvements, totals, strict=True)
    ]
