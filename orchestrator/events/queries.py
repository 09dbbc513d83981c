"""Database queries for the event stream."""

from collections.abc import Collection

from sqlalchemy import delete, func, or_, select

from contracts.api.events import EventResponse
from orchestrator.database import Repository
from orchestrator.events.rules import PUBLIC_PREFIXES, UNRESTRICTED_ROLES, Announcement, StreamEvent
from orchestrator.events.tables import StreamRow
from orchestrator.web.access.principal import Principal


class StreamRepository(Repository):
    """Appends and reads events."""

    def append(self, announcement: Announcement, now_unix_s: int) -> None:
        """Store an event in the hub's event stream, which the dashboard and API clients follow."""
        self._session.add(
            StreamRow(created_unix_s=now_unix_s, **vars(announcement) | {"facts": dict(announcement.facts)})
        )
        # Flush now, so that ids follow the order of appending.
        self._session.flush()

    def after(self, event_id: int, limit: int) -> list[StreamEvent]:
        """Return up to `limit` events after an id, oldest first."""
        query = select(StreamRow).where(StreamRow.id > event_id).order_by(StreamRow.id).limit(limit)
        return [_stream_event(row) for row in self._session.scalars(query)]

    def newest(
        self,
        reader: Principal,
        limit: int,
        task: int | None = None,
        round_number: int | None = None,
        kinds: Collection[str] = (),
    ) -> list[EventResponse]:
        """Return the newest events that a caller may see, newest first.

        Args:
            reader: The authenticated caller.
            limit: Maximum number of events.
            task: Keep only events of this task.
            round_number: Keep only events of this round.
            kinds: Keep only these kinds; all if empty.
        """
        about = {
            name: is_so for name, is_so in (("task", task), ("round", round_number)) if is_so is not None
        }
        query = select(StreamRow).filter_by(**about).order_by(StreamRow.id.desc()).limit(limit)
        query = query.where(StreamRow.kind.in_(kinds)) if kinds else query
        if reader.role not in UNRESTRICTED_ROLES:
            is_public = StreamRow.node.is_(None) & or_(*map(StreamRow.kind.startswith, PUBLIC_PREFIXES))
            query = query.where(is_public | StreamRow.node.in_([reader.node] if reader.node else []))
        return list(map(EventResponse.from_source, self._session.scalars(query)))

    def last_id(self) -> int:
        """Return the id of the newest event, or 0 if there is none."""
        return self._session.scalar(select(func.max(StreamRow.id))) or 0

    def remove_before(self, unix_s: int) -> None:
        """Delete events older than `unix_s`, except the newest, whose id must not be used again."""
        self._session.execute(
            delete(StreamRow).where(StreamRow.created_unix_s < unix_s, StreamRow.id < self.last_id())
        )


def _stream_event(row: StreamRow) -> StreamEvent:
    announcement = Announcement(row.kind, row.task, row.round, row.node, row.facts)
    return StreamEvent(row.id, row.created_unix_s, announcement)
