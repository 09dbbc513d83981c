"""Manages task templates and turns drafts into governance actions, without loading a model."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from collegium.common.web.audit_context import set_audit_subject
from collegium.common.web.errors import (
    ConflictError,
    NotFoundError,
    TooLargeError,
    UnavailableError,
    UnprocessableError,
)
from contracts.api.council import GovernanceActionResponse
from contracts.api.drafts import TaskTemplateResponse, TemplateTaskRequest
from contracts.api.statistics import DatasetStatistics, StatisticsResponse
from contracts.errors import ProtocolError
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.artifacts.checks import (
    check_named_files,
    check_stored_adapter,
    check_stored_task,
    load_spec,
)
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import chain_time_unix_s, require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.drafts.rules import (
    InvalidDraftError,
    build_spec,
    describe_template,
    have_same_layout,
    resolve_requested_nodes,
    suggest_request,
)
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.tables import SpecMetadata, TemplateStatistics

logger = logging.getLogger(__name__)

MAX_TASK_TEMPLATES = 100
_SPECS_PER_TICK = 5
_UNUSABLE = (NotFoundError, UnprocessableError, TooLargeError, ProtocolError)
"""Errors that mean an artifact is missing or invalid."""


@dataclass(frozen=True)
class DraftService:
    """Keeps the task templates, and creates tasks from them."""

    database: Database
    artifacts: ArtifactStore
    actions: GovernanceActionService

    def add_template(self, spec_digest: str, *, asks_for_counts: bool = True) -> TaskTemplateResponse:
        """Offer a task spec from the artifact store as a template for new tasks, and return the template.

        Args:
            spec_digest: The spec's digest.
            asks_for_counts: Whether hospitals are asked to count their records for it. If they already are,
                False does not withdraw that request.

        Raises:
            UnprocessableError: The spec or its initial adapter is missing or invalid.
            ConflictError: The hub already has the maximum number of templates.
        """
        spec = load_spec(self.artifacts, spec_digest)
        check_stored_adapter(self.artifacts, spec.manifest, spec.initial_adapter_digest)
        check_named_files(self.artifacts, spec)
        set_audit_subject(spec.name)
        with self.database.write() as unit:
            if (
                sum(each.task_template != spec_digest for each in unit[SpecRepository].task_templates())
                >= MAX_TASK_TEMPLATES
            ):
                raise ConflictError(f"the hub keeps {MAX_TASK_TEMPLATES} task templates; delete one first")
            note = unit[SpecRepository].upsert(spec_digest, spec)
            if asks_for_counts or note.task_template is None:
                note.task_template = describe_template(spec, asks_for_counts=asks_for_counts).model_dump()
            return TaskTemplateResponse.model_validate(note.task_template)

    def delete_template(self, spec_digest: str) -> None:
        """Remove a task template, or raise `NotFoundError`. Tasks created from it are not affected."""
        with self.database.write() as unit:
            record = _require_template(unit, spec_digest)
            set_audit_subject((record.task_template or {}).get("name"))
            record.task_template = None
            unit[SpecRepository].delete_statistics(spec_digest)

    def load_template(self, spec_digest: str) -> TaskSpec:
        """Return a task template's spec, or raise `NotFoundError`."""
        with self.database.read() as unit:
            _require_template(unit, spec_digest)
        return load_spec(self.artifacts, spec_digest)

    def store_statistics(
        self, spec_digest: str, node: str, statistics: DatasetStatistics
    ) -> StatisticsResponse:
        """Replace a network's statistics for a task template, or raise `NotFoundError`."""
        row = TemplateStatistics(spec_digest, node, self.actions.clock.now_unix_s(), statistics.model_dump())
        with self.database.write() as unit:
            _require_template(unit, spec_digest)
            unit.merge(row)
        return StatisticsResponse.model_validate(row)

    def load_source(self, spec_digest: str) -> TaskSpec:
        """Return the spec of a template or of an existing task, or raise `InvalidDraftError`."""
        with self.database.read() as unit:
            is_known = any(
                each.task_template == spec_digest for each in unit[SpecRepository].task_templates()
            )
            is_known = is_known or bool(unit[ProjectionRepository].find_tasks_by_spec(spec_digest))
        if not is_known:
            raise InvalidDraftError("task_template", "no template or task has this digest")
        return self._load_spec("task_template", spec_digest)

    def suggest_task(self, spec_digest: str, terms: Mapping[str, object]) -> TemplateTaskRequest:
        """Return a request with a template's own name and purpose, and its default terms but for `terms`.

        Raises:
            InvalidDraftError: The template is unknown, or its spec is not stored.
            InvalidTermsError: A term is unknown or invalid.
        """
        spec = self.load_source(spec_digest)
        with self.database.read() as unit:
            return suggest_request(spec, spec.build_terms(**terms), _list_task_names(unit))

    def suggest_repetition(self, task: int) -> TemplateTaskRequest:
        """Return a request that repeats a task under a new name, and without a delayed start.

        Raises:
            NotFoundError: The task does not exist.
            InvalidDraftError: Its spec is not stored.
        """
        with self.database.read() as unit:
            terms, taken = require_task(unit, task).terms, _list_task_names(unit)
            (metadata,) = unit[SpecRepository].load_metadata([terms.spec_digest]).values()
            groups = _load_groups(unit)
            still_admitted = tuple(node for node in metadata.requested_nodes if node in groups)
        spec = self._load_spec("task_template", terms.spec_digest)
        request = suggest_request(
            spec, terms.model_copy(update={"not_before_unix_s": 0}), {*taken, spec.name}
        )
        return request.model_copy(update={"requested_nodes": still_admitted})

    def create(self, request: TemplateTaskRequest) -> GovernanceActionResponse:
        """Store the spec of a task from a template, and draft the governance action that creates the task.

        Raises:
            InvalidDraftError: A field is invalid, or the name is taken.
            UndescribedTaskError: The name or the purpose is blank or a placeholder.
            InvalidTermsError: The contracts would reject the terms.
            UnprocessableError: The terms do not suit the spec, or the initial adapter is not stored.
        """
        template = self.load_source(request.task_template)
        if request.start_from is not None:
            self._require_usable_model(template, request.start_from)
        spec = build_spec(request, template)
        terms = spec.build_terms(**request.terms)
        with self.database.read() as unit:
            nodes = resolve_requested_nodes(request.requested_nodes, _load_groups(unit), terms.min_seats)
        self.artifacts.put(spec.digest, [spec.canonical_bytes()])
        check_stored_task(self.artifacts, terms)
        with self.database.write() as unit:
            self._require_free_name(unit, spec.name, terms)
            unit[NameRepository].set_name(spec.digest, spec.name)
            unit[SpecRepository].upsert(spec.digest, spec).requested_nodes = nodes
            return self.actions.draft(unit, CreateTask(terms=terms))

    def _load_spec(self, field: str, digest: str) -> TaskSpec:
        try:
            return load_spec(self.artifacts, digest)
        except _UNUSABLE as error:
            raise InvalidDraftError(field, str(error)) from error

    def _require_usable_model(self, template: TaskSpec, model: str) -> None:
        """Raise `InvalidDraftError` unless a round's valid model can be the template's initial adapter."""
        with self.database.read() as unit:
            finals = unit[ProjectionRepository].find_final_rounds(model)
            if (final := next(filter(unit[AggregateRepository].is_usable, finals), None)) is None:
                raise InvalidDraftError("start_from", "no task has this model, or it is voided or forged")
            source_digest = require_task(unit, final.task).terms.spec_digest
        if not have_same_layout(template, self._load_spec("start_from", source_digest)):
            raise InvalidDraftError("start_from", "its base model or adapter differs from the template's")

    def _require_free_name(self, unit: UnitOfWork, name: str, terms: Terms) -> None:
        """Raise `InvalidDraftError` if a task, or a different pending action, already uses the name."""
        for digest in [digest for digest, its in unit[SpecRepository].names().items() if its == name]:
            if tasks := unit[ProjectionRepository].find_tasks_by_spec(digest):
                raise InvalidDraftError("name", f"task {tasks[0].task} has this name", "name_taken")
            last = unit[GovernanceActionRepository].latest_by_topic(digest)
            if last is None or last.file.action.expiry_unix_s < chain_time_unix_s(unit, self.actions.clock):
                continue
            if last.file.action.call != CreateTask(terms=terms):
                raise InvalidDraftError(
                    "name", f"action {last.digest} has this name; discard it first", "name_taken"
                )


def _load_groups(unit: UnitOfWork) -> dict[str, int]:
    return {node.node: node.group for node in unit[ProjectionRepository].nodes() if node.admitted}


def _list_task_names(unit: UnitOfWork) -> set[str]:
    """Return the names of the specs that a task or a governance action uses."""
    return {
        name
        for digest, name in unit[SpecRepository].names().items()
        if unit[ProjectionRepository].find_tasks_by_spec(digest)
        or unit[GovernanceActionRepository].latest_by_topic(digest)
    }


def _require_template(unit: UnitOfWork, spec_digest: str) -> SpecMetadata:
    if (note := unit.get(SpecMetadata, spec_digest)) is None or note.task_template is None:
        raise NotFoundError(f"the hub has no task template {spec_digest}")
    return note


def index_new_specs(database: Database, artifacts: ArtifactStore) -> None:
    """Read a batch of task specs that are not indexed yet, and store their metadata.

    A spec that was drafted at the hub also becomes a task template if there is room, its initial adapter is
    not a trained model, and no template has the same base model and initial adapter. If the store is
    unavailable, the next call retries.
    """
    with database.read() as unit:
        drafted = unit[SpecRepository].unindexed(_SPECS_PER_TICK)
        # The spec of a task that was created directly on chain may be uploaded late, but no node approves
        # the task without it.
        begun = {
            task.terms.spec_digest for task in unit[ProjectionRepository].tasks() if task.rounds_requested
        }
        others = unit[SpecRepository].filter_unindexed(begun.difference(drafted))
    for digest in drafted + others[:_SPECS_PER_TICK]:
        try:
            spec = load_spec(artifacts, digest)
        except _UNUSABLE:
            spec = None
        except (UnavailableError, OSError) as error:
            logger.warning("cannot read a task spec, will retry: %s", error)
            return
        with database.write() as unit:
            task_templates = unit[SpecRepository].task_templates()
            note = unit[SpecRepository].upsert(digest, spec)
            if spec is None or digest in others or len(task_templates) >= MAX_TASK_TEMPLATES:
                continue
            known = {(each.base_model_digest, each.initial_adapter_digest) for each in task_templates}
            is_trained = bool(unit[ProjectionRepository].find_final_rounds(spec.initial_adapter_digest))
            if (spec.base_model.digest, spec.initial_adapter_digest) not in known and not is_trained:
                # Otherwise hospitals would be asked for counts while the task awaits the council.
                note.task_template = describe_template(spec, asks_for_counts=False).model_dump()
