"""Forgets what nobody needs any more, so that tables do not grow for ever.

Kept for good are the audit log, what is on chain, and calls that were put there.
"""

from sqlalchemy import delete, func, select

from orchestrator.audit.tables import UsageRow
from orchestrator.common.clock import DAY_S, Clock
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.governance.council.tables import GovernanceActionRow
from orchestrator.governance.enrolment.tables import InviteRecord
from orchestrator.identity.tables import SessionRecord, TokenRecord, remove_expired
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.webhooks.tables import Delivery, Subscription

EVENT_RETENTION_S = 90 * DAY_S
"""Followers go on from a number within that time."""
INVITE_RETENTION_S = 30 * DAY_S
"""After their end, those that let nobody in."""


def delete_expired_rows(database: Database, clock: Clock) -> None:
    """For the worker: remove what is too old, in one transaction."""
    now_unix_s = clock.now_unix_s()
    oldest_unix_s = now_unix_s - EVENT_RETENTION_S
    with database.write() as unit:
        of_webhooks = (Delivery.event, Subscription.after_event)
        needed = [unit.scalar(select(func.min(event))) for event in of_webhooks]
        unit[StreamRepository].remove_before(oldest_unix_s, needed)
        unit.execute(delete(FlowerRunRecord).where(FlowerRunRecord.changed_unix_s < oldest_unix_s))
        unit.execute(delete(GovernanceActionRow).where(GovernanceActionRow.expiry_unix_s < oldest_unix_s))
        ended_long_ago = InviteRecord.expires_unix_s < now_unix_s - INVITE_RETENTION_S
        unit.execute(delete(InviteRecord).where(ended_long_ago, InviteRecord.enrolment.is_(None)))
        remove_expired(unit, TokenRecord, now_unix_s)
        remove_expired(unit, SessionRecord, now_unix_s)
        unit.execute(delete(UsageRow).where(UsageRow.day < now_unix_s // DAY_S))
