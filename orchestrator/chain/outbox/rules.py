"""Intents: calls that the control plane means to put on chain, each exactly once, and their life.

    queued → signed → sent ──→ mined → final
       │        ↑               │ ↑      │
       │        │   (reorganised) │      │ (deeper than the confirmations)
       │        │        reorged ←┴──────┘
       │        │           └→ resent → mined
       └────────┴── refused ←── (reverted, or left out of a batch)

The signed bytes are stored before they are broadcast, so that a restart sends the same bytes and never a
second transaction. A mined intent is final when its block is deep enough. When its block leaves the chain,
the same bytes are sent again. A refused intent had no effect on chain; asking again may queue it again.
"""

from dataclasses import dataclass, replace
from typing import Any

from pydantic import TypeAdapter

from collegium.chain.transactions import FeeEstimate, Fees, SignedTransaction
from collegium.system.clock import has_elapsed
from contracts.api.ledger import IntentResponse, IntentStatus
from orchestrator.chain import ports as chain
from orchestrator.chain.ports import CALLS, Call, NodeMessageCall, RoundMessageCall

UNSENT = frozenset({IntentStatus.SIGNED, IntentStatus.REORGED})
"""Signed, and still to be broadcast."""
IN_FLIGHT = UNSENT | {IntentStatus.SENT, IntentStatus.RESENT}
"""Signed, and not in a block."""
AWAITING_REINCLUSION = frozenset({IntentStatus.REORGED, IntentStatus.RESENT})
"""Taken out of its block by a reorganisation, and not in another yet."""
MAX_RETRY_DELAY_S = 30

MAX_PAYMENT_RETRY_DELAY_S = 24 * 3600
"""A token may refuse a payee for ever, and no round waits for a payment."""

MAX_REVERTS = 3
"""How often an order or the message of a node may revert in its block before it is refused."""


@dataclass(frozen=True)
class Intent:
    """One call and what became of it; ``gas_used`` sums every transaction that it took.

    ``sender`` and ``nonce`` name the slot that it rides in, ``position`` its place there: a batch carries
    several. ``transaction_hash`` is the slot's newest transaction, or the one that was mined.
    ``is_final``: its block is as deep as it has to be, or it was refused without any.
    """

    id: int
    key: str
    call: Call
    status: IntentStatus
    attempts: int
    changed_unix_s: int
    sender: str | None = None
    nonce: int | None = None
    position: int | None = None
    transaction_hash: str | None = None
    gas_used: int = 0
    block_number: int | None = None
    block_hash: str | None = None
    is_final: bool = False
    error: str | None = None
    correlation_id: str | None = None
    """Of the request, or of the hub's own decision, that caused it."""

    @property
    def is_on_chain(self) -> bool:
        """Whether a block has it, final or not."""
        return self.status in (IntentStatus.MINED, IntentStatus.FINAL)

    @property
    def can_requeue(self) -> bool:
        """Whether it can be queued anew. If a reorganisation lets the first try succeed, no harm is done."""
        return self.status is IntentStatus.REFUSED

    @property
    def is_one_shot(self) -> bool:
        """Whether it is signed once, by a node or the council: nobody asks for it again if it is refused.

        The hub looks at its own calls again, nodes at what they owe in a round.
        """
        return isinstance(self.call, NodeMessageCall | chain.ExecuteAction)


@dataclass(frozen=True)
class Slot:
    """One nonce of an account: the intents that ride in it, and all transactions ever signed for it.

    At most one of the transactions is mined, whichever it is; then that settles the intents. Oldest first.
    """

    sender: str
    nonce: int
    intents: tuple[Intent, ...]
    transactions: tuple[SignedTransaction, ...]

    @property
    def status(self) -> IntentStatus:
        """Where its intents stand: while it is in flight, all at the same point."""
        return self.intents[0].status

    @property
    def current(self) -> SignedTransaction:
        """The transaction to broadcast: the newest, or the one that was mined before a reorganisation."""
        wanted = self.intents[0].transaction_hash
        return next(each for each in self.transactions if each.hash == wanted)


def reset_to_queued(intent: Intent, now_unix_s: int) -> Intent:
    """An intent that has left its slot and waits for a new transaction; the gas that it took is kept."""
    fresh = Intent(intent.id, intent.key, intent.call, IntentStatus.QUEUED, intent.attempts, now_unix_s)
    return replace(fresh, gas_used=intent.gas_used, correlation_id=intent.correlation_id)


def mark_reorganised(intent: Intent, now_unix_s: int) -> Intent:
    """A settled intent whose block left the chain: its bytes are to be sent again.

    The gas of a transaction is counted when it settles, which it does again.
    """
    return replace(
        intent,
        status=IntentStatus.REORGED,
        changed_unix_s=now_unix_s,
        gas_used=0,
        block_number=None,
        block_hash=None,
        is_final=False,
        error=None,
    )


def replacement_fees(paid: Fees, market: FeeEstimate, max_wei: int) -> Fees | None:
    """What to pay for a transaction that waits although it pays ``paid``.

    None where the base fee and the usual tip have not outgrown it, or where the least step that nodes take
    for a replacement (an eighth, of both) goes beyond ``max_wei`` or would still be too little.
    """
    if market.base_fee_wei <= paid.max_wei and market.tip_wei <= paid.tip_wei:
        return None
    minimum = Fees(_bump_fee(paid.max_wei), _bump_fee(paid.tip_wei))
    tip_wei = max(minimum.tip_wei, market.tip_wei)
    fees_wei = min(max(minimum.max_wei, 2 * market.base_fee_wei + tip_wei), max_wei)
    fees = Fees(fees_wei, min(tip_wei, fees_wei))
    is_enough = fees.max_wei >= max(minimum.max_wei, market.base_fee_wei) and fees.tip_wei >= minimum.tip_wei
    return fees if is_enough else None


def _bump_fee(wei: int) -> int:
    """An eighth more, and at least one."""
    return wei + max(1, -(-wei // 8))


@dataclass(frozen=True)
class CallSubject:
    """What a call is about, for records and for reports of gas."""

    kind: str
    task: int | None = None
    round: int | None = None
    node: str | None = None


_ADAPTERS: dict[str, TypeAdapter[Any]] = {kind: TypeAdapter(call) for call, (kind, _, _) in CALLS.items()}


def call_kind(call: Call) -> str:
    """The kind of a call, as in the outbox and in reports of gas."""
    return CALLS[type(call)][0]


def encode_call(call: Call) -> dict[str, Any]:
    """The call's fields as JSON; ``decode_call`` with its kind gives it back."""
    fields: dict[str, Any] = _ADAPTERS[call_kind(call)].dump_python(call, mode="json")
    return fields


def decode_call(kind: str, fields: dict[str, Any]) -> Call:
    """The call that ``encode_call`` wrote."""
    call: Call = _ADAPTERS[kind].validate_python(fields)
    return call


def get_call_subject(call: Call, open_round: int | None = None) -> CallSubject:
    """What a call is about; ``open_round`` is the round that a request or an advance belongs to."""
    about = call.file.action.call if isinstance(call, chain.ExecuteAction) else getattr(call, "message", call)
    fields = vars(about)
    return CallSubject(
        call_kind(call), fields.get("task"), fields.get("round", open_round), fields.get("node")
    )


def message_key(call: NodeMessageCall | RoundMessageCall) -> str:
    """The key of a node's message.

    One message for each of a node's nonces at a contract; in a round, one of a kind per node and state of the
    round. The context is part of that: after a reorganisation the same node signs anew for the same round.
    """
    if isinstance(call, NodeMessageCall):
        _, contract, _ = CALLS[type(call)]
        return f"{contract.lower()}:{call.message.node}:{call.message.nonce}"
    message = call.message
    return f"{call_kind(call)}:{message.task}:{message.round}:{message.context}:{message.node}"


def is_retry_due(intent: Intent, now_unix_s: int) -> bool:
    """Whether a refused intent may be queued again: ever more slowly, so that a firm no costs little."""
    max_delay_s = (
        MAX_PAYMENT_RETRY_DELAY_S if isinstance(intent.call, chain.TreasuryCall) else MAX_RETRY_DELAY_S
    )
    delay_s = retry_delay_s(intent.attempts, max_delay_s)
    return intent.can_requeue and has_elapsed(delay_s, intent.changed_unix_s, now_unix_s)


def retry_delay_s(attempts: int, max_delay_s: int = MAX_RETRY_DELAY_S) -> int:
    """Seconds to wait after that many attempts: doubling, from one second on."""
    return min(1 << min(max(attempts - 1, 0), max_delay_s.bit_length()), max_delay_s)


def build_intent_response(intent: Intent) -> IntentResponse:
    """What may be shown of an intent."""
    return IntentResponse.from_source(
        intent, intent=intent.id, final=intent.is_final, **vars(get_call_subject(intent.call))
    )
