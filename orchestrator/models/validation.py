"""Stores the networks' validation reports, and serves their combined result.

Reports are combined when one arrives, so a costly report slows down its sender and not the readers. The
reports themselves, with their risk bins, are never served.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import select

from collegium.common.web.errors import NotAllowedError, NotFoundError, UnprocessableError
from collegium.common.web.rate_limiter import RateLimiter
from contracts.api.models import MetricResponse, ValidationSummaryResponse
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from contracts.validation.results import Validation
from contracts.validation.statistics import NetworkValidation
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import require_node, require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.models.queries import ValidationRepository
from orchestrator.models.service import require_model
from orchestrator.models.tables import ValidationRecord, ValidationReport

REPORT_BURST, REPORT_INTERVAL_S = 10, 60.0


@dataclass(frozen=True)
class ValidationService:
    """Records the networks' reports, and publishes an event for each new result."""

    database: Database
    artifacts: ArtifactStore
    clock: WallClock
    _limiter: RateLimiter = field(default_factory=lambda: RateLimiter(REPORT_BURST, REPORT_INTERVAL_S))

    def record(self, task: int, node: str, report: NetworkValidation) -> None:
        """Replace a network's report about one of a task's models, and update the combined result.

        Raises:
            NotAllowedError: The network is no longer a member.
            NotFoundError: The model is neither the task's initial adapter nor that of a final round.
            ConflictError: The model is voided or forged.
            UnprocessableError: The report is about another task spec.
            TooManyRequestsError: The network reports too often.
        """
        text = report.model_dump_json()
        with self.database.write() as unit:
            if not require_node(unit, node).admitted:
                raise NotAllowedError(f"the council has dismissed the node {node}", code="not_admitted")
            if (expected := require_task(unit, task).terms.spec_digest) != report.task_digest:
                raise UnprocessableError(
                    f"task {task} has the spec {expected}, not {report.task_digest}", code="wrong_task"
                )
            round_number = _require_round(unit, task, report.model_digest)
            self._limiter.require(node)
            unit.merge(ValidationReport(task, report.model_digest, node, sha256_digest(text.encode()), text))
        self._combine(task, round_number, report.model_digest, load_spec(self.artifacts, expected))

    def _combine(self, task: int, round_number: int, model: str, spec: TaskSpec) -> None:
        """Compute the result without holding the database's write lock."""
        query = select(ValidationReport).filter_by(task=task, model_digest=model)
        with self.database.read() as unit:
            rows = sorted(unit.scalars(query), key=lambda each: each.node)
            stored = unit.get(ValidationRecord, (task, model))
        digests = {each.node: each.report_digest for each in rows}
        if stored is not None and stored.report_digests == digests:
            return
        record = ValidationRecord(
            task, model, digests, *combine_reports({each.node: each.report for each in rows}, spec)
        )
        with self.database.write() as unit:
            current = query.with_only_columns(ValidationReport.node, ValidationReport.report_digest)
            # Otherwise a report has arrived since, and its request stores a newer result.
            if dict(unit.execute(current).all()) == digests:
                unit.merge(record)
                facts = {"networks": len(rows)}
                event = Announcement("evaluation.validated", task, round_number, facts=facts)
                unit[StreamRepository].append(event, self.clock.now_unix_s())


def require_validation(unit: UnitOfWork, task: int, model: str | None = None) -> Validation:
    """Return the validation of a task's model, by default of the latest.

    Raises:
        NotFoundError: The task has no such model, or no network has validated it.
        ConflictError: The model is voided or forged.
    """
    model = model or require_task(unit, task).parent_digest
    _require_round(unit, task, model)
    return load_validation(unit, task, model)


def load_validation(unit: UnitOfWork, task: int, model: str) -> Validation:
    """Return a usable model's validation with the networks' names, or raise `NotFoundError`."""
    if (record := unit[ValidationRepository].get_validation(task, model)) is None:
        raise NotFoundError(
            f"no network has validated this model; each can, with `collegium node validate {task}`",
            code="not_validated",
        )
    result = Validation.model_validate_json(record.result)
    names = unit[NameRepository].get_names(list(result.networks))
    counts = Counter([*names.values(), *result.networks])
    unique = {node: name if counts[name] == 1 else f"{name} ({node})" for node, name in names.items()}
    networks = {unique.get(node, node): each for node, each in result.networks.items()}
    if influence := result.influence:
        influence = influence.model_copy(update={"network": unique.get(influence.network, influence.network)})
    return result.model_copy(update={"networks": dict(sorted(networks.items())), "influence": influence})


def combine_reports(reports: Mapping[str, str], spec: TaskSpec | None) -> tuple[dict[str, Any], str]:
    """Return the `summary` and the `result` of a `ValidationRecord`, given the stored reports by node."""
    result = Validation.combine(
        {node: NetworkValidation.model_validate_json(each) for node, each in reports.items()}, spec
    )
    return _summarize(result).model_dump(), result.model_dump_json()


def _summarize(result: Validation) -> ValidationSummaryResponse:
    is_disputed = result.overall.dispute is not None
    metrics = (
        None
        if each.is_undetermined
        else MetricResponse.from_source(each, name=name, has_noise=result.has_noise, is_disputed=is_disputed)
        for name, each in result.overall.metrics.items()
    )
    return ValidationSummaryResponse(
        nodes=tuple(result.networks),
        sites=result.sites,
        patients=result.overall.patients,
        metric=next(metrics, None),
        comparison=result.overall.comparison,
    )


def _require_round(unit: UnitOfWork, task: int, model: str) -> int:
    """Return the round that produced a usable model; 0 for the initial adapter, which can be any model."""
    if model == require_task(unit, task).terms.initial_adapter_digest:
        return 0
    return require_model(unit, model, task).round
