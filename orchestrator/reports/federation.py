"""What each network and each hospital is doing, for the dashboard's map.

It only rearranges what the hub already shows the reader: the task's parts and waits, its open round, and the
networks' status reports. Hospitals do not report single jobs, so one that is ready shares its network's work.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from contracts.api.lifecycle import EXPECTED_CAUSES, TaskPart, Wait
from contracts.api.nodes import NetworkStatusResponse, SiteResponse
from contracts.api.tasks import TaskResponse
from contracts.protocol.phase import Phase
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.overview import is_silent

Activity = Literal[
    "offline",
    "blocked",
    "paused",
    "unknown",
    "undecided",
    "preparing",
    "training",
    "voting",
    "waiting",
    "ready",
    "not_training",
    "receiving",
    "finished",
    "connected",
    "member",
    "refused",
    "absent",
]
"""Those that need attention come first. `connected` and `member` apply where there is no task."""

_BY_CAUSE: Mapping[str, Activity] = {
    "not_connected": "offline",
    "paused": "paused",
    "decision": "undecided",
    "hospitals_not_ready": "preparing",
    "hospitals_refused": "refused",
    "notice_period": "waiting",
    "statistics_only": "not_training",
    "undelivered": "receiving",
}
"""The waits that have an activity of their own. Any other is `blocked`."""


@dataclass(frozen=True)
class MapEntry:
    """A network or a hospital on the map.

    Attributes:
        name: Its name.
        activity: What it is doing.
        wait: What keeps it from working.
        node: A network's address.
        reason: Why a network has refused.
        hospitals: A network's hospitals; None if the reader may not see them.
        unnamed_hospitals: The number of its further hospitals, which do not share their status.
    """

    name: str
    activity: Activity
    wait: Wait | None = None
    node: str | None = None
    reason: str | None = None
    hospitals: Sequence["MapEntry"] | None = None
    unnamed_hospitals: int = 0


def map_connections(
    consortium: ConsortiumView, statuses: Mapping[str, NetworkStatusResponse], own_node: str | None
) -> list[MapEntry]:
    """Return the admitted networks and their hospitals, with their connections only.

    Args:
        consortium: The hub's state.
        statuses: The status reports that the reader may see, by node.
        own_node: The reader's network, if the reader is an operator.
    """
    networks = []
    for node in (each.node for each in consortium.nodes.values() if each.admitted):
        status = statuses.get(node)
        network = MapEntry(consortium.name(node), "connected" if status else "member", node=node)
        network = _find_silence(network, status, consortium.now_unix_s) or network
        if own_node in (None, node):
            network = _add_hospitals(network, (), status, "connected")
        networks.append(network)
    return networks


def map_task(
    consortium: ConsortiumView,
    statuses: Mapping[str, NetworkStatusResponse],
    task: TaskResponse,
    parts: Sequence[TaskPart],
    *,
    votes_on_patients: bool,
) -> list[MapEntry]:
    """Return the networks that were asked to take part in a task, and their hospitals.

    Args:
        consortium: The hub's state.
        statuses: The status reports that the reader may see, by node.
        task: The task.
        parts: The networks' parts, redacted for the reader.
        votes_on_patients: Whether all hospitals work on a vote. On probe records, only one of them does.
    """
    waits: dict[str | None, Wait] = {each.node: each for each in reversed(consortium.blocking_waits(task))}
    networks = []
    for part in parts:
        node = str(part.node)
        own = (each for each in part.waits if each.party != "hospital" and each.cause not in EXPECTED_CAUSES)
        wait, status = waits.get(node) or next(own, None), statuses.get(node)
        activity = _find_network_activity(consortium, task, part, wait)
        network = MapEntry(consortium.name(node), activity, wait, node=node, reason=part.reason)
        network = _find_silence(network, status, consortium.now_unix_s) or network
        if part.parts is not None:
            is_shared = activity == "training" or (activity == "voting" and votes_on_patients)
            work = activity if is_shared else "ready"
            network = _add_hospitals(network, part.parts, status, work)
        networks.append(network)
    return networks


def _find_network_activity(
    consortium: ConsortiumView, task: TaskResponse, part: TaskPart, wait: Wait | None
) -> Activity:
    if part.state == "refused":
        return "refused"
    if task.ended_unix_s and part.state != "finished":
        return "absent"
    if part.state == "offered":
        return "undecided"
    if wait is not None:
        return _BY_CAUSE.get(wait.cause, "blocked")
    if part.state in ("approved", "finished"):
        return "preparing" if part.state == "approved" else "finished"
    if (open_round := consortium.open_rounds.get(task.task)) is None:
        return "ready"
    if part.node not in open_round.waiting_for:
        return "waiting"
    return "training" if open_round.phase <= Phase.OPENING else "voting"


def _find_silence(
    network: MapEntry, status: NetworkStatusResponse | None, now_unix_s: int
) -> MapEntry | None:
    """Return the network as offline if it has stopped reporting."""
    if status is None or not is_silent(status, now_unix_s):
        return None
    wait = Wait(party="network", cause="not_connected", since_unix_s=status.last_contact_unix_s or 0)
    return replace(network, activity="offline", wait=wait)


def _add_hospitals(
    network: MapEntry, parts: Sequence[TaskPart], status: NetworkStatusResponse | None, work: Activity
) -> MapEntry:
    """Return a network with its hospitals, by name. `work` is the activity of those that are ready."""
    by_name = {str(each.name): each for each in parts}
    sites = {each.name: each for each in (status.sites if status else ())}
    hospitals = []
    for name in sorted(by_name.keys() | sites.keys()):
        part, site = by_name.get(name), sites.get(name)
        wait = _find_hospital_wait(part, site)
        if network.activity == "offline" or (site and site.problem == "server_unreachable"):
            # Its last report may be out of date.
            hospitals.append(MapEntry(name, "unknown"))
        else:
            hospitals.append(MapEntry(name, _find_hospital_activity(network, part, wait, work), wait))
    return replace(network, hospitals=hospitals, unnamed_hospitals=status.unnamed_sites if status else 0)


def _find_hospital_wait(part: TaskPart | None, site: SiteResponse | None) -> Wait | None:
    if site and site.problem == "not_connected":
        return Wait(party="hospital", cause="not_connected", since_unix_s=site.since_unix_s)
    return part.waits[0] if part and part.waits else None


def _find_hospital_activity(
    network: MapEntry, part: TaskPart | None, wait: Wait | None, work: Activity
) -> Activity:
    if part and part.state == "refused":
        return "refused"
    if network.activity in ("refused", "absent"):
        return "absent"
    if wait is not None:
        return _BY_CAUSE.get(wait.cause, "blocked")
    if part is None:
        return "connected"
    by_state: Mapping[str, Activity] = {
        "offered": "undecided",
        "approved": "preparing",
        "finished": "finished",
    }
    return by_state.get(part.state, work)
