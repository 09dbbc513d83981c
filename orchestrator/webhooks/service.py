"""Webhook subscriptions and their signing secrets.

Secrets are not stored. Each is the HMAC-SHA256 of a random salt under the hub's master key, which is kept in
a file, so the database alone reveals none of them.
"""

import hashlib
import hmac
import re
import secrets
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field

from sqlalchemy import Select, func, select

from collegium.common.web.errors import NotFoundError, UnavailableError, UnprocessableError
from collegium.common.web.keyset import NEWEST, Key, Page
from contracts.api.events import DeliveryStatus
from orchestrator.common.clock import Clock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.revocation import collect_issuers, find_signer
from orchestrator.web.access.principal import Principal
from orchestrator.webhooks.http import HttpReceivers
from orchestrator.webhooks.tables import TEST_EVENT, Delivery, Subscription

_SALT_BYTES = 16
MAX_SUBSCRIPTIONS = 50
MAX_SUBSCRIPTIONS_PER_NODE = 3
_PATTERN = re.compile(r"[a-z_]{1,40}(?:\.(?:[a-z_]{1,40}|\*))?")


@dataclass(frozen=True)
class WebhookKey:
    """The master key from which signing secrets are derived."""

    key: bytes = field(repr=False)

    def secret(self, salt: bytes) -> str:
        """Derive a subscription's secret, in the `whsec_` format of Standard Webhooks."""
        derived = hmac.new(self.key, b"collegium webhook\0" + salt, hashlib.sha256).digest()
        return "whsec_" + b64encode(derived).decode()


@dataclass(frozen=True)
class WebhookService:
    """Manages webhook subscriptions. Creating one needs the master key.

    An admin manages all of them. For an operator, only those of its own network exist.
    """

    database: Database
    receivers: HttpReceivers
    key: WebhookKey | None
    clock: Clock

    def subscribe(self, caller: Principal, url: str, kinds: tuple[str, ...]) -> tuple[Subscription, str]:
        """Subscribe a URL to future events.

        Args:
            caller: An admin or operator. The subscription is deleted when this credential is revoked.
            url: The receiver's URL.
            kinds: Event kinds or families such as `round.*`; all if empty.

        Returns:
            The subscription and its secret, which cannot be retrieved later.

        Raises:
            UnavailableError: Webhooks are disabled.
            WebhookRefusedError: The URL is not a public HTTPS address.
            UnprocessableError: A kind is malformed, or there are too many webhooks.
        """
        if self.key is None:
            raise UnavailableError("webhooks are off: the hub's webhook_key_file is not set")
        for kind in kinds:
            if not is_kind_pattern(kind):
                raise UnprocessableError(
                    f"{kind[:80]!r} is not an event kind, such as round.closed or round.*"
                )
        self.receivers.check(url)
        salt = secrets.token_bytes(_SALT_BYTES)
        with self.database.write() as unit:
            limit = MAX_SUBSCRIPTIONS if caller.node is None else MAX_SUBSCRIPTIONS_PER_NODE
            if unit.count(Subscription, Subscription.node == caller.node) >= limit:
                raise UnprocessableError(f"you have {limit} webhooks already; remove one first")
            created = Subscription(
                url, [*kinds], salt, unit[StreamRepository].last_id(), self.clock.now_unix_s()
            )
            created.issuers = collect_issuers(unit, caller, created.created_unix_s)
            created.node, created.signer = caller.node, find_signer(unit, caller)
            unit.add(created)
        return created, self.key.secret(salt)

    def list(self, caller: Principal, after: Key | None, limit: int) -> Page[Subscription]:
        """Return one page of subscriptions, by id."""
        with self.database.read() as unit:
            return unit.page(_select_visible(caller), Subscription.id, after, limit)

    def with_newest_deliveries(self, caller: Principal) -> Sequence[tuple[Subscription, Delivery | None]]:
        """Return all subscriptions, each with its most recently attempted delivery."""
        newest = select(func.max(Delivery.id)).where(Delivery.attempts > 0).group_by(Delivery.subscription)
        is_newest = (Delivery.subscription == Subscription.id) & Delivery.id.in_(newest)
        query = _select_visible(caller).add_columns(Delivery).outerjoin(Delivery, is_newest)
        with self.database.read() as unit:
            return [(row.Subscription, row.Delivery) for row in unit.execute(query.order_by(Subscription.id))]

    def remove(self, caller: Principal, subscription: int) -> None:
        """Delete a subscription and its deliveries, or raise `NotFoundError`."""
        with self.database.write() as unit:
            unit.delete(_subscription(unit, caller, subscription))

    def send_test_event(self, caller: Principal, subscription: int) -> None:
        """Queue a test event for one subscription, or raise `NotFoundError`."""
        with self.database.write() as unit:
            announcement = Announcement(
                TEST_EVENT, facts={"webhook": _subscription(unit, caller, subscription).id}
            )
            unit[StreamRepository].append(announcement, self.clock.now_unix_s())
            unit.note_change()

    def deliveries(
        self, caller: Principal, subscription: int, after: Key | None, limit: int
    ) -> Page[Delivery]:
        """Return one page of a subscription's deliveries, newest first.

        Args:
            caller: An admin or operator.
            subscription: Subscription id.
            after: Pagination key to start after.
            limit: Page size.

        Raises:
            NotFoundError: The subscription does not exist.
        """
        before = NEWEST if after is None else int(after[0])
        query = select(Delivery).filter_by(subscription=subscription).where(Delivery.id < before)
        with self.database.read() as unit:
            _subscription(unit, caller, subscription)
            found = unit.scalars(query.order_by(Delivery.id.desc()).limit(limit + 1)).all()
        return Page.from_rows(found, limit, lambda delivery: (delivery.id,))

    def replay(self, caller: Principal, subscription: int, delivery: int) -> Delivery:
        """Schedule a webhook delivery to be sent again with the same message id, whatever its status.

        Raises:
            NotFoundError: The subscription has no such delivery.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            owned, found = _subscription(unit, caller, subscription), unit.get(Delivery, delivery)
            if found is None or found.subscription != owned.id:
                raise NotFoundError(f"webhook {subscription} has no delivery {delivery}")
            found.status, found.attempts = DeliveryStatus.PENDING, 0
            found.next_unix_s = found.changed_unix_s = now_unix_s
        return found


def _select_visible(caller: Principal) -> Select[Subscription]:
    query = select(Subscription)
    return query if caller.role == "admin" else query.filter_by(node=caller.node)


def _subscription(unit: UnitOfWork, caller: Principal, subscription: int) -> Subscription:
    found = unit.scalar(_select_visible(caller).filter_by(id=subscription))
    if found is None:
        raise NotFoundError(f"there is no webhook {subscription}")
    return found


def is_kind_pattern(pattern: str) -> bool:
    """Return whether a string has the form of an event kind or a family such as `round.*`."""
    return _PATTERN.fullmatch(pattern) is not None
