"""Replays one task's treasury accounts: pool, collateral, fines and payouts, in base units of the token."""

from collections import Counter

from collegium.verify.comparison import Comparison
from collegium.verify.event_log import EventLog
from collegium.verify.facts import TaskFacts, ViewCall
from collegium.verify.registry import RegistryChecks
from collegium.verify.task import TaskChecks
from contracts.protocol import settlement
from contracts.protocol.events import (
    Claimed,
    Deposited,
    Fined,
    Funded,
    Refunded,
    RoundBooked,
    Waived,
    Withdrawn,
)
from contracts.protocol.governance_actions import Waive
from contracts.protocol.settlement import Fault

Booking = Funded | Deposited | Withdrawn | Fined | RoundBooked | Claimed | Refunded
"""The treasury events that anyone can cause."""
_OWED_SIGNS = {Funded: 1, Deposited: 1, Waived: 1, Fined: -1, Withdrawn: -1, Claimed: -1, Refunded: -1}


class TreasuryChecks:
    """The treasury's state during the replay. Methods raise ``MismatchError`` at a wrong fact.

    Args:
        task: The task's state.
        facts: The on-chain data.
        log: The cursor over the events.
        registry: The registry's state.
        compare: Collects the compared facts.
    """

    def __init__(
        self, task: TaskChecks, facts: TaskFacts, log: EventLog, registry: RegistryChecks, compare: Comparison
    ) -> None:
        self._task = task
        self._number = facts.task
        self._facts = facts
        self._log = log
        self._registry = registry
        self._nodes, self._owners = registry.nodes, registry.owners
        self._compare = compare
        self._collateral: int = facts.view_results[ViewCall("Treasury", "collateral")]
        self._funded: Counter[str] = Counter()
        self._held: Counter[str] = Counter()
        self._fines: dict[tuple[int, str], Fined] = {}
        self._rounds_booked = 0
        self._claimed: set[int] = set()
        self._refunded: set[str] = set()

    def is_eligible(self, node: str) -> bool:
        """Return whether a node may take part in a round: at least half of its collateral must remain."""
        return 2 * self._held[node] >= self._collateral

    def apply(self, event: Booking) -> None:
        """Replay a treasury event, and update the balances.

        The event is a funding, a deposit or withdrawal of collateral, a closed round's fines, a payout or a
        refund.

        Raises:
            MismatchError: The contract would not allow it now, or its amount or payee is not the recomputed
                one.
        """
        view, require, expect = self._task.view, self._compare.require, self._log.expect
        match event:
            case Funded(_, funder, amount):
                require("a task that is funded has not begun", view.rounds_requested == 0)
                self._funded[funder] += amount
                self._log.take()
            case Deposited(task, node):
                require("a deposit is for a node that approves", node in view.approved and not view.is_over)
                expect(Deposited(task, node, self._collateral - self._held[node]))
                self._held[node] = self._collateral
            case Withdrawn(task, node):
                is_seated = self._task.open_round is not None and node in self._task.open_round.view.seats
                has_left = view.is_over or (node not in view.approved and not is_seated)
                require(
                    "collateral that is withdrawn is free",
                    has_left and self._rounds_booked == view.rounds_closed,
                )
                expect(Withdrawn(task, node, self._held[node]))
                self._held[node] = 0
            case Fined() | RoundBooked():
                self._book()
            case Claimed(task, group):
                require("a claim is of a known group", group in self._owners)
                require("pay that is claimed is not held", not self._registry.is_pay_held(group))
                expect(Claimed(task, group, self._registry.payees[group], self._claimable(group)))
                self._claimed.add(group)
            case Refunded(task, funder):
                expect(Refunded(task, funder, self._refundable(funder)))
                self._refunded.add(funder)

    def waive(self, call: Waive) -> None:
        """Replay a governance action that waives a fine, and restore the amount to the node's collateral.

        Raises:
            MismatchError: There is no such fine, its appeal period is over, or the chain's next event
                differs.
        """
        key = call.round, call.node
        is_open = key in self._fines and self._log.now_unix_s < self._fines[key].appeal_until_unix_s
        self._compare.require("the fine may be waived", is_open, call.round)
        amount = self._fines.pop(key).amount
        self._held[call.node] += amount
        self._log.expect(Waived(self._number, call.round, call.node, amount))

    def expected_views(self) -> dict[ViewCall, object]:
        """Return the balances that the Treasury contract must report: reward pool, collateral and debts.

        Each key is a call of a read-only Solidity function (a *view*). Its value is the result that the call
        must have, as recomputed from the chain's events. The total owed includes the events of other tasks,
        which are not verified.
        """
        task = self._number
        events = (logged.event for logged in self._facts.events)
        return {
            ViewCall("Treasury", "fundedOf", (task,)): self._funded.total(),
            ViewCall("Treasury", "roundsBooked", (task,)): self._rounds_booked,
            **{ViewCall("Treasury", "collateralOf", (task, node)): self._held[node] for node in self._nodes},
            **{ViewCall("Treasury", "claimableOf", (task, g)): self._claimable(g) for g in self._owners},
            **{ViewCall("Treasury", "refundableOf", (task, f)): self._refundable(f) for f in self._funded},
            ViewCall("Treasury", "totalOwed"): sum(
                _OWED_SIGNS.get(type(e), 0) * getattr(e, "amount", 0) for e in events
            ),
        }

    def check_solvency(self) -> None:
        """Raise ``MismatchError`` unless the treasury holds the tokens that it owes for all tasks."""
        results = self._facts.view_results
        held = results[ViewCall("TestToken", "balanceOf", (self._facts.deployment.treasury,))]
        self._compare.require(
            "the treasury holds what it owes", held >= results[ViewCall("Treasury", "totalOwed")]
        )

    def _book(self) -> None:
        number = self._rounds_booked = self._rounds_booked + 1
        self._compare.require("a round that is booked is closed", number <= len(self._task.rounds), number)
        until_unix_s = self._log.now_unix_s + self._task.view.terms.appeal_s
        for result in self._task.rounds[number - 1].results:
            if result.fault is not Fault.NONE:
                amount = settlement.compute_fine(result.fault, self._collateral, self._held[result.node])
                fine = Fined(self._number, number, result.node, result.fault, amount, until_unix_s)
                self._fines[number, result.node] = fine
                self._held[result.node] -= amount
                self._log.expect(fine)
        self._log.expect(RoundBooked(self._number, number))

    def _is_due(self) -> bool:
        view = self._task.view
        return view.is_over and self._log.now_unix_s >= view.ended_unix_s + view.terms.appeal_s

    def _claimable(self, group: int) -> int:
        if group in self._claimed or not self._is_due():
            return 0
        return settlement.compute_payout(
            self._funded.total(), self._task.paid_rounds, self._task.points[group]
        )

    def _refundable(self, funder: str) -> int:
        if funder in self._refunded or not self._is_due():
            return 0
        return settlement.compute_refund(
            self._funded.total(), self._task.paid_rounds, self._task.earned, self._funded[funder]
        )
