"""The tables of webhooks."""

from sqlalchemy import JSON, BigInteger, ForeignKey, Index, LargeBinary, String, UniqueConstraint
from sqlalchemy.orm import Mapped, mapped_column

from contracts.api.events import DeliveryStatus
from orchestrator.database.base import Record, RowNumber
from orchestrator.identity.tables import DerivedRecord

MAX_ERROR_LENGTH = 300
TEST_EVENT = "webhook.test"
"""The kind of event that goes to the one receiver that it names."""


class Subscription(DerivedRecord):
    """A receiver. ``kinds`` are kinds of events, ``round.*`` means all of a family; none means every kind."""

    __tablename__ = "webhooks"
    # A number is never given twice: message ids are made of it.
    __table_args__ = {"sqlite_autoincrement": True}  # noqa: RUF012

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    url: Mapped[str] = mapped_column(String(2000))
    kinds: Mapped[list[str]] = mapped_column(JSON)
    salt: Mapped[bytes] = mapped_column(LargeBinary)
    """What its secret is derived from, beside the hub's key."""
    after_event: Mapped[int]
    """Deliveries were made for events up to this one."""
    created_unix_s: Mapped[int]

    def wants(self, kind: str) -> bool:
        """Whether it is to be told of events of a kind."""
        family = kind.split(".")[0]
        return not self.kinds or kind in self.kinds or f"{family}.*" in self.kinds


class Delivery(Record):
    """One event for one subscription, and how telling it went so far."""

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
    """When it is to be tried (again), while it is pending."""
    status: Mapped[str] = mapped_column(String(10), default=DeliveryStatus.PENDING)
    attempts: Mapped[int] = mapped_column(default=0)
    response_status: Mapped[int | None] = mapped_column(default=None)
    """The status of the receiver's last answer."""
    error: Mapped[str | None] = mapped_column(String(MAX_ERROR_LENGTH), default=None)
    """Why the last attempt failed."""

    @property
    def message_id(self) -> str:
        """The same at every attempt and replay, and for no other delivery."""
        return f"event-{self.event}-{self.subscription}"
