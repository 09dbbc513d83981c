"""The hub's notices for its admins and the council: pending decisions, absent networks and stuck tasks."""

from collections.abc import Iterator

from collegium.common.notifications.notices import Notice, list_task_notices, quote_name
from contracts.api.lifecycle import QUALITY_CAUSES
from contracts.protocol.terms import format_unix_time
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.overview import build_overview
from orchestrator.web.access.principal import Principal

_ADMIN = Principal("notifications", "admin", 0)


def list_notices(consortium: ConsortiumView, public_url: str, stuck_after_s: int) -> list[Notice]:
    """Return the notices that apply now.

    Args:
        consortium: The current state.
        public_url: The hub's URL, for links to the dashboard.
        stuck_after_s: The age at which a wait is reported.
    """
    notices = []
    for each in build_overview(consortium, _ADMIN).decisions:
        match each.cause:
            case "signatures":
                text = f"A governance action ({each.detail}) awaits the council's signatures"
                path = f"council/{each.subject}"
            case "enrolment":
                text = f"The network {quote_name(each.subject or '')} awaits the approval of its enrolment"
                path = f"enrolments/{each.number}"
            case "withdrawal":
                text = f"A withdrawal of consent in task {each.task} awaits a remedy"
                path = f"withdrawals/{each.number}"
            case cause if cause in QUALITY_CAUSES:
                text = (
                    f"Task {each.task} is paused after round {each.number}, because {QUALITY_CAUSES[cause]}. "
                    f"It expires on {format_unix_time(each.until_unix_s or 0)}"
                )
                path = f"tasks/{each.task}#round-{each.number}"
            case _:
                continue
        notices.append(Notice(path, f"{text}: {public_url}/{path}"))
    notices += _list_absences(consortium, public_url)
    return notices + list_task_notices(consortium.list_statuses(), consortium.now_unix_s, stuck_after_s)


def _list_absences(consortium: ConsortiumView, public_url: str) -> Iterator[Notice]:
    """Yield a notice for each network that a task's last two rounds went on without. It causes no wait."""
    chain = consortium.unit[ProjectionRepository]
    for task in (each for each in chain.tasks() if not each.is_over):
        rounds = filter(None, (chain.round(task.task, task.rounds_requested - back) for back in (0, 1)))
        absent = {node for state in rounds for phase in state.ended_early for node in state.missing(phase)}
        for node in sorted(absent):
            text = f"Task {task.task} went on without the network {quote_name(consortium.name(node))}"
            yield Notice(f"absent/{task.task}/{node}", f"{text}: {public_url}/tasks/{task.task}")
