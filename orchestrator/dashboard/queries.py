"""What templates may ask for: the API's answers, read from one unit so that a page agrees with itself.

Each is read when a template first asks, so a panel pays only for what it shows. None reads all rounds.
"""

from collections.abc import Mapping, Sequence
from functools import cached_property

from contracts.api.absences import AbsenceAnswer
from contracts.api.council import OrderAnswer
from contracts.api.ledger import FaultAnswer, IntentAnswer, IntentStatus
from contracts.api.models import EvaluationAnswer
from contracts.api.nodes import NodeAnswer
from contracts.api.rounds import RoundAnswer
from orchestrator.absences.answers import absences, notes_of_rounds
from orchestrator.common.clock import Clock
from orchestrator.common.pages import NEWEST, Page
from orchestrator.council.service import orders_of_unit
from orchestrator.dashboard import text
from orchestrator.database import Unit
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import StreamEvent
from orchestrator.flower.tables import FlowerRunRecord, runs_of_round
from orchestrator.members.answers import node_view
from orchestrator.models.queries import EvaluationRepository
from orchestrator.outbox.queries import OutboxRepository
from orchestrator.outbox.rules import intent_view
from orchestrator.projection.lookups import task_of_unit
from orchestrator.projection.names import NameRepository
from orchestrator.projection.queries import ProjectionRepository
from orchestrator.rounds.answers import fault_view, rounds_of_unit
from orchestrator.tasks.answers import task_view

SHOWN_ROUNDS = 8
SHOWN_ROWS = 50
"""Of transactions, faults, orders and events."""
_SEARCHED_EVENTS = 400


class HubQueries:
    """What is not of one task."""

    def __init__(self, unit: Unit, clock: Clock) -> None:
        self._unit = unit
        self._clock = clock
        self.now_unix_s = clock.now_unix_s()
        self.head = unit[ProjectionRepository].last_block()
        self.final_block = unit[ProjectionRepository].final_block()

    @cached_property
    def _names(self) -> Mapping[str, str]:
        return self._unit[NameRepository].names()

    def name(self, node: str) -> str:
        """A node as people call it."""
        return self._names.get(node) or text.short(node)

    @cached_property
    def tasks(self) -> dict[int, str]:
        """The names of all tasks, by number; empty for one that has none."""
        states = self._unit[ProjectionRepository].tasks()
        return {
            each.task: self._unit[NameRepository].of_task(each.terms.spec_digest) or "" for each in states
        }

    @cached_property
    def nodes(self) -> list[NodeAnswer]:
        """Every node ever admitted."""
        states = self._unit[ProjectionRepository].nodes()
        return [node_view(self._unit, each, self.name(each.node)) for each in states]

    @cached_property
    def orders(self) -> Sequence[OrderAnswer]:
        """The orders that wait for signatures."""
        return orders_of_unit(self._unit, self._clock, None, SHOWN_ROWS, "waiting").items

    def faults(self, task: int | None = None) -> list[FaultAnswer]:
        """The newest faults, of one task or of all."""
        results = self._unit[ProjectionRepository].newest_faults(SHOWN_ROWS, task=task)
        return [fault_view(self._unit, each) for each in results]

    def intents(
        self, status: IntentStatus | None, before: int | None = None
    ) -> Page[tuple[IntentAnswer, int]]:
        """The hub's transactions, newest first, each with the time of its last change."""
        found = self._unit[OutboxRepository].newest_before(
            before or NEWEST, SHOWN_ROWS + 1, status=status, task=None
        )
        page = Page.of(found, SHOWN_ROWS, lambda intent: (intent.id,))
        return page.shown_as(lambda intent: (intent_view(intent), intent.changed_unix_s))


class TaskQueries(HubQueries):
    """What is of one task. Raises NotFound."""

    def __init__(self, unit: Unit, clock: Clock, task: int) -> None:
        super().__init__(unit, clock)
        self.last_event_id = unit[StreamRepository].last_id()
        self.task = task_view(unit, task_of_unit(unit, task))

    def rounds(
        self, before: int | None = None, limit: int = SHOWN_ROUNDS
    ) -> list[tuple[RoundAnswer, list[AbsenceAnswer]]]:
        """The last rounds, or the last before a number, oldest first, each with who is missing in it."""
        last = min(self.task.rounds_requested, (before or NEWEST) - 1)
        after = max(0, last - limit)
        states = self._unit[ProjectionRepository].rounds_after(self.task.task, after, last - after)
        notes = notes_of_rounds(self._unit, self.task.task, after + 1, last)
        missing = [list(map(AbsenceAnswer.of, absences(each, notes))) for each in states]
        return list(zip(rounds_of_unit(self._unit, states, self._clock), missing, strict=True))

    @cached_property
    def open_round(self) -> RoundAnswer | None:
        """The round that is not closed."""
        return self.rounds(limit=1)[0][0] if self.task.open_round else None

    @cached_property
    def run(self) -> FlowerRunRecord | None:
        """The open round's newest conductor."""
        runs = runs_of_round(self._unit, self.task.task, self.task.open_round or 0)
        return runs[-1] if runs else None

    def obstacle(self, node: NodeAnswer) -> str | None:
        """What keeps a node from a seat. Whether its collateral is enough, only the chain can say."""
        task = self.task
        if not node.admitted:
            return "dismissed"
        if node.node not in task.approved:
            return "not approved"
        is_new = node.admitted_unix_s > max(task.created_unix_s, self.now_unix_s - task.terms.notice_s)
        return "in its notice period" if is_new else None

    @cached_property
    def seats(self) -> int:
        """How many groups have a node without an obstacle."""
        return len({node.group for node in self.nodes if self.obstacle(node) is None})

    @cached_property
    def refused(self) -> list[IntentAnswer]:
        """What the chain refused and still matters: nothing of a round that is over."""
        return [
            intent
            for intent, _ in self.intents(IntentStatus.REFUSED).items
            if intent.task in (None, self.task.task) and intent.round in (None, self.task.open_round)
        ]

    @cached_property
    def evaluations(self) -> list[EvaluationAnswer]:
        """Of every model that was tested, by round."""
        return list(map(EvaluationAnswer.of, self._unit[EvaluationRepository].of_task(self.task.task)))

    @cached_property
    def curve(self) -> dict[str, EvaluationAnswer]:
        """The first evaluation of the base model and of each final round's model, by digest, oldest first."""
        models = {
            self.task.terms.genesis_digest,
            *self._unit[ProjectionRepository].model_digests(self.task.task),
        }
        first: dict[str, EvaluationAnswer] = {}
        for each in self.evaluations:
            if each.digest in models:
                first.setdefault(each.digest, each)
        return first

    @cached_property
    def events(self) -> list[StreamEvent]:
        """The task's and the consortium's newest events, newest first."""
        newest = self._unit[StreamRepository].newest(_SEARCHED_EVENTS)
        return [each for each in newest if each.announcement.task in (None, self.task.task)][:SHOWN_ROWS]
