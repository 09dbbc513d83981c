"""Prometheus metrics for this process's requests, the database and the artifact store.

Label values come from fixed sets, or from the tasks and networks that the council has admitted, so a
client cannot create new time series.
"""

import collections
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from fastapi import APIRouter, Request, Response
from prometheus_client import CollectorRegistry, Counter, Histogram, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from collegium.common.notifications.metrics import WaitCollector
from collegium.common.web.errors import ApiError
from contracts.api.ledger import IntentStatus
from contracts.protocol.phase import Phase
from orchestrator.artifacts.ports import ArtifactStore, StoreUsage
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.rpc_health.tables import EndpointHealth, load_endpoint_health
from orchestrator.common.batcher import Batcher
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.database.tables import SUBJECTS, load_warnings
from orchestrator.events.feed import EventFeed
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.rounds.aggregates import list_forged_rounds
from orchestrator.tasks.alerts import AlertRepository
from orchestrator.web.access.concurrency_limiter import THREADS
from orchestrator.web.authorization import AuthenticatedRoute

_LATENCY_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
_USAGE_AGE_S = 60
_SETTLED = (IntentStatus.MINED, IntentStatus.FINAL, IntentStatus.REFUSED)


class Metrics:
    """The Prometheus registry of one API process."""

    def __init__(self, hub: Collector) -> None:
        self.registry = CollectorRegistry()
        self.requests = Counter(
            "collegium_http_requests",
            "HTTP requests by operation and status class.",
            ("operation", "status"),
            registry=self.registry,
        )
        self.latency_s = Histogram(
            "collegium_http_request_seconds",
            "Time until the response starts.",
            ("operation",),
            buckets=_LATENCY_S,
            registry=self.registry,
        )
        ProcessCollector(registry=self.registry)
        self.registry.register(hub)
        # Some metrics scan whole tables, so concurrent scrapes share one collection.
        self._scrapes = Batcher(self._texts, THREADS)

    def text(self) -> bytes:
        """Return all metrics in Prometheus' text format."""
        return self._scrapes.submit(None)

    def _texts(self, requests: Sequence[None]) -> list[bytes]:
        return [generate_latest(self.registry)] * len(requests)


@dataclass(eq=False)
class HubCollector(Collector):
    """Collects the hub's metrics on each scrape, and reports an unavailable database or store as down."""

    database: Database
    artifacts: ArtifactStore
    feed: EventFeed
    clock: WallClock
    _usage: StoreUsage | None = None
    _usage_unix_s: int = 0

    def collect(self) -> Iterator[Metric]:
        """Yield the hub's Prometheus metrics for one scrape: event streams, database and artifact store.

        If the database or the store cannot be read, its `_up` gauge is 0 and its other metrics are omitted.
        """
        yield GaugeMetricFamily("collegium_event_subscribers", "Open event streams.", self.feed.subscribers)
        for collect_part, name, text in (
            (self.collect_database, "collegium_database_up", "Whether the database can be read."),
            (self.collect_store, "collegium_artifact_store_up", "Whether the store can be read."),
        ):
            try:
                found = list(collect_part())
            except ApiError:
                found = []
            yield GaugeMetricFamily(name, text, int(bool(found)))
            yield from found

    def collect_database(self) -> Iterator[Metric]:
        """Yield the metrics that come from the database."""
        with self.database.read() as unit:
            consortium = ConsortiumView(unit, self.clock)
            yield from _database_metrics(unit, consortium.now_unix_s)
            yield from WaitCollector(consortium.list_statuses(), consortium.now_unix_s).collect()

    def collect_store(self) -> Iterator[Metric]:
        """Yield the artifact store's usage. It is cached for a minute, because counting visits every file."""
        now_unix_s = self.clock.now_unix_s()
        if self._usage is None or not 0 <= now_unix_s - self._usage_unix_s < _USAGE_AGE_S:
            self._usage, self._usage_unix_s = self.artifacts.usage(), now_unix_s
        yield GaugeMetricFamily("collegium_artifacts", "Artifacts in the store.", self._usage.artifacts)
        yield GaugeMetricFamily(
            "collegium_artifacts_bytes", "Bytes of artifacts in the store.", self._usage.size_bytes
        )


def _database_metrics(unit: UnitOfWork, now_unix_s: int) -> Iterator[Metric]:
    tasks = collections.Counter[str](
        map(unit[AlertRepository].get_status, unit[ProjectionRepository].tasks())
    )
    yield _labelled("collegium_tasks", "Tasks by status.", "status", tasks)
    forged = len(list_forged_rounds(unit, now_unix_s))
    yield GaugeMetricFamily("collegium_forged_rounds", "Forged rounds that await the council.", forged)
    phases = dict.fromkeys((phase.label for phase in Phase if phase is not Phase.NONE), 0)
    phases |= unit[ProjectionRepository].count_rounds()
    yield _labelled("collegium_rounds", "Rounds by phase.", "phase", phases)
    depth = dict.fromkeys(map(str, IntentStatus), 0)
    age_s = dict.fromkeys((str(status) for status in IntentStatus if status not in _SETTLED), 0)
    for each in unit[OutboxRepository].backlog():
        depth[each.status] = each.intents
        if each.status in age_s:
            age_s[each.status] = max(0, now_unix_s - each.oldest_unix_s)
    yield _labelled("collegium_outbox_intents", "Intents by status.", "status", depth)
    help_text = "Age of the oldest intent that is not settled, by status."
    yield _labelled("collegium_outbox_oldest_seconds", help_text, "status", age_s)
    yield _labelled(
        "collegium_gas_used", "Gas of settled transactions.", "kind", unit[OutboxRepository].gas_by_kind()
    )
    yield from _endpoint_metrics(load_endpoint_health(unit))
    warned = dict.fromkeys(SUBJECTS, 0) | dict.fromkeys(load_warnings(unit), 1)
    yield _labelled("collegium_warning", "Whether /readyz warns of a subject.", "subject", warned)
    if (last := unit[ProjectionRepository].last_block()) is not None:
        yield GaugeMetricFamily("collegium_indexed_block", "The last block in the projection.", last.number)
        lag_s = max(0, now_unix_s - last.timestamp_unix_s)
        yield GaugeMetricFamily(
            "collegium_indexer_lag_seconds", "Age of the last block in the projection.", lag_s
        )


def _endpoint_metrics(verdicts: Sequence[EndpointHealth]) -> Iterator[Metric]:
    """Yield the results of the worker's latest RPC health checks."""
    sound = {each.name: int(each.fault is None) for each in verdicts}
    text = "Whether the worker found nothing wrong with an RPC endpoint."
    yield _labelled("collegium_rpc_endpoint_healthy", text, "endpoint", sound)
    heads = {each.name: each.head for each in verdicts if each.head is not None}
    yield _labelled("collegium_rpc_endpoint_head_block", "The endpoint's newest block.", "endpoint", heads)
    disputed = any(each.is_disputed for each in verdicts)
    text = "Whether two RPC endpoints contradict one another on a final block."
    yield GaugeMetricFamily("collegium_chain_disputed", text, int(disputed))


def _labelled(name: str, text: str, label: str, values: dict[str, int]) -> GaugeMetricFamily:
    family = GaugeMetricFamily(name, text, labels=(label,))
    for value, count in sorted(values.items()):
        family.add_metric((value,), count)
    return family


router = APIRouter(tags=["health"], route_class=AuthenticatedRoute)


@router.get("/metrics", response_class=Response)
def get_metrics(request: Request) -> Response:
    """Get the hub's metrics in Prometheus' text format. Requires an API token."""
    found: Metrics = request.app.state.metrics
    return Response(found.text(), media_type=CONTENT_TYPE_LATEST)
