"""The worker's Prometheus metrics, served on a separate port if one is configured.

Metrics derived from the database (rounds, outbox, gas) are exported only by the API, so that they are not
counted twice.
"""

import time
from collections.abc import Iterator
from http.server import HTTPServer

from prometheus_client import CollectorRegistry, Counter, Gauge, ProcessCollector, start_http_server
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from collegium.common.web.errors import DatabaseUnavailableError
from orchestrator.chain.ports import ChainError, ChainReader
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import Database


class WorkerMetrics:
    """The Prometheus registry of one worker."""

    def __init__(self, database: Database, reader: ChainReader) -> None:
        self.registry = CollectorRegistry()
        self._iterations = Counter(
            "collegium_worker_iterations",
            "Iterations of the worker's loop.",
            ("outcome",),
            registry=self.registry,
        )
        for outcome in ("done", "failed"):
            self._iterations.labels(outcome)
        self._success = Gauge(
            "collegium_worker_last_success_timestamp_seconds",
            "When the worker last finished an iteration without an error.",
            registry=self.registry,
        )
        ProcessCollector(registry=self.registry)
        self.registry.register(_ChainCollector(database, reader))

    def record_success(self) -> None:
        """Count a successful iteration of the worker's loop."""
        self._iterations.labels("done").inc()
        self._success.set(time.time())

    def record_failure(self) -> None:
        """Count a failed iteration of the worker's loop."""
        self._iterations.labels("failed").inc()

    def serve(self, host: str, port: int) -> HTTPServer:
        """Start a background HTTP server for the metrics; raise OSError if the port is unavailable."""
        server, _ = start_http_server(port, host, self.registry)
        return server


class _ChainCollector(Collector):
    """Reports the chain's head and the indexer's lag, querying the chain on each scrape."""

    def __init__(self, database: Database, reader: ChainReader) -> None:
        self._database = database
        self._reader = reader

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics for one scrape."""
        try:
            head = self._reader.head().number
        except ChainError:
            yield GaugeMetricFamily("collegium_chain_up", "Whether the RPC endpoint responds.", value=0)
            return
        yield GaugeMetricFamily("collegium_chain_up", "Whether the RPC endpoint responds.", value=1)
        yield GaugeMetricFamily("collegium_chain_head_block", "The chain's newest block.", value=head)
        try:
            with self._database.read() as unit:
                last = unit[ProjectionRepository].last_block()
        except DatabaseUnavailableError:
            return
        if last is not None:
            behind = max(0, head - last.number)
            yield GaugeMetricFamily("collegium_indexer_lag_blocks", "Blocks not indexed yet.", value=behind)
