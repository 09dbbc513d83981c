"""What the hub should send next for a task: pure decisions over what it knows.

Each call has a key and takes effect once per key; asking again before anything changed gives the same keys.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from contracts.protocol.settlement import compute_payout, compute_refund
from orchestrator.chain import ports as chain
from orchestrator.chain.outbox.rules import Intent, message_key
from orchestrator.chain.projection.state import RoundState, TaskState


@dataclass(frozen=True)
class PlannedCall:
    """Put a call on chain, once per key."""

    key: str
    call: chain.Call
    round: int | None = None


def may_request(task: TaskState, now_unix_s: int) -> bool:
    """Whether a round is to be requested if there are enough seats; the chain tells how many there are."""
    is_time = task.may_open_rounds and not task.has_open_round and now_unix_s >= task.terms.not_before_unix_s
    return is_time and len(task.approved) >= task.terms.min_seats


def plan_next_step(task: TaskState, open_round: RoundState | None) -> PlannedCall:
    """The advance of the open round, one for each phase; without one, the request of the next."""
    if open_round is None:
        number = task.rounds_requested + 1
        return PlannedCall(f"request:{task.task}:{number}", chain.RequestRound(task.task), number)
    key = f"advance:{task.task}:{open_round.round}:{open_round.phase.label}"
    return PlannedCall(key, chain.Advance(task.task), open_round.round)


def was_misapplied(intent: Intent, indexed: chain.Block | None) -> bool:
    """Whether a call whose key is still wanted has, for good, done the work of another key.

    These calls name no round or phase: sent again after a reorganisation, one may take an earlier step.
    """
    if not isinstance(intent.call, chain.RequestRound | chain.Advance | chain.BookRound) or indexed is None:
        return False
    return intent.is_on_chain and intent.is_final and (intent.block_number or 0) <= indexed.number


def plan_openings(state: RoundState, held: Iterable[chain.Call]) -> Iterator[PlannedCall]:
    """The openings of those held proposals whose seals the chain has; for a round in Opening."""
    for call in held:
        if isinstance(call, chain.RelayProposal) and state.seals.get(call.message.node) == call.message.seal:
            opening = chain.RelayOpening(call.opening)
            yield PlannedCall(message_key(opening), opening)


def plan_payments(task: TaskState, open_round: RoundState | None, now_unix_s: int) -> Iterator[PlannedCall]:
    """What is due at the treasury: the next booking, else withdrawals, claims and refunds."""
    number, money = task.task, task.treasury
    if money.rounds_booked < task.rounds_closed:
        yield PlannedCall(
            f"book:{number}:{money.rounds_booked + 1}", chain.BookRound(number), money.rounds_booked + 1
        )
        return
    staying = () if task.is_over else (*task.approved, *(open_round.seats if open_round else ()))
    for node, held in money.collateral.items():
        if held > 0 and node not in staying:
            # Once before the end, once after it, and again after a waiver: coming and going costs no more.
            yield PlannedCall(
                f"withdraw:{number}:{node}:{task.is_over}:{money.waived}", chain.Withdraw(number, node)
            )
    if task.ended_unix_s is None or now_unix_s < task.ended_unix_s + task.terms.appeal_s:
        return
    for group, balance in task.points.items():
        if group not in money.claimed and compute_payout(money.funded, task.terms.rounds, balance) > 0:
            yield PlannedCall(f"claim:{number}:{group}", chain.Claim(number, group))
    earned = sum(max(0, balance) for balance in task.points.values())
    for funder, part in money.funders.items():
        if compute_refund(money.funded, task.terms.rounds, earned, part) > 0:
            yield PlannedCall(f"refund:{number}:{funder}", chain.Refund(number, funder))
