"""The intent state machine, fee replacement and retry rules, as pure functions.

An intent is a contract call that must take effect exactly once::

    queued → signed → sent ──→ mined → final
       │        ↑               │ ↑      │
       │        │   (reorganised) │      │ (deeper than the confirmations)
       │        │        reorged ←┴──────┘
       │        │           └→ resent → mined
       └────────┴── refused ←── (reverted, or left out of a batch)

A signed transaction is stored before it is broadcast, so a restart sends the same bytes and never a second
transaction. A mined intent becomes final once its block has enough confirmations. If a reorganisation removes
the block, the same bytes are sent again. A refused intent had no effect on chain and may be queued again.
"""

from dataclasses import dataclass, replace
from typing import Any

from pydantic import TypeAdapter

from collegium.common.chain.transactions import FeeEstimate, Fees, SignedTransaction
from collegium.common.system.clock import has_elapsed
from contracts.api.ledger import IntentResponse, IntentStatus
from orchestrator.chain import ports as chain
from orchestrator.chain.ports import CALLS, Call, NodeMessageCall, RoundMessageCall

UNSENT = frozenset({IntentStatus.SIGNED, IntentStatus.REORGED})
"""Signed, but still to be broadcast."""
IN_FLIGHT = UNSENT | {IntentStatus.SENT, IntentStatus.RESENT}
"""Signed, but not mined."""
AWAITING_REINCLUSION = frozenset({IntentStatus.REORGED, IntentStatus.RESENT})
"""Removed from its block by a reorganisation and not mined again yet."""
MAX_RETRY_DELAY_S = 30

MAX_PAYMENT_RETRY_DELAY_S = 24 * 3600
"""Long, because a token may reject a payee forever and no round waits for a payment."""

_RETRY_TIPS = 5

MAX_REVERTS = 3
"""How often a governance action or a node's message may revert on chain before it is refused."""


@dataclass(frozen=True)
class Intent:
    """A contract call in the outbox, with its progress.

    Attributes:
        key: The idempotency key.
        sender: With ``nonce``, the slot of the transaction that carries the call.
        position: The call's index in that transaction, which may be a batch.
        transaction_hash: The slot's newest transaction, or the one that was mined.
        gas_used: The total over all attempts.
        is_final: Whether its block has enough confirmations, or it was refused before being sent.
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
    """The ID of the request or worker decision that caused the call."""

    @property
    def is_on_chain(self) -> bool:
        """Whether the call is mined, final or not."""
        return self.status in (IntentStatus.MINED, IntentStatus.FINAL)

    @property
    def can_requeue(self) -> bool:
        """Whether the chain rejected this contract call, so that the hub may queue it to be sent again.

        Requeueing is harmless even if a chain reorganisation revives the first attempt.
        """
        return self.status is IntentStatus.REFUSED

    @property
    def is_one_shot(self) -> bool:
        """Whether nobody retries this call if the chain rejects it.

        True for governance actions, and for a node's messages outside rounds. The hub retries its own calls,
        and nodes resend their round messages.
        """
        return isinstance(self.call, NodeMessageCall | chain.ExecuteAction)


@dataclass(frozen=True)
class Slot:
    """One nonce of an account: its intents, and all transactions signed for it, oldest first.

    At most one of the transactions can be mined, and that one settles all the intents.
    """

    sender: str
    nonce: int
    intents: tuple[Intent, ...]
    transactions: tuple[SignedTransaction, ...]

    @property
    def status(self) -> IntentStatus:
        """The status that all contract calls sent with this nonce share until their transaction is mined."""
        return self.intents[0].status

    @property
    def current(self) -> SignedTransaction:
        """The transaction to broadcast at this nonce: the newest, or one that a reorganisation undid."""
        wanted = self.intents[0].transaction_hash
        return next(each for each in self.transactions if each.hash == wanted)


def reset_to_queued(intent: Intent, now_unix_s: int) -> Intent:
    """Return a copy of a contract call that waits to be sent again: QUEUED, without nonce or transaction.

    Its total gas and number of attempts are kept.
    """
    fresh = Intent(intent.id, intent.key, intent.call, IntentStatus.QUEUED, intent.attempts, now_unix_s)
    return replace(fresh, gas_used=intent.gas_used, correlation_id=intent.correlation_id)


def mark_reorganised(intent: Intent, now_unix_s: int) -> Intent:
    """Return a copy of a contract call whose block left the chain, marked REORGED for rebroadcast.

    Its gas is reset, because it is counted again when the transaction is mined.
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


def replacement_fees(
    paid: Fees, market: FeeEstimate, max_wei: int, *, is_passed_over: bool = False
) -> Fees | None:
    """Compute the EIP-1559 fees for replacing a stuck transaction.

    RPC nodes accept a replacement only if both the maximum fee and the tip rise, here by at least 12.5%.

    Args:
        paid: The fees of the transaction to replace.
        market: The current base fee and typical tip.
        max_wei: The cap on the maximum fee per gas.
        is_passed_over: Blocks leave it out, so the fees do not suffice, whatever ``market`` says.

    Returns:
        The new fees. None if the old ones still suffice, or if no sufficient fees fit under the cap.
    """
    if not is_passed_over and market.base_fee_wei <= paid.max_wei and market.tip_wei <= paid.tip_wei:
        return None
    minimum = Fees(_bump_fee(paid.max_wei), _bump_fee(paid.tip_wei))
    tip_wei = max(minimum.tip_wei, market.tip_wei)
    fees_wei = min(max(minimum.max_wei, 2 * market.base_fee_wei + tip_wei), max_wei)
    fees = Fees(fees_wei, min(tip_wei, fees_wei))
    is_enough = fees.max_wei >= max(minimum.max_wei, market.base_fee_wei) and fees.tip_wei >= minimum.tip_wei
    return fees if is_enough else None


def choose_retry_fees(market: FeeEstimate, retries: int, max_wei: int) -> Fees:
    """Choose other fees for a transaction that the endpoint has refused, after ``retries`` earlier choices.

    Clients word their refusals differently, so both causes are tried. Against a limit on the total fee or a
    low balance, the fees cover only the next block's base fee. Against a minimum price, the tip is 1, 2, 4, 8
    and 16 times the suggested one in turn.
    """
    tip_wei = max(1, market.tip_wei) << retries % _RETRY_TIPS
    fees_wei = min(_bump_fee(market.base_fee_wei) + tip_wei, max_wei)
    return Fees(fees_wei, min(tip_wei, fees_wei))


def _bump_fee(wei: int) -> int:
    """Increase a fee by 12.5%, and by at least one wei."""
    return wei + max(1, -(-wei // 8))


@dataclass(frozen=True)
class CallSubject:
    """The kind of a call and the task, round and node that it concerns."""

    kind: str
    task: int | None = None
    round: int | None = None
    node: str | None = None


_ADAPTERS: dict[str, TypeAdapter[Any]] = {kind: TypeAdapter(call) for call, (kind, _, _) in CALLS.items()}


def call_kind(call: Call) -> str:
    """Return the name of a contract call's type, as stored in the database and shown in gas reports."""
    return CALLS[type(call)][0]


def encode_call(call: Call) -> dict[str, Any]:
    """Serialize a contract call's fields to a JSON-compatible dict."""
    fields: dict[str, Any] = _ADAPTERS[call_kind(call)].dump_python(call, mode="json")
    return fields


def decode_call(kind: str, fields: dict[str, Any]) -> Call:
    """Rebuild a contract call from its type's name (``call_kind``) and its fields (``encode_call``)."""
    call: Call = _ADAPTERS[kind].validate_python(fields)
    return call


def get_call_subject(call: Call, open_round: int | None = None) -> CallSubject:
    """Return a contract call's kind, and the task, round and node that it names, if any.

    ``open_round`` is used for calls that do not name their round.
    """
    about = call.file.action.call if isinstance(call, chain.ExecuteAction) else getattr(call, "message", call)
    fields = vars(about)
    return CallSubject(
        call_kind(call), fields.get("task"), fields.get("round", open_round), fields.get("node")
    )


def message_key(call: NodeMessageCall | RoundMessageCall) -> str:
    """Return the key by which the hub detects duplicates of a node's message that it relays to the chain.

    Outside rounds there is one message per contract, node and nonce. In a round there is one per kind, node
    and hash of the round's state (`context`), because the node signs again if a reorganisation changes it.
    """
    if isinstance(call, NodeMessageCall):
        _, contract, _ = CALLS[type(call)]
        return f"{contract.lower()}:{call.message.node}:{call.message.nonce}"
    message = call.message
    return f"{call_kind(call)}:{message.task}:{message.round}:{message.context}:{message.node}"


def is_retry_due(intent: Intent, now_unix_s: int) -> bool:
    """Return whether the chain rejected this contract call and its exponential backoff has elapsed."""
    max_delay_s = (
        MAX_PAYMENT_RETRY_DELAY_S if isinstance(intent.call, chain.TreasuryCall) else MAX_RETRY_DELAY_S
    )
    delay_s = retry_delay_s(intent.attempts, max_delay_s)
    return intent.can_requeue and has_elapsed(delay_s, intent.changed_unix_s, now_unix_s)


def retry_delay_s(attempts: int, max_delay_s: int = MAX_RETRY_DELAY_S) -> int:
    """Return the backoff after this many attempts: one second, doubling up to ``max_delay_s``."""
    return min(1 << min(max(attempts - 1, 0), max_delay_s.bit_length()), max_delay_s)


def build_intent_response(intent: Intent) -> IntentResponse:
    """Build the API response that describes one of the hub's contract calls, without the call's payload."""
    return IntentResponse.from_source(
        intent, intent=intent.id, final=intent.is_final, **vars(get_call_subject(intent.call))
    )
