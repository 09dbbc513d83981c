"""A lazily loaded snapshot of the council, networks and tasks."""

from functools import cached_property

from collegium.common.web.errors import NotFoundError
from contracts.api.lifecycle import EXPECTED_CAUSES, DetailedWait, TaskStatus
from contracts.api.models import MetricResponse, ValidationSummaryResponse
from contracts.api.nodes import NetworkStatusResponse, NodeResponse
from contracts.api.rounds import RoundResponse
from contracts.api.tasks import TaskResponse
from contracts.protocol.governance_actions import Cancel, GovernanceCall, Pause, Unpause
from contracts.protocol.settlement import DEFAULT_WEIGHT_PERCENT
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import RoundState, TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import UnitOfWork
from orchestrator.governance.members.status import load_statuses
from orchestrator.models.queries import ValidationRepository
from orchestrator.rounds.responses import build_round_response
from orchestrator.tasks.lifecycle import build_status, build_wait, list_waits, load_stored_waits
from orchestrator.tasks.queries import SpecRepository
from orchestrator.tasks.responses import build_task_responses
from orchestrator.tasks.tables import WaitRecord
from orchestrator.web.access.permissions import may
from orchestrator.web.access.principal import Principal


class ConsortiumView:
    """The consortium's state within one read transaction.

    Turns on the repositories' caches, so that later reads of the council, nodes, tasks and names in the same
    transaction need no further queries.

    Args:
        unit: Read transaction.
        clock: Source of the snapshot's current time.
    """

    def __init__(self, unit: UnitOfWork, clock: WallClock) -> None:
        self.unit, self.now_unix_s = unit, clock.now_unix_s()
        self.chain = unit[ProjectionRepository]
        self.chain.preload()
        unit[NameRepository].preload()
        unit[SpecRepository].enable_cache()
        self._statuses: dict[str | None, dict[str, NetworkStatusResponse]] = {}

    @cached_property
    def _names(self) -> dict[str, str]:
        return self.unit[NameRepository].names()

    def name(self, node: str) -> str:
        """Return a node's display name, or its abbreviated address if it has none."""
        return self._names.get(node) or f"{node[:6]}…{node[-4:]}"

    def spec_name(self, digest: str) -> str:
        """Return the display name for a task spec, which may not be on chain yet."""
        return self.unit[NameRepository].get_task_name(digest) or f"{digest[:6]}…{digest[-4:]}"

    def get_pay_weight(self, group: int) -> int:
        """Return a group's pay weight, in percent."""
        council = self.chain.council()
        return (council.pay_weights_percent if council else {}).get(group, DEFAULT_WEIGHT_PERCENT)

    def name_subject(self, call: GovernanceCall) -> str | None:
        """Return the name of the network, or the account, that a governance action concerns."""
        fields = dict(call)
        if "node" in fields:
            return self.name(fields["node"])
        if "group" in fields:
            names = (str(each.name) for each in self.nodes.values() if each.group == fields["group"])
            return ", ".join(names) or str(fields["group"])
        return fields.get("member") or fields.get("helper")

    @cached_property
    def nodes(self) -> dict[str, NodeResponse]:
        """All nodes that were ever admitted, keyed by address and sorted by name."""
        views = (
            NodeResponse.from_source(each, final=self.chain.is_final(each), name=self.name(each.node))
            for each in self.chain.nodes()
        )
        return {each.node: each for each in sorted(views, key=lambda view: str(view.name).lower())}

    def load_statuses(self, reader: Principal) -> dict[str, NetworkStatusResponse]:
        """Return the networks' last status reports that a caller may see, keyed by node address."""
        if not may(reader, "list_sites"):
            return {}
        if reader.node not in self._statuses:
            self._statuses[reader.node] = load_statuses(self.unit, reader.node)
        return self._statuses[reader.node]

    @cached_property
    def tasks(self) -> dict[int, TaskResponse]:
        """All tasks, keyed by number, newest first."""
        return {each.task: each for each in build_task_responses(self.unit, self.chain.tasks()[::-1])}

    def task(self, number: int) -> TaskResponse:
        """Return one task, or raise `NotFoundError`."""
        if number not in self.tasks:
            raise NotFoundError(f"the chain has no task {number}")
        return self.tasks[number]

    @cached_property
    def _open_states(self) -> dict[int, RoundState]:
        return {each.task: each for each in self.chain.open_rounds()}

    @cached_property
    def _stored_waits(self) -> dict[int, list[WaitRecord]]:
        return load_stored_waits(self.unit, self.now_unix_s)

    def _list_waits(self, task: TaskState) -> list[WaitRecord]:
        if task.is_over:
            return []
        stored = self._stored_waits.get(task.task, ())
        return list_waits(task, self._open_states.get(task.task), stored, self.now_unix_s)

    def list_statuses(self) -> list[TaskStatus]:
        """Return the status of each task that has not ended, newest first, without the networks' parts."""
        tasks = (each for each in self.chain.tasks()[::-1] if not each.is_over)
        return [build_status(self.unit, each, self._list_waits(each)) for each in tasks]

    def blocking_waits(self, task: TaskResponse) -> list[DetailedWait]:
        """Return those of a task's waits that somebody has to resolve, oldest first."""
        return [
            DetailedWait(**dict(build_wait(each, self._names)), task=task.task, node=each.node or None)
            for each in self._list_waits(require_task(self.unit, task.task))
            if each.cause not in EXPECTED_CAUSES
        ]

    @cached_property
    def open_rounds(self) -> dict[int, RoundResponse]:
        """The open round of each task, keyed by task number, without gas usage."""
        states = self._open_states.values()
        return {each.task: build_round_response(self.unit, each, {}, self.now_unix_s) for each in states}

    @cached_property
    def latest_validations(self) -> dict[int, ValidationSummaryResponse]:
        """The validation of each task's latest model, if it has one, keyed by task number."""
        latest = {number: each.parent_digest for number, each in self.tasks.items() if not each.forged_round}
        found = self.unit[ValidationRepository].load_validation_summaries(list(latest))
        return {task: each for (task, model), each in found.items() if model == latest[task]}

    @cached_property
    def validated_metrics(self) -> dict[int, MetricResponse]:
        """The main metric of each of `latest_validations`."""
        return {task: each.metric for task, each in self.latest_validations.items() if each.metric}

    def requested_networks(self, task: TaskResponse) -> list[NodeResponse]:
        """Return the admitted networks that were asked to approve a task, or that approved it anyway."""
        wanted = {*task.requested_nodes, *task.approved}
        return [
            each
            for each in self.nodes.values()
            if each.admitted and (not task.requested_nodes or each.node in wanted)
        ]

    def rank_networks(self, task: TaskResponse) -> list[NodeResponse]:
        """Return the networks that take part in a task or have points in it, most points first."""
        found = (
            each for each in self.nodes.values() if each.node in task.approved or each.group in task.points
        )
        return sorted(found, key=lambda each: -task.points.get(each.group, 0))

    def count_requested_seats(self, task: TaskResponse) -> int:
        """Return how many seats a task has if all of its `requested_networks` take part."""
        return len({each.group for each in self.requested_networks(task)})

    def is_in_notice_period(self, task: TaskResponse, node: NodeResponse) -> bool:
        """Return whether a node admitted after a task's creation must still wait to join its rounds.

        The wait lasts the task's `notice_s`, counted from the admission.
        """
        return require_task(self.unit, task.task).is_in_notice_period(node.admitted_unix_s, self.now_unix_s)

    def missing_seats(self, task: TaskResponse) -> int:
        """Return how many more node owners (groups) must approve a task before a round can start.

        Whether they have deposited collateral is not checked.
        """
        approving = (self.nodes[node] for node in task.approved)
        groups = {
            each.group for each in approving if each.admitted and not self.is_in_notice_period(task, each)
        }
        return max(0, task.terms.min_seats - len(groups))

    def lacks_approvals(self, task: TaskResponse) -> bool:
        """Return whether an active task cannot request its next round until more networks approve."""
        return task.status == "active" and task.open_round is None and self.missing_seats(task) > 0

    def is_obsolete(self, call: GovernanceCall) -> bool:
        """Return whether a governance call would pause, unpause or cancel a task that has ended."""
        if not isinstance(call, Pause | Unpause | Cancel):
            return False
        return (task := self.tasks.get(call.task)) is None or task.ended_unix_s is not None

    def stage(self, task: TaskResponse) -> str:
        """Return a task's status for display, which is more specific than `task.status`.

        An active task is `waiting` if it has a blocking wait or too few approvals for its next round, else
        `running`. A task that finished before playing all its rounds is `stopped_early` or `expired`. Any
        task with a forged round is `forged`.
        """
        if task.forged_round:
            return "forged"
        if task.status == "active":
            return "waiting" if self.lacks_approvals(task) or self.blocking_waits(task) else "running"
        if task.is_stopped_early:
            return "stopped_early"
        is_short = task.status == "finished" and task.rounds_played < task.terms.rounds
        return "expired" if is_short else task.status
