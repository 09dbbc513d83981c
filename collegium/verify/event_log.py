"""A cursor over the events that concern one task.

Each event is either a cause (a governance action, a message, a payment) or a consequence. The replay takes a
cause, computes its consequences, and expects exactly those next, so no event can be omitted, added or
reordered unnoticed.
"""

from collections import deque

from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.facts import LoggedEvent, TaskFacts, applies_to_task
from contracts.protocol.events import Approved, ContractEvent, Revoked, TaskCreated

_COUNTED_OVER_ALL_TASKS = (TaskCreated, Approved, Revoked)
"""These events of other tasks matter too: they determine task numbers and the nodes' nonces."""


class EventLog:
    """The events that remain to be replayed. ``block`` is the block of the current step."""

    def __init__(self, facts: TaskFacts, compare: Comparison) -> None:
        self.block = facts.block
        self._facts = facts
        self._compare = compare
        self._events = deque(
            logged
            for logged in facts.events
            if applies_to_task(logged.event, facts.task) or isinstance(logged.event, _COUNTED_OVER_ALL_TASKS)
        )

    @property
    def now_unix_s(self) -> int:
        """The timestamp of the block whose events are being replayed."""
        return self._facts.blocks[self.block].time_unix_s

    def next_step(self) -> ContractEvent | None:
        """Move the replay to the next on-chain event's block, and return that event unconsumed.

        If no event is left, moves to the block at which the task is verified and returns None.
        """
        self.block = self._events[0].block if self._events else self._facts.block
        return self.peek()

    def peek(self, ahead: int = 0) -> ContractEvent | None:
        """Return an upcoming on-chain event without consuming it; ``ahead=0`` is the next one.

        Returns None if the block that is being replayed has no such event.
        """
        is_there = ahead < len(self._events) and self._events[ahead].block == self.block
        return self._events[ahead].event if is_there else None

    def take(self) -> LoggedEvent:
        """Remove and return the next on-chain event to replay."""
        return self._events.popleft()

    def expect(self, event: ContractEvent) -> None:
        """Consume the next on-chain event and check that it equals ``event``, field by field.

        Raises:
            MismatchError: It differs, or the current block has no further event.
        """
        found, name, number = self.peek(), type(event).__name__, getattr(event, "round", None)
        if type(found) is not type(event):
            shown = found and type(found).__name__
            raise build_mismatch("the next event", expected=name, found=shown, round_number=number)
        self._compare.assert_fields_equal(f"the event {name}", event, self.take().event, number)
