"""Offers, and drafts on their way to the council's order (ADR 0065). The hub runs no model for them."""

import logging
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass

from contracts.api.council import GovernanceActionResponse
from contracts.api.drafts import DraftPreview, ExamplePart, OfferResponse, TaskDraft
from contracts.digests import digest_of_pieces
from contracts.errors import ProtocolError
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.example import example_parts
from orchestrator.artifacts.checks import check_stored_adapter, check_stored_task, stored_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.lookups import chain_time_unix_s, task_of_unit
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.errors import Conflict, NotFound, TooLarge, Unavailable, UnprocessableError
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.drafts.rules import (
    InvalidDraft,
    asked_of,
    draft_of,
    have_one_layout,
    offer_of,
    spec_of,
    terms_of,
)
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.tables import SpecNote

logger = logging.getLogger(__name__)

MAX_OFFERS = 100
_SPECS_IN_A_TURN = 5
_UNUSABLE = (NotFound, UnprocessableError, TooLarge, ProtocolError)
"""An artifact is not stored, or is not what it is said to be."""


@dataclass
class _Made:
    """What a draft has given so far; ``source`` is the spec of the task that ``start_from`` is a model of."""

    spec: TaskSpec | None = None
    terms: Terms | None = None
    source: TaskSpec | None = None
    asked: tuple[str, ...] = ()
    error: InvalidDraft | None = None


@dataclass(frozen=True)
class DraftService:
    """Makes specs of offers and drafts."""

    records: Database
    artifacts: ArtifactStore
    actions: GovernanceActionService

    def offer(self, spec_digest: str) -> OfferResponse:
        """Offer a stored spec as a template. Raises Conflict past the bound, else as ``stored_spec``."""
        spec = stored_spec(self.artifacts, spec_digest)
        check_stored_adapter(self.artifacts, spec.manifest, spec.initial_adapter_digest)
        with self.records.write() as unit:
            if sum(each.offer != spec_digest for each in unit[SpecRepository].offers()) >= MAX_OFFERS:
                raise Conflict(f"the hub keeps {MAX_OFFERS} offers; withdraw one")
            offer = offer_of(spec)
            unit[SpecRepository].note(spec_digest, spec.purpose).offer = offer.model_dump()
        return offer

    def withdraw(self, spec_digest: str) -> None:
        """Take an offer off the list; tasks that were made of it stay as they are. Raises NotFound."""
        with self.records.write() as unit:
            if (note := unit.get(SpecNote, spec_digest)) is None or note.offer is None:
                raise NotFound(f"the hub has no offer {spec_digest}")
            note.offer = None

    def preview(self, draft: TaskDraft) -> DraftPreview:
        """What ``create`` would make of a draft, or its first fault; nothing is stored."""
        made = self._make(draft)
        spec = made.spec
        parts = example_parts(spec.data, spec.example) if spec and spec.example else []
        return DraftPreview(
            fault=None if made.error is None else made.error.fault,
            spec=None if spec is None else spec.model_dump(mode="json", by_alias=True, exclude_unset=True),
            example=tuple(ExamplePart(text=text, is_learnt=is_learnt) for text, is_learnt in parts),
            terms=made.terms,
        )

    def create(self, draft: TaskDraft) -> GovernanceActionResponse:
        """Store the spec and draft the order. Raises InvalidDraft, and as ``GovernanceActionService.create_task``."""
        made = self._make(draft)
        spec, terms = made.spec, made.terms
        if made.error is not None:
            raise made.error
        assert spec is not None
        assert terms is not None
        if made.source and draft.start_from not in (None, spec.initial_adapter_digest):
            pieces = self._without_momentum(made.source, str(draft.start_from))
            self.artifacts.put(spec.initial_adapter_digest, pieces, spec.manifest.file_bytes)
        self.artifacts.put(spec.digest, [spec.canonical_bytes()])
        check_stored_task(self.artifacts, terms)
        with self.records.write() as unit:
            if error := self._taken(unit, spec.name, terms):
                raise error
            unit[NameRepository].set_name(spec.digest, spec.name)
            note = unit[SpecRepository].note(spec.digest, spec.purpose)
            note.asked = list(made.asked)
            if draft.start_from not in (None, spec.initial_adapter_digest):
                note.source_digest = draft.start_from
            return self.actions.draft(unit, CreateTask(terms=terms))

    def of_task(self, task: int, start_from: str | None = None) -> TaskDraft:
        """A draft that trains a task again, or goes on from a model. Raises NotFound, UnprocessableError."""
        with self.records.read() as unit:
            terms, names = task_of_unit(unit, task).terms, unit[SpecRepository].names()
            asked = unit[SpecRepository].headings([terms.spec_digest])[terms.spec_digest].asked
            nodes = unit[ProjectionRepository].nodes_of(asked)
        draft = draft_of(stored_spec(self.artifacts, terms.spec_digest), terms, set(names.values()))
        still_in = tuple(node for node in asked if node in nodes and nodes[node].admitted)
        return draft.model_copy(update={"start_from": start_from, "asked": still_in})

    def _make(self, draft: TaskDraft) -> _Made:
        made = _Made()
        with self.records.read() as unit:
            chain = unit[ProjectionRepository]
            is_offered = any(each.offer == draft.offer for each in unit[SpecRepository].offers())
            is_offered = is_offered or bool(chain.tasks_of_spec(draft.offer))
            final = None if draft.start_from is None else chain.final_round_of(draft.start_from)
            source_digest = None if final is None else task_of_unit(unit, final.task).terms.spec_digest
            groups = {node.node: node.group for node in chain.nodes() if node.admitted}
            now_unix_s = chain_time_unix_s(unit, self.actions.clock)
        try:
            template = self._spec("offer", draft.offer if is_offered else None)
            initial_adapter_digest = template.initial_adapter_digest
            if draft.start_from is None:
                self._require_stored("offer", initial_adapter_digest, template.manifest.file_bytes)
            else:
                made.source = self._spec("start_from", source_digest)
                initial_adapter_digest = self._first_adapter(template, made.source, draft.start_from)
            made.spec = spec_of(draft, template, initial_adapter_digest)
            made.terms = terms_of(draft, made.spec, self.actions.deployment, now_unix_s)
            made.asked = asked_of(draft, groups)
        except InvalidDraft as error:
            made.error = error
        with self.records.read() as unit:
            made.error = self._taken(unit, draft.name, made.terms) or made.error
        return made

    def _spec(self, field: str, digest: str | None) -> TaskSpec:
        if digest is None:
            raise InvalidDraft(field, "unknown", "the hub knows none with this digest")
        try:
            return stored_spec(self.artifacts, digest)
        except _UNUSABLE as error:
            raise InvalidDraft(field, "unknown", str(error)) from error

    def _require_stored(self, field: str, digest: str, size_bytes: int) -> None:
        with suppress(NotFound):
            if self.artifacts.size_bytes(digest) == size_bytes:
                return
        raise InvalidDraft(field, "unknown", f"the hub has no adapter {digest} of this layout")

    def _first_adapter(self, template: TaskSpec, source: TaskSpec, model: str) -> str:
        """The digest of a model as a task's first adapter, which never has momentum."""
        if not have_one_layout(template, source):
            raise InvalidDraft("start_from", "other_layout", "its base model or adapter is not the offer's")
        self._require_stored("start_from", model, source.parent_manifest.file_bytes)
        if source.parent_manifest == source.manifest:
            return model
        return digest_of_pieces(self._without_momentum(source, model))

    def _without_momentum(self, source: TaskSpec, model: str) -> Iterator[bytes]:
        with closing(self.artifacts.chunks(model)) as chunks:
            yield from source.manifest.cut_from(source.parent_manifest, chunks)

    def _taken(self, unit: UnitOfWork, name: str, terms: Terms | None) -> InvalidDraft | None:
        """A name belongs to a task on chain, or to an order under way; the same order again is no fault."""
        for digest in [digest for digest, its in unit[SpecRepository].names().items() if its == name]:
            if tasks := unit[ProjectionRepository].tasks_of_spec(digest):
                return InvalidDraft("name", "taken", f"task {tasks[0].task} has this name")
            last = unit[GovernanceActionRepository].last_about(digest)
            if last is None or last.file.action.expiry_unix_s < chain_time_unix_s(unit, self.actions.clock):
                continue
            if terms is None or last.file.action.call != CreateTask(terms=terms):
                return InvalidDraft("name", "taken", f"order {last.digest} has this name; discard it first")
        return None


def note_new_specs(records: Database, artifacts: ArtifactStore) -> None:
    """For the worker: note the purpose of tasks that came with a finished spec, and offer what is new."""
    with records.read() as unit:
        unread = unit[SpecRepository].unread(_SPECS_IN_A_TURN)
    for digest in unread:
        try:
            spec = stored_spec(artifacts, digest)
        except _UNUSABLE:
            spec = None
        except (Unavailable, OSError) as error:
            logger.warning("a task's spec is read later: %s", error)
            return
        with records.write() as unit:
            offers = unit[SpecRepository].offers()
            note = unit[SpecRepository].note(digest, None if spec is None else spec.purpose)
            if spec is None or len(offers) >= MAX_OFFERS:
                continue
            known = {(each.base_model_digest, each.initial_adapter_digest) for each in offers}
            is_trained = unit[ProjectionRepository].final_round_of(spec.initial_adapter_digest) is not None
            if (spec.base_model.digest, spec.initial_adapter_digest) not in known and not is_trained:
                note.offer = offer_of(spec).model_dump()
