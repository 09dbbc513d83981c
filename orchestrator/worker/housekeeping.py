"""Deletes expired rows so that tables do not grow without limit.

The audit log, the projection and the outbox are kept forever.
"""

from sqlalchemy import delete

from contracts.protocol.terms import DAY_S
from orchestrator.audit.tables import UsageRow
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.events.queries import StreamRepository
from orchestrator.governance.council.tables import ActionRecord
from orchestrator.governance.enrolment.tables import InviteRecord
from orchestrator.identity.tables import SessionRecord, TokenRecord
from orchestrator.rounds.flower.tables import FlowerRunRecord

EVENT_RETENTION_S = 90 * DAY_S
"""How long events are kept; a client can resume the event stream within this time."""
INVITE_RETENTION_S = 30 * DAY_S
"""How long an unused invite is kept after it expires."""


def delete_expired_rows(database: Database, clock: WallClock) -> None:
    """Delete old events, runs, governance actions, invites, tokens, sessions and usage counters.

    Runs in one transaction.
    """
    now_unix_s = clock.now_unix_s()
    oldest_unix_s = now_unix_s - EVENT_RETENTION_S
    with database.write() as unit:
        unit[StreamRepository].remove_before(oldest_unix_s)
        unit.execute(delete(FlowerRunRecord).where(FlowerRunRecord.changed_unix_s < oldest_unix_s))
        unit.execute(delete(ActionRecord).where(ActionRecord.expiry_unix_s < oldest_unix_s))
        ended_long_ago = InviteRecord.expires_unix_s < now_unix_s - INVITE_RETENTION_S
        unit.execute(delete(InviteRecord).where(ended_long_ago, InviteRecord.enrolment.is_(None)))
        TokenRecord.remove_expired(unit, now_unix_s)
        SessionRecord.remove_expired(unit, now_unix_s)
        unit.execute(delete(UsageRow).where(UsageRow.day < now_unix_s // DAY_S))
