"""Database tables for webhook subscriptions and deliveries."""

from sqlalchemy import JSON, BigInteger, ForeignKey, Index, LargeBinary, String, UniqueConstraint
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.access.credentials import DerivedRecord
from collegium.common.database.base import Address, Record, RowNumber
from contracts.api.events import DeliveryStatus
from orchestrator.events.rules import Announcement, is_visible_to_network

MAX_ERROR_LENGTH = 300
TEST_EVENT = "webhook.test"
"""An event kind that is delivered only to the subscription it names."""


class Subscription(DerivedRecord):
    """A webhook. `kinds` lists event kinds or families such as `round.*`; an empty list means all."""

    __tablename__ = "webhooks"
    # Ids are never reused, because message ids contain them.
    __table_args__ = {"sqlite_autoincrement": True}  # noqa: RUF012

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    url: Mapped[str] = mapped_column(String(2000))
    kinds: Mapped[list[str]] = mapped_column(JSON)
    salt: Mapped[bytes] = mapped_column(LargeBinary)
    """Combined with the hub's master key to derive the signing secret."""
    after_event: Mapped[int]
    """Id of the last event for which deliveries have been queued."""
    created_unix_s: Mapped[int]
    node: Mapped[str | None] = mapped_column(Address, default=None)
    """The network whose operator created it; None for an admin's."""
    signer: Mapped[str | None] = mapped_column(Address, default=None)
    """The signing key with which that operator signed in. Replacing the key deletes the webhook."""

    def wants(self, kind: str) -> bool:
        """Return whether the subscription includes an event kind."""
        family = kind.split(".")[0]
        return not self.kinds or kind in self.kinds or f"{family}.*" in self.kinds

    def receives(self, event: Announcement) -> bool:
        """Return whether an event is delivered. A network gets only what its operator can see."""
        if event.kind == TEST_EVENT:
            return event.facts["webhook"] == self.id
        return self.wants(event.kind) and (self.node is None or is_visible_to_network(event, self.node))


class Delivery(Record):
    """The delivery of one event to one subscription."""

    __tablename__ = "webhook_deliveries"
    __table_args__ = (
        UniqueConstraint("subscription", "event", name="uq_webhook_deliveries_event"),
        Index("ix_webhook_deliveries_due", "status", "next_unix_s"),
    )

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    subscription: Mapped[int] = mapped_column(BigInteger, ForeignKey("webhooks.id", ondelete="CASCADE"))
    event: Mapped[int]
    changed_unix_s: Mapped[int]
    next_unix_s: Mapped[int]
    """Time of the next attempt, while the delivery is pending."""
    status: Mapped[str] = mapped_column(String(10), default=DeliveryStatus.PENDING)
    attempts: Mapped[int] = mapped_column(default=0)
    response_status: Mapped[int | None] = mapped_column(default=None)
    """HTTP status of the last attempt."""
    error: Mapped[str | None] = mapped_column(String(MAX_ERROR_LENGTH), default=None)
    """Why the last attempt failed."""

    @property
    def message_id(self) -> str:
        """The webhook message's ID: unique per event and subscription, and the same when it is resent."""
        return f"event-{self.event}-{self.subscription}"
