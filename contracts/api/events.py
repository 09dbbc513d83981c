"""Schemas for server-sent events."""

from contracts.api.base import ResponseModel


class EventResponse(ResponseModel):
    """The data of one server-sent event."""

    kind: str
    task: int | None
    round: int | None
    node: str | None
    created_unix_s: int
    facts: dict[str, str | int | bool | None]
