"""A cursor over the events that concern one task.

An event is a cause (an order, a message, a payment) or a consequence. The replay takes a cause, computes its
consequences, and expects exactly these next. So nothing can be left out, added or moved between them.
"""

from collections import deque

from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.facts import LoggedEvent, TaskFacts, concerns
from contracts.protocol.events import Approved, Event, Revoked, TaskCreated

_COUNTED_OVER_ALL_TASKS = (TaskCreated, Approved, Revoked)
"""The numbers of tasks and the nonces of nodes follow from these."""


class EventLog:
    """The events that are not yet played. ``block`` is that of the step which is being played."""

    def __init__(self, facts: TaskFacts, compare: Comparison) -> None:
        self.block = facts.block
        self._facts = facts
        self._compare = compare
        self._events = deque(
            logged
            for logged in facts.events
            if concerns(logged.event, facts.task) or isinstance(logged.event, _COUNTED_OVER_ALL_TASKS)
        )

    @property
    def now_unix_s(self) -> int:
        """The time of ``block``."""
        return self._facts.blocks[self.block].time_unix_s

    def next_step(self) -> Event | None:
        """Go to the next event's block and show the event; at the end, go to the block that was read."""
        self.block = self._events[0].block if self._events else self._facts.block
        return self.peek()

    def peek(self, ahead: int = 0) -> Event | None:
        """An event of this block, without taking it."""
        is_there = ahead < len(self._events) and self._events[ahead].block == self.block
        return self._events[ahead].event if is_there else None

    def take(self) -> LoggedEvent:
        """The event that ``next_step`` showed."""
        return self._events.popleft()

    def expect(self, event: Event) -> None:
        """Take the next event. Raises Disagreement: it is not this one, or not in this block."""
        found, name, number = self.peek(), type(event).__name__, getattr(event, "round", None)
        if type(found) is not type(event):
            shown = found and type(found).__name__
            raise build_mismatch("the next event", expected=name, found=shown, round_number=number)
        self._compare.assert_fields_equal(f"the event {name}", event, self.take().event, number)
