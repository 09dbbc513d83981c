"""Webhook delivery by the worker.

A delivery sends one event to one subscription. It is retried with exponential backoff until the receiver
responds with 2xx, and is marked dead after the last attempt. Its message id never changes, so receivers can
deduplicate.
"""

import json
import logging
import threading
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime

from sqlalchemy import delete, select
from standardwebhooks import Webhook

from contracts.api.events import DeliveryStatus
from orchestrator.common.clock import Clock
from orchestrator.common.errors import WebhookDeliveryError, WebhookRefusedError
from orchestrator.database import Database, UnitOfWork
from orchestrator.database.lease import LeaseLostError
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import StreamEvent
from orchestrator.webhooks.http import HttpReceivers
from orchestrator.webhooks.service import WebhookKey
from orchestrator.webhooks.tables import MAX_ERROR_LENGTH, Delivery, Subscription

MAX_ATTEMPTS = 10
_INITIAL_BACKOFF_S = 5
_MAX_BACKOFF_S = 6 * 3600
_EVENTS_AT_ONCE = 200
_MAX_PER_SUBSCRIPTION = 4
"""Concurrent deliveries per subscription, so that a slow receiver does not delay the others."""
_MAX_THREADS = 1000
"""Started on demand. Enough for all webhooks of the admins and of 64 networks to hang at once."""
DELIVERIES_KEPT_S = 30 * 24 * 3600
CLAIM_S = 120
"""How long a worker's claim on a delivery lasts. After a crash, the delivery is retried then."""


logger = logging.getLogger(__name__)


@dataclass
class WebhookDeliveries:
    """Turns events into deliveries and sends them, at least once.

    Requests run in their own threads, so that a slow receiver never delays the worker's chain loop.
    """

    database: Database
    receivers: HttpReceivers
    key: WebhookKey
    clock: Clock
    _threads: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(_MAX_THREADS, "webhook"))
    _busy: dict[Future[None], int] = field(default_factory=dict)
    """The subscription id of each delivery in progress."""
    _cleaned_unix_s: int = 0
    _lock: threading.Lock = field(default_factory=threading.Lock)
    """Lets only one delivery thread use the database at a time, leaving it free for the chain loop."""

    def run_once(self) -> None:
        """Queue webhook deliveries for new events, and send those that are due in background threads.

        Once an hour, old finished deliveries are deleted. Exceptions from the threads are raised here.
        """
        self._queue_new()
        done = [future for future in self._busy if future.done()]
        for future in done:
            del self._busy[future]
        now_unix_s = self.clock.now_unix_s()
        for delivery in self._claim(now_unix_s):
            self._busy[self._threads.submit(self._deliver, delivery)] = delivery.subscription
        if now_unix_s >= self._cleaned_unix_s + 3600:
            self._cleaned_unix_s = now_unix_s
            with self.database.write() as unit:
                is_old = Delivery.changed_unix_s < now_unix_s - DELIVERIES_KEPT_S
                unit.execute(delete(Delivery).where(is_old, Delivery.status != DeliveryStatus.PENDING))
        for future in done:
            future.result()

    def close(self) -> None:
        """Wait for the deliveries in progress, and cancel the rest."""
        self._threads.shutdown(wait=True, cancel_futures=True)

    def _queue_new(self) -> None:
        with self.database.read() as unit:
            last_id = unit[StreamRepository].last_id()
            behind = unit.scalars(select(Subscription).where(Subscription.after_event < last_id)).all()
        for subscription in behind:
            with self.database.write() as unit:
                # Read again under the write lock: another worker may have done it.
                current = unit.get(Subscription, subscription.id)
                if current is None:
                    continue
                now_unix_s = self.clock.now_unix_s()
                for event in unit[StreamRepository].after(current.after_event, _EVENTS_AT_ONCE):
                    current.after_event = event.id
                    if current.receives(event.announcement):
                        unit.add(Delivery(current.id, event.id, now_unix_s, now_unix_s))

    def _claim(self, now_unix_s: int) -> list[Delivery]:
        under_way = Counter(self._busy.values())
        with self.database.read() as unit:
            if _next_due(unit, now_unix_s, under_way) is None:
                return []
        claimed: list[Delivery] = []
        with self.database.write() as unit:
            while found := _next_due(unit, now_unix_s, under_way):
                found.next_unix_s = now_unix_s + CLAIM_S
                found.attempts += 1
                claimed.append(found)
                under_way[found.subscription] += 1
        return claimed

    def _deliver(self, delivery: Delivery) -> None:
        """Attempt a delivery. If the lease is lost, the new worker retries it."""
        with suppress(LeaseLostError):
            self._try(delivery)

    def _try(self, delivery: Delivery) -> None:
        with self._lock, self.database.read() as unit:
            subscription = unit.get(Subscription, delivery.subscription)
            events = unit[StreamRepository].after(delivery.event - 1, 1)
        if subscription is None:
            return
        response_status, error = self._post(delivery, subscription, events[0])
        now_unix_s = self.clock.now_unix_s()
        with self._lock, self.database.write() as unit:
            tried = unit.get(Delivery, delivery.id)
            # Do not overwrite a replay, or the result of another worker after our claim expired.
            if tried is None or tried != delivery:
                return
            tried.changed_unix_s, tried.response_status = now_unix_s, response_status
            tried.error = None if error is None else error[:MAX_ERROR_LENGTH]
            if error is None:
                tried.status = DeliveryStatus.DELIVERED
            elif tried.attempts >= MAX_ATTEMPTS:
                tried.status = DeliveryStatus.DEAD
                logger.warning("webhook %d: %s is dead: %s", subscription.id, tried.message_id, error)
            else:
                tried.next_unix_s = now_unix_s + backoff_s(tried.attempts)
                logger.info("webhook %d: %s failed: %s", subscription.id, tried.message_id, error)

    def _post(
        self, delivery: Delivery, subscription: Subscription, event: StreamEvent
    ) -> tuple[int | None, str | None]:
        """Send a signed event. Return the HTTP status, if any, and an error message or None on success."""
        body = build_payload(event)
        sent_at = datetime.fromtimestamp(self.clock.now_unix_s(), UTC)
        signer = Webhook(self.key.secret(subscription.salt))
        headers = {
            "content-type": "application/json",
            "user-agent": "collegium",
            "webhook-id": delivery.message_id,
            "webhook-timestamp": str(int(sent_at.timestamp())),
            "webhook-signature": signer.sign(delivery.message_id, sent_at, body),
        }
        try:
            status = self.receivers.post(subscription.url, body.encode(), headers)
        except (WebhookRefusedError, WebhookDeliveryError) as error:
            return None, str(error)
        except Exception as error:
            # Any operator can choose a receiver, and its response must not fail the worker's loop.
            logger.exception("webhook %d: unexpected error", subscription.id)
            return None, type(error).__name__
        if 200 <= status < 300:
            return status, None
        return status, f"the receiver responded with {status}"


def _next_due(unit: UnitOfWork, now_unix_s: int, under_way: Counter[int]) -> Delivery | None:
    """Return the most overdue delivery among subscriptions that are below their concurrency limit."""
    full = [subscription for subscription, count in under_way.items() if count >= _MAX_PER_SUBSCRIPTION]
    pending = select(Delivery).filter_by(status=DeliveryStatus.PENDING)
    due = pending.where(Delivery.next_unix_s <= now_unix_s, Delivery.subscription.not_in(full))
    return unit.scalar(due.order_by(Delivery.next_unix_s, Delivery.id).limit(1))


def build_payload(event: StreamEvent) -> str:
    """Serialise an event as a Standard Webhooks payload, with `type`, `timestamp` and `data`."""
    timestamp = datetime.fromtimestamp(event.created_unix_s, UTC).isoformat().replace("+00:00", "Z")
    data = {"id": event.id, **vars(event.announcement)}
    kind = data.pop("kind")
    return json.dumps({"type": kind, "timestamp": timestamp, "data": data})


def backoff_s(attempts: int) -> int:
    """Return the delay after a number of failed attempts: 5 s, quadrupling up to 6 hours."""
    # Cap the exponent first, to avoid huge intermediate numbers.
    return int(min(_INITIAL_BACKOFF_S * 4 ** min(attempts - 1, 10), _MAX_BACKOFF_S))
