"""The Prometheus gauge for waits, which is the same at the hub, a node and a hospital."""

from collections.abc import Iterable

from prometheus_client.core import GaugeMetricFamily

from collegium.notifications.notices import TaskNews


def build_wait_gauge(tasks: Iterable[TaskNews], now_unix_s: float) -> GaugeMetricFamily:
    """Return the age of each wait, by task, party, name and cause."""
    gauge = GaugeMetricFamily(
        "collegium_task_wait_seconds",
        "How long a task has been waiting for a party.",
        labels=("task", "party", "name", "cause"),
    )
    # Another party may repeat a wait, and Prometheus rejects a repeated series.
    ages_s = {
        (str(task.id), wait.party, wait.name or "", wait.cause): max(0, now_unix_s - wait.since_unix_s)
        for task in tasks
        for wait in task.waits
    }
    for labels, age_s in ages_s.items():
        gauge.add_metric(labels, age_s)
    return gauge
