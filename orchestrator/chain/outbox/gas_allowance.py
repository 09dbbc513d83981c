"""What the relayer pays for a node: so much gas a day, counted in the outbox, hence for all processes.

Not charged is what somebody else bounds: the messages of rounds that drew the node, and its first approval of
each task. Whatever of it the chain refused at the relayer's cost is charged when it is sent again.
"""

from dataclasses import dataclass
from datetime import UTC, datetime

from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.outbox.service import enqueue_with_existing
from orchestrator.chain.ports import NodeMessageCall, RelayApproval, RoundMessageCall
from orchestrator.common.clock import DAY_S
from orchestrator.common.errors import TooManyRequestsError
from orchestrator.database import UnitOfWork

CallForNode = NodeMessageCall | RoundMessageCall
"""What the relayer sends because a node asked for it."""


@dataclass(frozen=True)
class GasAllowance:
    """``daily_gas`` for each node, by days of UTC; what is under way may go beyond it."""

    daily_gas: int

    def enqueue(
        self, unit: UnitOfWork, known: Intent | None, key: str, call: CallForNode, now_unix_s: int
    ) -> Intent:
        """As ``enqueue_with_existing``, for a node and at its cost.

        Raises:
            TooManyRequests: nothing more is paid for the node today.
            Conflict: another call has the key.
        """
        if (known is not None and not known.can_requeue) or _is_free(unit, known, call):
            return enqueue_with_existing(unit, known, key, call, now_unix_s)
        self._check(unit, call.message.node, now_unix_s)
        intent = enqueue_with_existing(unit, known, key, call, now_unix_s)
        unit[OutboxRepository].charge(intent)
        return intent

    def _check(self, unit: UnitOfWork, node: str, now_unix_s: int) -> None:
        today_unix_s = now_unix_s - now_unix_s % DAY_S
        spent = unit[OutboxRepository].charged_gas(node, today_unix_s)
        if spent < self.daily_gas:
            return
        tomorrow_unix_s = today_unix_s + DAY_S
        raise TooManyRequestsError(
            f"the hub has paid {spent} gas today for what {node} had sent, and pays {self.daily_gas} a day; "
            f"it pays again from {datetime.fromtimestamp(tomorrow_unix_s, UTC):%Y-%m-%d %H:%M} UTC. Any "
            "account with gas can send the same message and signature to the contract before that",
            tomorrow_unix_s - now_unix_s,
            code="gas_allowance_used",
        )


def _is_free(unit: UnitOfWork, known: Intent | None, call: CallForNode) -> bool:
    if known is not None and known.gas_used > 0:
        return False
    if isinstance(call, RelayApproval):
        return not unit[OutboxRepository].has_approval(call.message.node, call.message.task)
    return not isinstance(call, NodeMessageCall)
