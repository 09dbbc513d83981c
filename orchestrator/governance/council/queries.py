"""Database queries for governance actions."""

from sqlalchemy import ColumnElement, String, cast, delete, select

from contracts.api.ledger import IntentStatus
from contracts.protocol.governance_actions import GovernanceActionFile
from orchestrator.chain.outbox.tables import IntentRow
from orchestrator.chain.projection.document_kinds import KINDS
from orchestrator.chain.projection.state import ExecutedAction
from orchestrator.chain.projection.tables import DOCUMENTS
from orchestrator.database import Repository
from orchestrator.governance.council.rules import INTENT_PREFIX, derive_topic
from orchestrator.governance.council.tables import ActionRecord


class GovernanceActionRepository(Repository):
    """Stores governance actions with their signatures. Lists are sorted newest first."""

    def get(self, digest: str) -> ActionRecord | None:
        """Return the action with this digest, if any."""
        return next(iter(self._newest(ActionRecord.digest == digest)), None)

    def latest_by_topic(self, topic: str) -> ActionRecord | None:
        """Return the newest governance action with the deduplication key `topic`, or None.

        The key identifies the node for an admission, the spec for a new task, and otherwise the calldata.
        """
        return next(iter(self._newest(ActionRecord.topic == topic, limit=1)), None)

    def before(self, number: int, limit: int) -> list[ActionRecord]:
        """Return up to `limit` actions whose row id is smaller than `number`."""
        return self._newest(ActionRecord.id < number, limit=limit)

    def unsent(self, signatures: int, now_unix_s: int) -> list[ActionRecord]:
        """Return unexpired governance actions with at least `signatures` signatures, yet to be sent.

        These have no entry in the outbox (the hub's queue of chain transactions), or only a refused one.
        """
        sent = select(IntentRow.id).where(
            IntentRow.key == INTENT_PREFIX + ActionRecord.digest,
            IntentRow.status != IntentStatus.REFUSED.value,
        )
        return self._newest(
            ActionRecord.signatures >= signatures,
            ActionRecord.expiry_unix_s >= now_unix_s,
            ~sent.exists(),
        )

    def unexecuted(self, now_unix_s: int, limit: int) -> list[ActionRecord]:
        """Return up to `limit` actions that have neither expired nor been executed."""
        done = select(DOCUMENTS.c.key).filter_by(kind=KINDS[ExecutedAction], key=ActionRecord.digest)
        return self._newest(ActionRecord.expiry_unix_s >= now_unix_s, ~done.exists(), limit=limit)

    def references_digest(self, digest: str) -> bool:
        """Return whether any action refers to this artifact."""
        return bool(
            self._newest(cast(ActionRecord.document, String).contains(digest, autoescape=True), limit=1)
        )

    def save(self, file: GovernanceActionFile, now_unix_s: int) -> ActionRecord:
        """Insert an action, or replace the signatures of an existing one."""
        action, digest = file.action, file.action.digest
        row = self.get(digest)
        if row is None:
            row = ActionRecord(digest=digest, expiry_unix_s=action.expiry_unix_s, created_unix_s=now_unix_s)
            row.topic = derive_topic(action.call)
            self._session.add(row)
        row.document, row.signatures = file.model_dump(mode="json"), len(file.signatures)
        self._session.flush()
        return row

    def remove(self, digest: str) -> None:
        """Delete an action."""
        self._session.execute(delete(ActionRecord).filter_by(digest=digest))

    def _newest(self, *conditions: ColumnElement[bool], limit: int | None = None) -> list[ActionRecord]:
        query = select(ActionRecord).where(*conditions).order_by(ActionRecord.id.desc()).limit(limit)
        return list(self._session.scalars(query))
