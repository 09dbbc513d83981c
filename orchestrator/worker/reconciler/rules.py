"""Pure rules that derive a task's next contract calls from the projection.

Each call has an idempotency key. The same state always yields the same keys.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from contracts.protocol.settlement import compute_payout, compute_refund
from orchestrator.chain import ports as chain
from orchestrator.chain.outbox.rules import Intent, message_key
from orchestrator.chain.projection.state import RoundState, TaskState


@dataclass(frozen=True)
class PlannedCall:
    """A call to queue, with its idempotency key and the round that its gas is attributed to."""

    key: str
    call: chain.Call
    round: int | None = None


def may_request_round(task: TaskState, now_unix_s: int) -> bool:
    """Return whether a task is active, has no open round, has reached its start, and has enough approvals.

    The caller must still check on chain that enough of the approving nodes are eligible for the round.
    """
    is_time = task.may_open_rounds and not task.has_open_round and now_unix_s >= task.terms.not_before_unix_s
    return is_time and len(task.approved) >= task.terms.min_seats


def plan_next_step(task: TaskState, open_round: RoundState | None) -> PlannedCall:
    """Return the contract call that ends the open round's phase, or requests a round if none is open."""
    if open_round is None:
        number = task.rounds_requested + 1
        return PlannedCall(f"request:{task.task}:{number}", chain.RequestRound(task.task), number)
    key = f"advance:{task.task}:{open_round.round}:{open_round.phase.label}"
    return PlannedCall(key, chain.Advance(task.task), open_round.round)


def plan_expiry(task: TaskState, now_unix_s: int) -> PlannedCall | None:
    """Return the contract call that ends a task which has been idle for too long, or None."""
    if task.is_over or now_unix_s <= task.expiry_unix_s:
        return None
    return PlannedCall(f"expire:{task.task}", chain.Expire(task.task))


def was_misapplied(intent: Intent, indexed: chain.Block | None) -> bool:
    """Return whether a mined call had a different effect than planned, and so must be sent again.

    `RequestRound`, `Advance` and `BookRound` calls name no round or phase. When one is mined again after a
    chain reorganisation, it may act on an earlier round or phase.

    Args:
        intent: A contract call whose planned effect is still missing from the hub's copy of the chain state.
        indexed: The last indexed block, or None.
    """
    if not isinstance(intent.call, chain.RequestRound | chain.Advance | chain.BookRound) or indexed is None:
        return False
    return intent.is_on_chain and intent.is_final and (intent.block_number or 0) <= indexed.number


def plan_openings(state: RoundState, held: Iterable[chain.Call]) -> Iterator[PlannedCall]:
    """Yield a contract call that discloses each proposal in `held` whose hash is already on chain.

    Args:
        state: A round in the Opening phase.
        held: The hub's stored calls that submit a proposal's hash. Each also holds the values to disclose.
    """
    for call in held:
        if isinstance(call, chain.RelayProposal) and state.seals.get(call.message.node) == call.message.seal:
            opening = chain.RelayOpening(call.opening)
            yield PlannedCall(message_key(opening), opening)


def plan_payments(task: TaskState, open_round: RoundState | None, now_unix_s: int) -> Iterator[PlannedCall]:
    """Yield the calls to the Treasury contract that are due to settle a task's payments.

    If a closed round is not yet accounted for, that is only its `BookRound` call. Otherwise it is the
    collateral withdrawals and, once the appeal period after the task has passed, reward claims and refunds.

    Args:
        task: The task.
        open_round: Its open round, or None. The collateral of the nodes eligible for its draw stays locked.
        now_unix_s: The estimated time of the next block.
    """
    number, money = task.task, task.treasury
    if money.rounds_booked < task.rounds_closed:
        yield PlannedCall(
            f"book:{number}:{money.rounds_booked + 1}", chain.BookRound(number), money.rounds_booked + 1
        )
        return
    staying = () if task.is_over else (*task.approved, *(open_round.seats if open_round else ()))
    for node, held in money.collateral.items():
        if held > 0 and node not in staying:
            # At most once before the task ends, once after, and once per waiver, so that joining and leaving
            # repeatedly costs the relayer nothing more.
            yield PlannedCall(
                f"withdraw:{number}:{node}:{task.is_over}:{money.waived}", chain.Withdraw(number, node)
            )
    if task.ended_unix_s is None or now_unix_s < task.ended_unix_s + task.terms.appeal_s:
        return
    for group, balance in task.payable_points.items():
        if group not in money.claimed and compute_payout(money.funded, task.paid_rounds, balance) > 0:
            yield PlannedCall(f"claim:{number}:{group}", chain.Claim(number, group))
    earned = sum(max(0, balance) for balance in task.payable_points.values())
    for funder, part in money.funders.items():
        if compute_refund(money.funded, task.paid_rounds, earned, part) > 0:
            yield PlannedCall(f"refund:{number}:{funder}", chain.Refund(number, funder))
