"""Stores comments. Operators can write and read only comments about their own network."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Annotated

from pydantic import Field
from sqlalchemy import select, tuple_

from collegium.common.web.errors import ConflictError, NotFoundError
from contracts.api.rounds import CommentKind, CommentResponse
from contracts.protocol.settlement import Fault
from orchestrator.chain.projection.lookups import require_node, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.tables import MAX_CHARACTERS, Comment
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from orchestrator.web.bodies import Body, NoNullBytes


class CommentRequest(Body):
    """A reason in a few sentences. It must not contain patient information."""

    reason: Annotated[str, Field(min_length=1, max_length=MAX_CHARACTERS), NoNullBytes]


@dataclass(frozen=True)
class CommentService:
    """Stores comments. A new comment replaces an earlier one of the same kind and subject."""

    database: Database
    clock: WallClock

    def add(
        self, caller: Principal, kind: CommentKind, subject: tuple[int, int, str], request: CommentRequest
    ) -> CommentResponse:
        """Store why a network declines a task, or a comment on its failure in a round (a fault).

        Args:
            caller: The comment's author.
            kind: `"declined"` for a task. For a fault, `"explained"` by its node or `"upheld"` by an admin.
            subject: The task, round and node. The round is 0 for `"declined"`.
            request: The reason.

        Raises:
            NotAllowedError: The caller operates another network.
            NotFoundError: The task, node or fault does not exist.
            ConflictError: The network currently approves the task that it declines.
        """
        (task, number, node), now_unix_s = subject, self.clock.now_unix_s()
        permissions.require_node(caller, node)
        with self.database.write() as unit:
            if kind != "declined":
                result = unit[ProjectionRepository].result(*subject)
                if result is None or result.fault is Fault.NONE:
                    raise NotFoundError("this node has no fault in that round")
            elif require_node(unit, node).node in require_task(unit, task).approved:
                raise ConflictError(
                    "the network has approved the task; `collegium node revoke` takes that back"
                )
            if unit.get(Comment, (*subject, kind)) is None:
                # Events reach more readers than comments do, so they never include the comment's text.
                event = Announcement(f"{'fault' if number else 'task'}.{kind}", task, number or None, node)
                unit[StreamRepository].append(event, now_unix_s)
            comment = unit.merge(Comment(*subject, kind, request.reason, caller.name[:100], now_unix_s))
            return CommentResponse.from_source(comment)


def load_comments(
    unit: UnitOfWork, reader: Principal, rounds: Collection[tuple[int, int]]
) -> list[CommentResponse]:
    """Return the comments that a caller may read, oldest first.

    Args:
        unit: Database transaction.
        reader: The authenticated caller.
        rounds: `(task, round)` pairs; round 0 selects comments on the task itself.
    """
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
