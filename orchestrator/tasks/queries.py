"""What the hub has noted of task specs; one statement for each question."""

from collections.abc import Collection
from dataclasses import dataclass

from sqlalchemy import func, select

from contracts.api.drafts import OfferResponse
from orchestrator.chain.projection.tables import NameRow
from orchestrator.database import Repository
from orchestrator.database.base import DigestText
from orchestrator.tasks.tables import SpecNote

_OF_A_TASK = func.length(NameRow.subject) == DigestText.length
_SAME_SPEC = SpecNote.spec_digest == NameRow.subject


@dataclass(frozen=True)
class TaskHeading:
    """What people know a task by. ``asked`` are the nodes that the pages ask: all, if it is empty."""

    name: str | None = None
    purpose: str | None = None
    asked: tuple[str, ...] = ()


class SpecRepository(Repository):
    """Headings of tasks, and offers."""

    def headings(self, spec_digests: Collection[str]) -> dict[str, TaskHeading]:
        """A heading for each digest; an empty one for a task that was made past the hub."""
        columns = select(NameRow.subject, NameRow.name, SpecNote.purpose, SpecNote.asked)
        query = columns.outerjoin(SpecNote, _SAME_SPEC).where(NameRow.subject.in_(spec_digests))
        return dict.fromkeys(spec_digests, TaskHeading()) | {
            digest: TaskHeading(name, purpose, tuple(asked or ()))
            for digest, name, purpose, asked in self._session.execute(query)
        }

    def names(self) -> dict[str, str]:
        """The name of every task that was ever drafted here, by its spec's digest."""
        return {row.subject: row.name for row in self._session.scalars(select(NameRow).where(_OF_A_TASK))}

    def unread(self, limit: int) -> list[str]:
        """The digests of specs that have a name and no note."""
        query = select(NameRow.subject).outerjoin(SpecNote, _SAME_SPEC)
        return list(
            self._session.scalars(query.where(_OF_A_TASK, SpecNote.spec_digest.is_(None)).limit(limit))
        )

    def note(self, spec_digest: str, purpose: str | None) -> SpecNote:
        """A spec's note, made if there is none."""
        note = self._session.get(SpecNote, spec_digest) or SpecNote(spec_digest)
        note.purpose = purpose
        self._session.add(note)
        return note

    def sources(self) -> dict[str, str]:
        """By spec digest, the model that its first adapter was cut from, where that has other bytes."""
        query = select(SpecNote.spec_digest, SpecNote.source_digest)
        return {spec: source for spec, source in self._session.execute(query) if source is not None}

    def offers(self) -> list[OfferResponse]:
        """All offers, by base model and size."""
        found = self._session.scalars(select(SpecNote.offer).where(SpecNote.offer.is_not(None)))
        offers = map(OfferResponse.model_validate, found)
        return sorted(offers, key=lambda offer: (offer.base_model, offer.adapter_bytes, offer.offer))

    def names_digest(self, digest: str) -> bool:
        """Whether an offer needs an artifact."""
        return any(digest in (offer.offer, offer.initial_adapter_digest) for offer in self.offers())
