"""Schemas for server-sent events and webhooks."""

from enum import StrEnum

from contracts.api.base import ResponseModel


class EventResponse(ResponseModel):
    """The data of one server-sent event."""

    kind: str
    task: int | None
    round: int | None
    node: str | None
    created_unix_s: int
    facts: dict[str, str | int | bool | None]


class WebhookResponse(ResponseModel):
    """A webhook subscription. `node` is the network that owns it, or null for an admin's."""

    id: int
    node: str | None
    url: str
    kinds: tuple[str, ...]
    created_unix_s: int


class WebhookSecretResponse(WebhookResponse):
    """A new webhook subscription with its signing secret, which is shown only once."""

    secret: str


class DeliveryStatus(StrEnum):
    """Status of a webhook delivery. `dead` means that all retries failed."""

    PENDING = "pending"
    DELIVERED = "delivered"
    DEAD = "dead"


class DeliveryResponse(ResponseModel):
    """The delivery of one event to one webhook. `response_status` is the last attempt's HTTP status."""

    id: int
    message_id: str
    event: int
    status: DeliveryStatus
    attempts: int
    next_unix_s: int
    changed_unix_s: int
    response_status: int | None
    error: str | None
