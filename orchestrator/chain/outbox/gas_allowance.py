"""The daily quota of gas that the relayer pays for each node.

Usage is counted in the outbox table, so all hub processes share it. Messages that are already limited
elsewhere are free: those of rounds for which the node was drawn, and its first approval of each task. If such
a message cost gas and was rejected on chain, sending it again is charged.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from collegium.common.web.errors import TooManyRequestsError
from contracts.protocol.terms import DAY_S
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent, message_key
from orchestrator.chain.outbox.service import enqueue
from orchestrator.chain.ports import NodeMessageCall, RelayApproval, RoundMessageCall
from orchestrator.database import UnitOfWork

CallForNode = NodeMessageCall | RoundMessageCall
"""A call that the relayer sends on a node's behalf."""


@dataclass(frozen=True)
class GasAllowance:
    """Limits each node to ``daily_gas`` per UTC day. Transactions in flight may exceed the limit."""

    daily_gas: int

    def enqueue(
        self, unit: UnitOfWork, preloaded: Mapping[str, Intent], call: CallForNode, now_unix_s: int
    ) -> Intent:
        """Add a node's contract call to the outbox, charge its daily gas allowance, and return the entry.

        Round messages and a node's first approval of a task are free, unless an earlier attempt used gas.

        Args:
            unit: A database transaction opened for writing.
            preloaded: Outbox entries by key, read in the same transaction, with this call's if it has one.
            call: The call to send.
            now_unix_s: The current time.

        Raises:
            TooManyRequestsError: The node has used up today's allowance.
            ConflictError: A different call has this key.
        """
        key = message_key(call)
        known = preloaded.get(key)
        if (known is not None and not known.can_requeue) or _is_free(unit, known, call):
            return enqueue(unit, key, call, now_unix_s, preloaded)
        self._check(unit, call.message.node, now_unix_s)
        intent = enqueue(unit, key, call, now_unix_s, preloaded)
        unit[OutboxRepository].charge(intent)
        return intent

    def _check(self, unit: UnitOfWork, node: str, now_unix_s: int) -> None:
        today_unix_s = now_unix_s - now_unix_s % DAY_S
        spent = unit[OutboxRepository].charged_gas(node, today_unix_s)
        if spent < self.daily_gas:
            return
        tomorrow_unix_s = today_unix_s + DAY_S
        raise TooManyRequestsError(
            f"{node} has used {spent} gas today, and its daily allowance is {self.daily_gas}; "
            f"it resets at {datetime.fromtimestamp(tomorrow_unix_s, UTC):%Y-%m-%d %H:%M} UTC. Any "
            "funded account can send the same message and signature to the contract before then",
            tomorrow_unix_s - now_unix_s,
            code="gas_allowance_used",
        )


def _is_free(unit: UnitOfWork, known: Intent | None, call: CallForNode) -> bool:
    if known is not None and known.gas_used > 0:
        return False
    if isinstance(call, RelayApproval):
        return not unit[OutboxRepository].has_approval(call.message.node, call.message.task)
    return not isinstance(call, NodeMessageCall)
