"""Prometheus metrics of a live app and worker, and the rules and dashboard that query them."""

import json
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, get_args

import httpx
import pytest
import yaml
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families
from sqlalchemy import delete

from collegium.common.web.errors import DatabaseUnavailableError
from contracts.api.lifecycle import WaitCause
from contracts.digests import sha256_digest
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.rpc_health.tables import EndpointHealth
from orchestrator.monitoring.metrics import HubCollector
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.paths import REPOSITORY
from tests.support.promql import UnsupportedQueryError, parse_selectors
from tests.support.waiting import until

MONITORING = REPOSITORY / "deploy" / "monitoring"
JOBS = ("collegium-api", "collegium-worker")
DEADLINE_S = 60.0


@dataclass(frozen=True)
class Sample:
    """One line of a scrape response."""

    name: str
    labels: dict[str, str]
    value: float


def samples(text: str) -> list[Sample]:
    return [
        Sample(sample.name, dict(sample.labels), sample.value)
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    ]


def value(found: list[Sample], name: str, **labels: str) -> float:
    (sample,) = [each for each in found if each.name == name and each.labels == labels]
    return sample.value


def scrape(rig: Rig) -> list[Sample]:
    response = rig.auditor.get("/metrics")
    assert response.is_success, response.text
    assert response.headers["content-type"].startswith("text/plain; version=")
    return samples(response.text)


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def test_concurrent_scrapes_share_one_collection(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    collections, goes_on, hub = [0], threading.Event(), HubCollector.collect_database

    def slow_hub(collector: HubCollector) -> object:
        collections[0] += 1
        goes_on.wait(DEADLINE_S)
        return hub(collector)

    monkeypatch.setattr(HubCollector, "collect_database", slow_hub)
    metrics = rig.app.state.metrics
    with ThreadPoolExecutor(8) as threads:
        texts = [threads.submit(metrics.text) for _ in range(8)]
        until(lambda: len(metrics._scrapes._waiting) == 7)
        goes_on.set()
    assert all(b"collegium_database_up 1.0" in text.result() for text in texts)
    assert collections == [2]


def test_metrics_need_a_token(rig: Rig) -> None:
    assert rig.anonymous.get("/metrics").status_code == 401


def test_rounds_tasks_and_gas_are_counted(rig: Rig) -> None:
    rig.start_task()
    rig.play_round()
    found = scrape(rig)
    assert value(found, "collegium_rounds", phase="final") == 1
    assert value(found, "collegium_rounds", phase="aborted") == 0
    assert value(found, "collegium_tasks", status="active") == 1
    gas = rig.get("/v1/tasks/1/rounds/1")["gas"]
    assert value(found, "collegium_gas_used", kind="proposal") == gas["proposal"] > 0
    assert value(found, "collegium_indexed_block") == rig.chain.head().number
    assert value(found, "collegium_indexer_lag_seconds") >= 0


def test_the_outbox_has_depth_and_age(rig: Rig) -> None:
    rig.execute_admission(0)
    rig.clock.unix_s += 90
    found = scrape(rig)
    assert value(found, "collegium_outbox_intents", status="queued") == 1
    assert value(found, "collegium_outbox_oldest_seconds", status="queued") == 90
    assert value(found, "collegium_outbox_oldest_seconds", status="sent") == 0
    for _ in range(3):
        rig.step()
    found = scrape(rig)
    assert value(found, "collegium_outbox_intents", status="mined") == 1
    assert value(found, "collegium_outbox_oldest_seconds", status="queued") == 0


def test_rpc_health_problems_are_exported_as_metrics(rig: Rig) -> None:
    assert value(scrape(rig), "collegium_chain_disputed") == 0
    lagging = EndpointHealth(
        "second RPC endpoint", 90, 1, "the second RPC endpoint is 10 blocks behind another"
    )
    with rig.database.write() as unit:
        unit.add_all([EndpointHealth("first RPC endpoint", 100, 1, None), replace(lagging, position=1)])
    found = scrape(rig)
    for name, head, sound in (("first RPC endpoint", 100, 1), ("second RPC endpoint", 90, 0)):
        assert value(found, "collegium_rpc_endpoint_head_block", endpoint=name) == head
        assert value(found, "collegium_rpc_endpoint_healthy", endpoint=name) == sound
    assert value(found, "collegium_chain_disputed") == 0
    with rig.database.write() as unit:
        unit.execute(delete(EndpointHealth))
        unit.add(replace(lagging, is_disputed=True))
    assert value(scrape(rig), "collegium_chain_disputed") == 1


def test_artifacts_are_counted_at_most_once_a_minute(rig: Rig) -> None:
    rig.put(b"one")
    found = scrape(rig)
    assert (value(found, "collegium_artifacts"), value(found, "collegium_artifacts_bytes")) == (1, 3)
    rig.put(b"another")
    assert value(scrape(rig), "collegium_artifacts") == 1
    rig.clock.unix_s += 60
    assert value(scrape(rig), "collegium_artifacts_bytes") == 10


def test_upload_in_progress_is_not_counted_as_stored(tmp_path: Path) -> None:
    store = FolderArtifactStore(tmp_path / "store", 100)
    assert store.usage().artifacts == 0

    def chunks() -> Iterator[bytes]:
        yield b"12"
        assert store.usage().artifacts == 0
        yield b"3"

    store.put(sha256_digest(b"123"), chunks())
    assert (store.usage().artifacts, store.usage().size_bytes) == (1, 3)


def test_requests_are_counted_by_operation_and_never_by_path(rig: Rig) -> None:
    for path in ("/v1/tasks/1", "/v1/tasks/2", "/v1/tasks/lots"):
        rig.auditor.get(path)
    rig.anonymous.get("/v1/nodes")
    rig.auditor.delete("/v1/nodes")
    rig.auditor.get("/nowhere/at/all?token=1")
    rig.auditor.get("/nowhere/else")
    found = scrape(rig)
    counted = {
        (each.labels["operation"], each.labels["status"]): each.value
        for each in found
        if each.name == "collegium_http_requests_total"
    }
    assert counted == {
        ("get_task", "4xx"): 3,
        ("list_nodes", "4xx"): counted["list_nodes", "4xx"],
        ("unmatched", "4xx"): counted["unmatched", "4xx"],
    }
    # A method that a path does not support may be counted under either label.
    assert counted["list_nodes", "4xx"] + counted["unmatched", "4xx"] == 4
    timed = {each.labels["operation"] for each in found if each.name.endswith("request_seconds_count")}
    assert timed == {operation for operation, _ in counted}


def test_an_unexpected_error_is_counted(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(ProjectionRepository, "results", broken)
    assert rig.auditor.get("/v1/faults").status_code == 500
    assert value(scrape(rig), "collegium_http_requests_total", operation="list_faults", status="5xx") == 1


def test_database_outage_is_exported_as_a_metric(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def down(_: HubCollector) -> None:
        raise DatabaseUnavailableError("down")

    monkeypatch.setattr(HubCollector, "collect_database", down)
    found = scrape(rig)
    assert value(found, "collegium_database_up") == 0
    assert not [each for each in found if each.name == "collegium_rounds"]


def test_worker_exports_loop_and_chain_metrics(rig: Rig) -> None:
    worker = rig.new_worker()
    server = worker.metrics.serve("127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.server_port}/metrics"
    stop = threading.Event()
    thread = threading.Thread(target=worker.run, args=[stop])
    # Mine before the first iteration, so that there is a block to index; no lag is exported until then.
    rig.chain.mine()
    began_s = time.time()
    try:
        thread.start()
        _eventually(
            lambda: value(samples(httpx.get(url).text), "collegium_worker_iterations_total", outcome="done")
        )
        name = "collegium_worker_last_success_timestamp_seconds"
        _eventually(lambda: value(samples(httpx.get(url).text), name) >= began_s)
        _eventually(lambda: value(samples(httpx.get(url).text), "collegium_indexer_lag_blocks") == 0)
        rig.chain.broken = True
        failed = "collegium_worker_iterations_total"
        _eventually(lambda: value(samples(httpx.get(url).text), failed, outcome="failed") > 0)
        assert value(samples(httpx.get(url).text), "collegium_chain_up") == 0
    finally:
        stop.set()
        thread.join(DEADLINE_S)
        server.shutdown()
        server.server_close()


def _eventually(condition: Any) -> None:
    give_up_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < give_up_s
        time.sleep(0.01)


def queries() -> list[tuple[str, str]]:
    """Return every query of the rules and the dashboard, with its location."""
    rules = yaml.safe_load((MONITORING / "rules.yml").read_text())
    found = [(rule["alert"], rule["expr"]) for group in rules["groups"] for rule in group["rules"]]
    panels = json.loads((MONITORING / "grafana.json").read_text())["panels"]
    return found + [(panel["title"], target["expr"]) for panel in panels for target in panel["targets"]]


def test_rules_and_dashboard_query_only_existing_metrics(rig: Rig) -> None:
    rig.start_task()
    rig.play_round()
    rig.auditor.get("/v1/tasks/9")
    worker = rig.new_worker()
    worker.run_once()
    worker.metrics.record_success()
    with rig.database.write() as unit:
        unit.merge(EndpointHealth("first RPC endpoint", 100, 1, None))
    server = worker.metrics.serve("127.0.0.1", 0)
    try:
        exported = samples(httpx.get(f"http://127.0.0.1:{server.server_port}/metrics").text)
    finally:
        server.shutdown()
        server.server_close()
    # Series that Prometheus adds itself.
    own = [Sample("up", {"job": job, "instance": "127.0.0.1"}, 1) for job in JOBS]
    jobs = dict(zip(JOBS, (scrape(rig), exported), strict=True))
    present = [
        Sample(each.name, each.labels | {"job": job, "instance": "127.0.0.1"}, each.value)
        for job, found in jobs.items()
        for each in found
    ] + own
    # A freshly started app has served few requests; the label's other values are a closed set.
    closed = {"collegium_http_requests_total": {f"{hundreds}xx" for hundreds in range(1, 6)}}
    causes = set(get_args(WaitCause))
    for where, query in queries():
        selectors = parse_selectors(query)
        assert selectors, where
        for selector in selectors:
            series = [each for each in present if each.name == selector.metric]
            assert series, f"{where}: nobody tells {selector.metric}"
            labels = set(series[0].labels)
            assert selector.grouped_by <= labels, f"{where}: {selector.metric} has only {labels}"
            for label, operator, wanted in selector.matchers:
                assert label in labels, f"{where}: {selector.metric} has no label {label}"
                values = {each.labels[label] for each in series}
                if label == "status":
                    values |= closed.get(selector.metric, set())
                if label == "cause":
                    assert set(wanted.split("|")) <= causes, where
                    continue
                pattern = wanted if operator in ("=~", "!~") else re.escape(wanted)
                assert any(re.fullmatch(pattern, each) for each in values), f"{where}: {label} {wanted}"


def test_every_metric_is_queried_and_documented(rig: Rig) -> None:
    """A metric that no rule or panel queries is either unnecessary or lacks a panel."""
    rig.start_task()
    rig.play_round()
    with rig.database.write() as unit:
        unit.merge(EndpointHealth("first RPC endpoint", 100, 1, None))
    worker = samples(generate_latest(rig.new_worker().metrics.registry).decode())
    exported = {
        re.sub(r"_(sum|count|created)$", "_bucket", each.name)
        for each in (*scrape(rig), *worker)
        if each.name.startswith("collegium_") and not each.name.endswith("_total_created")
    }
    exported = {name for name in exported if f"{name.removesuffix('_bucket')}_total" not in exported}
    shown = {selector.metric for _, query in queries() for selector in parse_selectors(query)}
    # Two heights, of which the dashboard shows the difference.
    assert exported - shown == {"collegium_indexed_block", "collegium_chain_head_block"}
    page = (REPOSITORY / "docs/how-to/operations.md").read_text()
    assert [name for name in sorted(exported) if f"`{name.removesuffix('_bucket')}`" not in page] == []


def test_legends_name_labels_that_the_query_keeps() -> None:
    panels = json.loads((MONITORING / "grafana.json").read_text())["panels"]
    for panel in panels:
        for target in panel["targets"]:
            (selector, *_) = parse_selectors(target["expr"])
            for label in re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]):
                assert not selector.grouped_by or label in selector.grouped_by, panel["title"]


def test_scrape_example_matches_our_jobs_and_rules() -> None:
    scraped = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
    assert tuple(job["job_name"] for job in scraped["scrape_configs"]) == JOBS
    assert all((MONITORING / name).is_file() for name in scraped["rule_files"])


def test_every_alert_is_documented() -> None:
    page = (REPOSITORY / "docs/how-to/operations.md").read_text()
    rules = yaml.safe_load((MONITORING / "rules.yml").read_text())
    for group in rules["groups"]:
        for rule in group["rules"]:
            assert f"`{rule['alert']}`" in page, rule["alert"]
            assert rule["annotations"]["summary"]
            assert rule["labels"]["severity"] in ("critical", "warning")


@pytest.mark.parametrize(
    "query",
    [
        "foo{bar}",
        "foo{bar=1}",
        "sum without (a) (foo)",
        "foo offset 5m",
        "rate(foo[5m]",
        "foo bar",
        "{a='b'}",
        "",
    ],
)
def test_unsupported_query_syntax_is_rejected(query: str) -> None:
    with pytest.raises(UnsupportedQueryError):
        parse_selectors(query)


def test_selectors_are_extracted_from_a_query() -> None:
    (first, second) = parse_selectors('sum by (a, b) (rate(x_total{s="5xx",t!~"u|v"}[5m])) / max(y) > 0.01')
    assert (first.metric, first.grouped_by) == ("x_total", {"a", "b"})
    assert first.matchers == (("s", "=", "5xx"), ("t", "!~", "u|v"))
    assert (second.metric, second.matchers, second.grouped_by) == ("y", (), frozenset())
