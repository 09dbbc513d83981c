"""A task's life cycle within a network: for whom it waits, and when the node signs. The rules are pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from pydantic import BaseModel

from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S
from collegium.common.system.files import atomic_write, read_untrusted_file
from contracts.api.lifecycle import (
    EXPECTED_CAUSES,
    MAX_WAITS,
    Decision,
    NetworkReports,
    NetworkTask,
    Offer,
    Participation,
    TaskPart,
    TaskStatus,
    Wait,
    WaitCause,
    derive_state,
)
from contracts.protocol.views import TaskView
from tier_global.node.decisions import OperatorDecision

MAX_ABSENCE_S = 40
"""Timeout after which the node signs without a hospital that is off or paused."""
_FILE = "tasks.json"


class TrackedTask(BaseModel):
    """A task or template, with all that the node knows about it.

    Attributes:
        offer: The task as the hospitals see it, with all waits.
        name: Null until the node has its spec.
        decision: The network's, as in `NetworkTask`.
        since_unix_s: When the task was created or the operator approved it; for a template, when it appeared.
        hospitals: Their latest reports.
        own_waits: The waits within the network.
        is_due: Whether the node must now sign the task's approval, or count a template's records.
    """

    offer: Offer
    name: str | None = None
    decision: Decision
    since_unix_s: int
    hospitals: dict[str, Participation] = {}
    own_waits: tuple[Wait, ...] = ()
    is_due: bool = False

    @property
    def key(self) -> int | str:
        """The task's number, or the template's digest."""
        return self.offer.spec_digest if self.offer.task is None else self.offer.task

    @property
    def is_wanted(self) -> bool:
        """Whether the node follows its only hospital, and that has approved the task's rounds."""
        own = self._followed
        # Being disconnected hides that a hospital has approved only statistics.
        return (
            own is not None
            and own.decision in ("approved", "ready")
            and own.obstacle not in ("statistics_only", "not_connected")
        )

    @property
    def is_abandoned(self) -> bool:
        """Whether the node follows its only hospital, and that has refused the task."""
        return self._followed is not None and self._followed.decision == "refused"

    @property
    def _followed(self) -> Participation | None:
        is_delegated = self.offer.terms is not None and len(self.hospitals) == 1
        return next(iter(self.hospitals.values())) if is_delegated else None

    def to_status(self, network: str | None, outage: Wait | None) -> TaskStatus:
        """Return the task's status.

        Args:
            network: The network's name.
            outage: The wait for the node itself, if it has stopped updating its tasks.
        """
        offer, waits = self.offer, self.offer.waits
        undelivered = [each for each in waits if each.cause == "undelivered"]
        if outage and (undelivered or not offer.is_over):
            waits = (*undelivered, outage)
        state = derive_state(self.decision, is_in_round=offer.round > 0, is_over=offer.is_over)
        return TaskStatus(
            party="network",
            party_name=network,
            task=offer.task,
            name=self.name,
            spec_digest=offer.spec_digest,
            is_feasibility=offer.task is None,
            state=state,
            round=offer.round if state == "in_round" else None,
            waits=waits,
            parts=[
                TaskPart.from_participation(name, own, is_in_round=offer.round > 0, is_over=offer.is_over)
                for name, own in self.hospitals.items()
            ],
        )

    def to_report(self) -> NetworkTask:
        """Return the part that the hub gets."""
        return NetworkTask(
            spec_digest=self.offer.spec_digest,
            task=self.offer.task,
            decision=self.decision,
            hospitals=self.hospitals,
            waits=self.own_waits,
        )


class TaskList(BaseModel):
    """The tasks that a running node tracks, open ones first, as of `updated_unix_s`. It permits nothing."""

    tasks: list[TrackedTask] = []
    named_sites: frozenset[str] = frozenset()
    """The hospitals that last said that they share their status with the hub."""
    updated_unix_s: int | None = None

    @classmethod
    def read(cls, state_folder: Path) -> Self:
        """Read the list. If it is missing or damaged, it is empty until the node writes it again."""
        with suppress(FileNotFoundError, ValueError):
            return cls.model_validate_json(read_untrusted_file(state_folder / _FILE))
        return cls()

    def write(self, state_folder: Path) -> None:
        """Replace the stored list."""
        atomic_write(state_folder / _FILE, self.model_dump_json().encode(), is_private=True)


def describe_task(
    number: int, view: TaskView, node: str, said: OperatorDecision | None, *, has_seat: bool = False
) -> TrackedTask:
    """Return a task as far as the chain and the operator's decision determine it."""
    decision = _derive_decision(view, node, said)
    offer = Offer(
        spec_digest=view.terms.spec_digest,
        task=number,
        rounds=view.terms.rounds,
        training_s=view.terms.training_s,
        committing_s=view.terms.committing_s,
        round=view.rounds_requested if decision == "ready" and has_seat else 0,
        is_over=view.is_over or decision == "refused",
    )
    since_unix_s = said.since_unix_s if said and decision == "approved" else view.created_unix_s
    return TrackedTask(offer=offer, decision=decision, since_unix_s=since_unix_s)


def _derive_decision(view: TaskView, node: str, decision: OperatorDecision | None) -> Decision:
    if node in view.approved:
        return "ready"
    if decision is None:
        return "offered"
    if decision.status == "approved":
        return "approved" if decision.terms_digest == view.terms.digest else "offered"
    # A signed approval that is no longer on chain has been revoked.
    return "refused"


def merge_reports(
    task: TrackedTask, network: NetworkReports, earlier: Mapping[str, Participation], now_unix_s: int
) -> dict[str, Participation]:
    """Return each hospital's part in a task. One that does not report keeps its earlier decision."""
    if task.decision == "refused":
        return {}
    offered = Participation(decision="offered", obstacle="decision", since_unix_s=task.since_unix_s)
    reports, merged = network.reports, {}
    for name in network.sites:
        last = earlier.get(name, offered)
        own = reports.sites.get(name, {}).get(task.offer.spec_digest, last) if reports else last
        if own.since_unix_s > now_unix_s + CLOCK_SKEW_WARNING_S:
            # The hospital's clock is ahead. A wait that begins in the future would never count as stuck.
            is_same = (own.decision, own.obstacle) == (last.decision, last.obstacle)
            since_unix_s = min(last.since_unix_s, now_unix_s) if is_same else now_unix_s
            own = own.model_copy(update={"since_unix_s": since_unix_s})
        if name not in network.training_sites and task.offer.task is not None and own.decision == "ready":
            # The network asks it only to validate, whatever else it has approved.
            own = own.model_copy(update={"decision": "approved", "obstacle": "statistics_only"})
        if task.offer.is_over:
            own = own.model_copy(update={"obstacle": None})
        elif reports and name not in reports.connected and own.decision != "refused":
            since_unix_s = last.since_unix_s if last.obstacle == "not_connected" else now_unix_s
            own = Participation(decision=own.decision, obstacle="not_connected", since_unix_s=since_unix_s)
        merged[name] = own
    return merged


def select_named_sites(network: NetworkReports, earlier: Collection[str]) -> frozenset[str]:
    """Return the hospitals that the hub may know. One that does not report keeps its earlier decision."""
    said = network.reports.shares_status if network.reports else {}
    return frozenset(name for name in network.sites if said.get(name, name in earlier))


def assess_network(
    task: TrackedTask,
    network: NetworkReports,
    name: str | None,
    min_sites: int,
    timeout_s: float,
    now_unix_s: int,
) -> TrackedTask:
    """Return a task with the waits within its network, and with `is_due`.

    The node waits for every hospital's decision, so that none misses the first rounds, but not beyond the
    timeout, and only briefly for one that is off or paused. Once it has signed, the task waits for hospitals
    only while too few can work. A template is counted only once, so it does wait for one that is away.

    Args:
        task: The task, with its hospitals' reports.
        network: The state of the inner tier.
        name: The network's name.
        min_sites: The number of hospitals that the task needs.
        timeout_s: How long the node waits for hospitals that it can do without.
        now_unix_s: The current time.
    """
    if task.offer.is_over:
        return task
    asked = {
        site: own
        for site, own in task.hospitals.items()
        if site in network.training_sites and own.obstacle != "statistics_only"
    }
    refusers = {site: own for site, own in asked.items() if own.decision == "refused"}
    hospitals = {site: own for site, own in asked.items() if site not in refusers}
    ready = [own for own in hospitals.values() if own.decision == "ready"]
    has_quorum = sum(own.obstacle != "not_connected" for own in ready) >= min_sites
    is_blocked = sum(own.obstacle is None for own in ready) < min_sites
    pending = {site for site, own in hospitals.items() if _is_awaited(own, task.offer, now_unix_s)}
    has_waited = not pending or now_unix_s >= task.since_unix_s + timeout_s

    def iter_waits() -> Iterator[Wait]:
        def wait(cause: WaitCause, since_unix_s: int = now_unix_s) -> Wait:
            return Wait(party="network", name=name, cause=cause, since_unix_s=since_unix_s)

        if network.reports is not None and len(hospitals) < min_sites <= len(asked):
            # Nobody else's decision can help.
            yield wait("hospitals_refused")
            for site, own in refusers.items():
                yield Wait(party="hospital", name=site, cause="refused", since_unix_s=own.since_unix_s)
            return
        if task.decision == "offered" and task.offer.terms is None:
            yield wait("decision", task.since_unix_s)
        if network.reports is None:
            yield wait("server_unreachable")
            return
        if len(hospitals) < min_sites or (task.decision == "ready" and is_blocked):
            yield wait("too_few_hospitals")
        for site, own in hospitals.items():
            cause = own.obstacle
            if site in pending and cause in (None, *EXPECTED_CAUSES):
                # A hospital must not hold up the others unnoticed.
                cause = "decision"
            if cause is not None and (is_blocked or (task.decision != "ready" and site in pending)):
                yield Wait(party="hospital", name=site, cause=cause, since_unix_s=own.since_unix_s)

    is_due = task.decision == "approved" and network.reports is not None and has_quorum and has_waited
    return task.model_copy(update={"own_waits": tuple(iter_waits()), "is_due": is_due})


def assess_delivery(task: TrackedTask, delivered: Collection[str], ended_unix_s: int) -> TrackedTask:
    """Return a finished task with a wait for each hospital that has approved it, but lacks its model.

    Args:
        task: The task, with its hospitals' last reports.
        delivered: The hospitals that need no further delivery.
        ended_unix_s: When the task ended.
    """
    missing = {
        site: Participation(decision=own.decision, obstacle="undelivered", since_unix_s=ended_unix_s)
        for site, own in task.hospitals.items()
        if own.decision in ("approved", "ready") and site not in delivered
    }
    waits = tuple(
        Wait(party="hospital", name=site, cause="undelivered", since_unix_s=ended_unix_s) for site in missing
    )
    return task.model_copy(update={"hospitals": task.hospitals | missing, "own_waits": waits})


def _is_awaited(own: Participation, offer: Offer, now_unix_s: int) -> bool:
    if offer.task is None:
        return own.decision != "ready" or own.obstacle in ("not_connected", "outside_hours")
    is_away = own.obstacle in ("not_connected", "paused") and now_unix_s >= own.since_unix_s + MAX_ABSENCE_S
    return own.decision != "ready" and not is_away


def merge_waits(waits: Iterable[Wait], earlier: Sequence[Wait] = ()) -> tuple[Wait, ...]:
    """Return the first wait for each party and cause.

    One that was among the `earlier` keeps its start, unless it is a hospital's, which knows that best.
    """
    starts: dict[object, Wait] = {
        (each.party, each.name, each.cause): each for each in earlier if each.party != "hospital"
    }
    merged: dict[object, Wait] = {}
    for each in waits:
        merged.setdefault(key := (each.party, each.name, each.cause), starts.get(key, each))
    return tuple(merged.values())[:MAX_WAITS]
