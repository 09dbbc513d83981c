"""Anchors the audit log on chain: one Merkle root for each epoch of rows.

Epochs are rate limited, which caps the gas cost. Rows caused only by unauthenticated clients wait for up to a
day. The contract accepts epochs only in order, so the next one closes once the previous one is on chain.
"""

from dataclasses import dataclass

from collegium.common.access.refusals import write_repeat_summaries
from collegium.common.web.audit_context import NO_ROLE
from contracts.audit.log import epoch_root
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent, is_retry_due
from orchestrator.chain.outbox.service import enqueue
from orchestrator.chain.ports import AnchorEpoch
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork

_EARLY_PARTS = 4
_ANONYMOUS_WAIT_S = 24 * 3600


@dataclass(frozen=True)
class AuditAnchoring:
    """Closes an epoch `epoch_s` after its first row, or after a quarter of that once it has `epoch_rows`."""

    database: Database
    clock: WallClock
    epoch_s: int
    epoch_rows: int

    def run_once(self) -> Intent | None:
        """Queue a transaction that stores the Merkle root of the new audit rows on chain, if one is due.

        No new root is queued until the previous one is on chain; a rejected one is retried. Also appends the
        pending summaries of repeatedly refused requests to the audit log.

        Returns:
            The new entry in the hub's queue of outgoing transactions, or None if nothing was queued.
        """
        now_unix_s = self.clock.now_unix_s()
        write_repeat_summaries(self.database, now_unix_s)
        with self.database.read() as unit:
            last = unit[AuditRepository].last_epoch()
            if last is not None and not is_anchored(unit, last):
                return self._retry(last, now_unix_s)
            epoch = self._due(unit, last, now_unix_s)
        if epoch is None:
            return None
        with self.database.write() as unit:
            if unit[AuditRepository].last_epoch() != last:
                return None  # another worker was faster
            unit.add(epoch)
            return enqueue(unit, anchor_key(epoch), _call(epoch), now_unix_s)

    def _due(self, unit: UnitOfWork, last: AuditEpoch | None, now_unix_s: int) -> AuditEpoch | None:
        newest = unit[AuditRepository].last_number()
        first = 1 if last is None else last.last + 1
        if newest < first or not self._has_waited(unit, last, first, newest, now_unix_s):
            return None
        # Rows are immutable, so the root can be computed without the write lock.
        root = epoch_root(unit[AuditRepository].rows(first, newest))
        return AuditEpoch(first, newest, root, now_unix_s)

    def _has_waited(
        self, unit: UnitOfWork, last: AuditEpoch | None, first: int, newest: int, now_unix_s: int
    ) -> bool:
        is_full = newest - first + 1 >= self.epoch_rows
        if is_full and (last is None or now_unix_s >= last.closed_unix_s + self.epoch_s // _EARLY_PARTS):
            return True
        if now_unix_s >= next(unit[AuditRepository].rows(first, first)).time_unix_s + _ANONYMOUS_WAIT_S:
            return True
        known = unit[AuditRepository].first_with_other_role(NO_ROLE, first)
        return known is not None and now_unix_s >= known.time_unix_s + self.epoch_s

    def _retry(self, epoch: AuditEpoch, now_unix_s: int) -> Intent | None:
        with self.database.write() as unit:
            intent = unit[OutboxRepository].by_key(anchor_key(epoch))
            if intent is not None and is_retry_due(intent, now_unix_s):
                return enqueue(unit, anchor_key(epoch), _call(epoch), now_unix_s)
        return None


def is_anchored(unit: UnitOfWork, epoch: AuditEpoch) -> bool:
    """Return whether the Merkle root of these audit rows is on chain."""
    intent = unit[OutboxRepository].by_key(anchor_key(epoch))
    # An epoch without an intent is one that a restore has found on chain.
    return intent is None or intent.is_on_chain


def anchor_key(epoch: AuditEpoch) -> str:
    """Return the idempotency key for the transaction that puts these audit rows' Merkle root on chain."""
    return f"anchor:{epoch.first}"


def _call(epoch: AuditEpoch) -> AnchorEpoch:
    return AnchorEpoch(epoch.root, epoch.first, epoch.last)
