"""The Prometheus gauge for waits, which is the same at the hub, a node and a hospital."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from contracts.api.lifecycle import TaskStatus


@dataclass(frozen=True, eq=False)
class WaitCollector(Collector):
    """The age of each wait at one moment, by task, party, name and cause."""

    tasks: Sequence[TaskStatus]
    now_unix_s: float

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the gauge."""
        gauge = GaugeMetricFamily(
            "collegium_task_wait_seconds",
            "How long a task has been waiting for a party.",
            labels=("task", "party", "name", "cause"),
        )
        # Another party may repeat a wait, and Prometheus rejects a repeated series.
        starts = {
            (str(task.task or task.spec_digest), wait.party, wait.name or "", wait.cause): wait.since_unix_s
            for task in self.tasks
            for wait in task.select_notified_waits()
        }
        for labels, since_unix_s in starts.items():
            gauge.add_metric(labels, max(0, self.now_unix_s - since_unix_s))
        yield gauge
