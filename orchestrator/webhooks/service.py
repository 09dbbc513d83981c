"""Webhooks: subscriptions and their secrets.

A subscription's secret is derived, not kept: HMAC-SHA256 of its random salt under the hub's webhook key,
which lies in a file. So the database alone gives nobody a secret, and the secret is shown once only.
"""

import hashlib
import hmac
import re
import secrets
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field

from sqlalchemy import func, select

from contracts.api.events import DeliveryStatus
from orchestrator.common.clock import Clock
from orchestrator.common.errors import NotFoundError, UnavailableError, UnprocessableError
from orchestrator.common.pagination import NEWEST, Key, Page
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.revocation import collect_issuers
from orchestrator.web.access.principal import Principal
from orchestrator.webhooks.ports import WebhookReceivers
from orchestrator.webhooks.tables import TEST_EVENT, Delivery, Subscription

_SALT_BYTES = 16
MAX_SUBSCRIPTIONS = 50
_PATTERN = re.compile(r"[a-z_]{1,40}(?:\.(?:[a-z_]{1,40}|\*))?")


@dataclass(frozen=True)
class WebhookKey:
    """What secrets are derived from."""

    key: bytes = field(repr=False)

    def secret(self, salt: bytes) -> str:
        """A subscription's secret, as the standard writes it."""
        derived = hmac.new(self.key, b"collegium webhook\0" + salt, hashlib.sha256).digest()
        return "whsec_" + b64encode(derived).decode()


@dataclass(frozen=True)
class WebhookService:
    """Subscriptions, for the API. Without a key there are none to be made."""

    database: Database
    receivers: WebhookReceivers
    key: WebhookKey | None
    clock: Clock

    def subscribe(self, caller: Principal, url: str, kinds: tuple[str, ...]) -> tuple[Subscription, str]:
        """A new subscription to what happens from now on, and its secret, which is never shown again.

        It is deleted when the caller's credential is revoked.

        Raises:
            UnavailableError: this hub has no key for webhooks.
            WebhookRefusedError: the address is not a public one over HTTPS.
            UnprocessableError: a kind is none, or there are too many webhooks.
        """
        if self.key is None:
            raise UnavailableError("webhooks are off: the hub's webhook_key_file is not set")
        for kind in kinds:
            if not is_kind_pattern(kind):
                raise UnprocessableError(
                    f"{kind[:80]!r} is no kind of events, such as round.final or round.*"
                )
        self.receivers.check(url)
        salt = secrets.token_bytes(_SALT_BYTES)
        with self.database.write() as unit:
            if unit.count(Subscription) >= MAX_SUBSCRIPTIONS:
                raise UnprocessableError(f"there are {MAX_SUBSCRIPTIONS} webhooks already; remove one first")
            created = Subscription(
                url, [*kinds], salt, unit[StreamRepository].last_id(), self.clock.now_unix_s()
            )
            created.issuers = collect_issuers(unit, caller, created.created_unix_s)
            unit.add(created)
        return created, self.key.secret(salt)

    def list(self, after: Key | None, limit: int) -> Page[Subscription]:
        """Subscriptions, by number."""
        with self.database.read() as unit:
            return unit.page(select(Subscription), Subscription.id, after, limit)

    def with_newest_deliveries(self) -> Sequence[tuple[Subscription, Delivery | None]]:
        """All subscriptions, by number, each with the newest delivery that was tried."""
        newest = select(func.max(Delivery.id)).where(Delivery.attempts > 0).group_by(Delivery.subscription)
        with self.database.read() as unit:
            tried = {
                each.subscription: each
                for each in unit.scalars(select(Delivery).where(Delivery.id.in_(newest)))
            }
            return [
                (each, tried.get(each.id))
                for each in unit.scalars(select(Subscription).order_by(Subscription.id))
            ]

    def remove(self, subscription: int) -> None:
        """Forget a subscription and its deliveries. Raises NotFoundError."""
        with self.database.write() as unit:
            unit.delete(_subscription(unit, subscription))

    def send_test_event(self, subscription: int) -> None:
        """Have one receiver told of an event that means nothing. Raises NotFoundError."""
        with self.database.write() as unit:
            announcement = Announcement(TEST_EVENT, facts={"webhook": _subscription(unit, subscription).id})
            unit[StreamRepository].append(announcement, self.clock.now_unix_s())
            unit.note_change()

    def deliveries(self, subscription: int, after: Key | None, limit: int) -> Page[Delivery]:
        """A subscription's deliveries, newest first. Raises NotFoundError."""
        before = NEWEST if after is None else int(after[0])
        query = select(Delivery).filter_by(subscription=subscription).where(Delivery.id < before)
        with self.database.read() as unit:
            _subscription(unit, subscription)
            found = unit.scalars(query.order_by(Delivery.id.desc()).limit(limit + 1)).all()
        return Page.from_rows(found, limit, lambda delivery: (delivery.id,))

    def replay(self, subscription: int, delivery: int) -> Delivery:
        """Deliver once more, under the same message id, whatever became of it. Raises NotFoundError."""
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            found = unit.get(Delivery, delivery)
            if found is None or found.subscription != subscription:
                raise NotFoundError(f"webhook {subscription} has no delivery {delivery}")
            found.status, found.attempts = DeliveryStatus.PENDING, 0
            found.next_unix_s = found.changed_unix_s = now_unix_s
        return found


def _subscription(unit: UnitOfWork, subscription: int) -> Subscription:
    found = unit.get(Subscription, subscription)
    if found is None:
        raise NotFoundError(f"there is no webhook {subscription}")
    return found


def is_kind_pattern(pattern: str) -> bool:
    """Whether it is a kind of events or a family of kinds, by its form."""
    return _PATTERN.fullmatch(pattern) is not None
