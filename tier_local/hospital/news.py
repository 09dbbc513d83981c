"""What a hospital's staff are told about each task, by notification and in metrics."""

from collegium.common.notifications.notices import TaskNews
from contracts.api.lifecycle import Wait, WaitCause
from tier_local.hospital.operations import Hospital
from tier_local.site.final_models import find_arrival_unix_s

_CHOSEN: tuple[WaitCause, ...] = ("paused", "outside_hours", "statistics_only")
"""The obstacles that a hospital has chosen itself. They are reported only if the task waits for them."""


def list_task_news(hospital: Hospital) -> list[TaskNews]:
    """Return each task's turn and waits. The hospital's own obstacle counts even if the task goes on."""
    name, news = hospital.settings.name, []
    for task in hospital.list_tasks():
        is_out = task.state == "refused" or (task.state == "finished" and task.grant is None)
        # Staff are not reminded of a task in which they take no part.
        waits, turn, arrival_unix_s = [] if is_out else task.waits, None, None
        if task.state not in ("refused", "finished") and task.obstacle and task.obstacle not in _CHOSEN:
            own = Wait(party="hospital", name=name, cause=task.obstacle, since_unix_s=task.since_unix_s)
            waits = [own, *(each for each in waits if (each.party, each.name) != (own.party, own.name))]
        if task.state == "offered":
            turn = (
                "asks for counts, and awaits your decision" if task.is_feasibility else "awaits your decision"
            )
        elif task.obstacle != "undelivered":
            arrival_unix_s = find_arrival_unix_s(hospital.settings.state_folder, task.digest)
            turn = None if arrival_unix_s is None else "has delivered its final model"
        news.append(
            TaskNews(task.task or task.digest, task.name, waits, turn, ("hospital", name), arrival_unix_s)
        )
    return news
