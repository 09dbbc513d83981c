"""What happens, and the webhooks that are told of it."""

from enum import StrEnum

from contracts.api.base import ResponseModel


class EventResponse(ResponseModel):
    """The data of one server-sent event; its id and kind are the event's own."""

    kind: str
    task: int | None
    round: int | None
    node: str | None
    created_unix_s: int
    facts: dict[str, str | int | bool | None]


class WebhookResponse(ResponseModel):
    """A receiver."""

    id: int
    url: str
    kinds: tuple[str, ...]
    created_unix_s: int


class WebhookSecretResponse(WebhookResponse):
    """A new receiver with its secret, which is never shown again."""

    secret: str


class DeliveryStatus(StrEnum):
    """Where a delivery stands."""

    PENDING = "pending"
    DELIVERED = "delivered"
    DEAD = "dead"


class DeliveryResponse(ResponseModel):
    """One event for one receiver; ``response_status`` is the status of its last answer."""

    id: int
    message_id: str
    event: int
    status: DeliveryStatus
    attempts: int
    next_unix_s: int
    changed_unix_s: int
    response_status: int | None
    error: str | None
