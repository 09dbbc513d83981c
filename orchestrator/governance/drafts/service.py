"""Manages task templates and turns drafts into governance actions (ADR 0065), without loading a model."""

import logging
from contextlib import suppress
from dataclasses import dataclass

from collegium.common.web.errors import (
    ConflictError,
    NotFoundError,
    TooLargeError,
    UnavailableError,
    UnprocessableError,
)
from contracts.api.council import GovernanceActionResponse
from contracts.api.drafts import DraftPreview, ExamplePart, TaskDraft, TaskTemplateResponse
from contracts.api.statistics import DatasetStatistics, StatisticsResponse
from contracts.errors import ProtocolError
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.settlement import count_tolerated_dishonest
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.data import example_parts
from orchestrator.artifacts.checks import (
    check_stored_adapter,
    check_stored_plugin,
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
    build_draft,
    build_spec,
    build_terms,
    describe_template,
    have_same_layout,
    resolve_requested_nodes,
)
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.tables import SpecMetadata, TemplateStatistics

logger = logging.getLogger(__name__)

MAX_TASK_TEMPLATES = 100
_SPECS_PER_TICK = 5
_UNUSABLE = (NotFoundError, UnprocessableError, TooLargeError, ProtocolError)
"""Errors that mean an artifact is missing or invalid."""


@dataclass
class _BuildResult:
    """The parts built from a draft so far."""

    spec: TaskSpec | None = None
    terms: Terms | None = None
    requested_nodes: tuple[str, ...] = ()
    seats: int | None = None
    error: InvalidDraftError | None = None


@dataclass(frozen=True)
class DraftService:
    """Builds task specs from templates and drafts."""

    database: Database
    artifacts: ArtifactStore
    actions: GovernanceActionService

    def add_template(self, spec_digest: str) -> TaskTemplateResponse:
        """Offer a task spec from the artifact store as a template for new tasks, and return the template.

        Raises:
            UnprocessableError: The spec or its initial adapter is missing or invalid.
            ConflictError: The hub already has the maximum number of templates.
        """
        spec = load_spec(self.artifacts, spec_digest)
        check_stored_adapter(self.artifacts, spec.manifest, spec.initial_adapter_digest)
        check_stored_plugin(self.artifacts, spec)
        with self.database.write() as unit:
            if (
                sum(each.task_template != spec_digest for each in unit[SpecRepository].task_templates())
                >= MAX_TASK_TEMPLATES
            ):
                raise ConflictError(f"the hub keeps {MAX_TASK_TEMPLATES} task templates; delete one first")
            task_template = describe_template(spec)
            unit[SpecRepository].upsert(spec_digest, spec).task_template = task_template.model_dump()
        return task_template

    def delete_template(self, spec_digest: str) -> None:
        """Remove a task template, or raise `NotFoundError`. Tasks created from it are not affected."""
        with self.database.write() as unit:
            _require_template(unit, spec_digest).task_template = None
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

    def preview(self, draft: TaskDraft) -> DraftPreview:
        """Return a draft's task spec, on-chain parameters and rendered example, without storing them.

        An invalid draft does not raise: its first error is returned in `problem`.
        """
        built = self._build(draft)
        spec, terms, seats = built.spec, built.terms, built.seats
        parts = example_parts(spec.data, spec.example) if spec and spec.example else []
        return DraftPreview(
            problem=None if built.error is None else built.error.problem,
            spec=None if spec is None else spec.model_dump(mode="json", by_alias=True, exclude_unset=True),
            example=tuple(ExamplePart(text=text, is_target=is_target) for text, is_target in parts),
            terms=terms,
            seats=seats,
            tolerated_dishonest=count_tolerated_dishonest(seats, terms.voters) if terms and seats else None,
            min_tolerated_dishonest=terms.tolerated_dishonest if terms else None,
        )

    def create(self, draft: TaskDraft) -> GovernanceActionResponse:
        """Store a draft's spec, and draft the governance action that creates the task.

        Raises:
            InvalidDraftError: A field is invalid, or the name is taken.
        """
        built = self._build(draft)
        spec, terms = built.spec, built.terms
        if built.error is not None:
            raise built.error
        assert spec is not None
        assert terms is not None
        self.artifacts.put(spec.digest, [spec.canonical_bytes()])
        check_stored_task(self.artifacts, terms)
        with self.database.write() as unit:
            if error := self._check_name(unit, spec.name, terms):
                raise error
            unit[NameRepository].set_name(spec.digest, spec.name)
            note = unit[SpecRepository].upsert(spec.digest, spec)
            note.requested_nodes = list(built.requested_nodes)
            return self.actions.draft(unit, CreateTask(terms=terms))

    def draft_from_task(self, task: int, start_from: str | None = None) -> TaskDraft:
        """Return a draft that repeats a task, optionally starting from the model `start_from`.

        Raises:
            NotFoundError: The task does not exist.
            UnprocessableError: Its spec is not stored.
        """
        with self.database.read() as unit:
            terms, names = require_task(unit, task).terms, unit[SpecRepository].names()
            (metadata,) = unit[SpecRepository].load_metadata([terms.spec_digest]).values()
            requested_nodes = tuple(metadata.requested_nodes)
            nodes = unit[ProjectionRepository].get_nodes(requested_nodes)
        draft = build_draft(load_spec(self.artifacts, terms.spec_digest), terms, set(names.values()))
        still_in = tuple(node for node in requested_nodes if node in nodes and nodes[node].admitted)
        return draft.model_copy(update={"start_from": start_from, "requested_nodes": still_in})

    def _build(self, draft: TaskDraft) -> _BuildResult:
        built = _BuildResult()
        with self.database.read() as unit:
            chain = unit[ProjectionRepository]
            is_known = any(
                each.task_template == draft.task_template for each in unit[SpecRepository].task_templates()
            )
            is_known = is_known or bool(chain.find_tasks_by_spec(draft.task_template))
            finals = [] if draft.start_from is None else chain.find_final_rounds(draft.start_from)
            final = next(filter(unit[AggregateRepository].is_usable, finals), None)
            source_digest = None if final is None else require_task(unit, final.task).terms.spec_digest
            groups = {node.node: node.group for node in chain.nodes() if node.admitted}
            now_unix_s = chain_time_unix_s(unit, self.actions.clock)
        try:
            template = self._spec("task_template", draft.task_template if is_known else None)
            initial_adapter_digest = template.initial_adapter_digest
            if draft.start_from is None:
                self._require_stored("task_template", initial_adapter_digest, template.manifest.file_bytes)
            elif finals and final is None:
                raise InvalidDraftError("start_from", "invalid", "this model is voided or forged")
            else:
                source = self._spec("start_from", source_digest)
                initial_adapter_digest = self._first_adapter(template, source, draft.start_from)
            built.spec = build_spec(draft, template, initial_adapter_digest)
            built.terms = build_terms(draft, built.spec, self.actions.deployment, now_unix_s)
            built.requested_nodes = resolve_requested_nodes(draft, groups)
            built.seats = len({groups[node] for node in built.requested_nodes or groups})
        except InvalidDraftError as error:
            built.error = error
        with self.database.read() as unit:
            built.error = self._check_name(unit, draft.name, built.terms) or built.error
        return built

    def _spec(self, field: str, digest: str | None) -> TaskSpec:
        if digest is None:
            raise InvalidDraftError(field, "unknown", "the hub does not know this digest")
        try:
            return load_spec(self.artifacts, digest)
        except _UNUSABLE as error:
            raise InvalidDraftError(field, "unknown", str(error)) from error

    def _require_stored(self, field: str, digest: str, size_bytes: int) -> None:
        with suppress(NotFoundError):
            if self.artifacts.size_bytes(digest) == size_bytes:
                return
        raise InvalidDraftError(field, "unknown", f"the hub has no adapter {digest} of this layout")

    def _first_adapter(self, template: TaskSpec, source: TaskSpec, model: str) -> str:
        """Return a model's digest, if it is stored and suits the template as an initial adapter."""
        if not have_same_layout(template, source):
            raise InvalidDraftError(
                "start_from", "other_layout", "its base model or adapter differs from the template's"
            )
        self._require_stored("start_from", model, source.manifest.file_bytes)
        return model

    def _check_name(self, unit: UnitOfWork, name: str, terms: Terms | None) -> InvalidDraftError | None:
        """Return an error if a task, or a different pending action, already uses the name."""
        for digest in [digest for digest, its in unit[SpecRepository].names().items() if its == name]:
            if tasks := unit[ProjectionRepository].find_tasks_by_spec(digest):
                return InvalidDraftError("name", "taken", f"task {tasks[0].task} has this name")
            last = unit[GovernanceActionRepository].latest_by_topic(digest)
            if last is None or last.file.action.expiry_unix_s < chain_time_unix_s(unit, self.actions.clock):
                continue
            if terms is None or last.file.action.call != CreateTask(terms=terms):
                return InvalidDraftError(
                    "name", "taken", f"action {last.digest} has this name; discard it first"
                )
        return None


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
        # The spec of a task that was created directly on chain may be uploaded late, but no round is
        # played without it.
        played = {task.terms.spec_digest for task in unit[ProjectionRepository].tasks() if task.rounds_played}
        others = unit[SpecRepository].filter_unindexed(played.difference(drafted))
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
                note.task_template = describe_template(spec).model_dump() | {"asks_for_counts": False}
