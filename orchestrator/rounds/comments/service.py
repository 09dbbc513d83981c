"""Keeps comments. An operator makes and reads those about its own network only."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Annotated

from pydantic import Field
from sqlalchemy import select, tuple_

from contracts.api.comments import CommentKind, CommentResponse
from contracts.protocol.settlement import Fault
from orchestrator.chain.projection.lookups import require_node, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import Clock
from orchestrator.common.errors import Conflict, NotFound
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.comments.tables import MAX_CHARACTERS, Comment
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from orchestrator.web.bodies import Body, WithoutNull


class CommentRequest(Body):
    """A reason, in a few sentences. It must say nothing about a patient."""

    reason: Annotated[str, Field(min_length=1, max_length=MAX_CHARACTERS), WithoutNull]


@dataclass(frozen=True)
class CommentService:
    """A second comment of a kind takes the place of the first. All raise NotAllowed and NotFound."""

    database: Database
    clock: Clock

    def decline(self, caller: Principal, task: int, node: str, request: CommentRequest) -> CommentResponse:
        """A network says that it will not approve a task. Raises Conflict while its approval stands."""
        permissions.require_node(caller, node)
        with self.database.write() as unit:
            require_node(unit, node)
            if node in require_task(unit, task).approved:
                raise Conflict("the network has approved the task; `collegium node revoke` takes that back")
            return self._save(unit, caller, "declined", (task, 0, node), request)

    def comment_on_fault(
        self, caller: Principal, kind: CommentKind, subject: tuple[int, int, str], request: CommentRequest
    ) -> CommentResponse:
        """A network's word on its fault, or an admin's that it stands; ``subject`` is task, round, node."""
        permissions.require_node(caller, subject[2])
        with self.database.write() as unit:
            result = unit[ProjectionRepository].result(*subject)
            if result is None or result.fault is Fault.NONE:
                raise NotFound("this node has no fault in that round")
            return self._save(unit, caller, kind, subject, request)

    def _save(
        self,
        unit: UnitOfWork,
        caller: Principal,
        kind: CommentKind,
        subject: tuple[int, int, str],
        request: CommentRequest,
    ) -> CommentResponse:
        (task, number, node), now_unix_s = subject, self.clock.now_unix_s()
        is_new = unit.get(Comment, (task, number, node, kind)) is None
        comment = unit.merge(Comment(task, number, node, kind, request.reason, caller.name[:100], now_unix_s))
        # Events also go to webhooks: they say that there is a comment, and not what it says.
        event = Announcement(f"{'fault' if number else 'task'}.{kind}", task, number or None, node)
        if is_new:
            unit[StreamRepository].append(event, now_unix_s)
        return CommentResponse.from_source(comment)


def load_comments(
    unit: UnitOfWork, reader: Principal, rounds: Collection[tuple[int, int]]
) -> list[CommentResponse]:
    """What a reader may see of the comments on some (task, round); round 0 is the task itself."""
    if not rounds or not permissions.may(reader, "list_comments"):
        return []
    query = (
        select(Comment)
        .where(tuple_(Comment.task, Comment.round).in_(rounds))
        .order_by(Comment.created_unix_s)
    )
    if reader.node is not None:
        query = query.filter_by(node=reader.node)
    return list(map(CommentResponse.from_source, unit.scalars(query)))
