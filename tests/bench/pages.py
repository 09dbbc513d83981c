"""Measures every dashboard page on SQLite with 40 networks, 200 rounds and 100,000 audit rows.

Each round has 4 proposers and 8 voters. A page's time is the median of several in-process requests.
"""

import statistics
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from fastapi.testclient import TestClient
from sqlalchemy import insert

from collegium.common.access.audit_log import AuditLogRow
from contracts.audit.log import AuditEntry, AuditRow
from contracts.protocol.settlement import Fault
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.projection.names import NameRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ResultState
from orchestrator.web.services import Services
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.dashboard_scenario import BIRS, NAMES, Scenario, create_test_app, signed_in_client
from tests.support.dashboard_showcase import PAGES, ShowcasePage, populate_showcase, report_status
from tests.support.databases import statements
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_rig import Network

NETWORKS, ROUNDS, AUDIT_ROWS = (10, 6, 100) if TINY else (40, 200, 100_000)
PROPOSERS, VOTERS = 4, 8
REQUESTS = 1 if TINY else 9
MAX_STATEMENTS, MAX_MS = 22, 100
AT_SCALE = (
    ShowcasePage("newest model", f"/models/{digest(f'aggregate {ROUNDS}')}"),
    ShowcasePage("newest round", f"/tasks/1/rounds/{ROUNDS}"),
    ShowcasePage("audit search without matches", "/audit?text=nowhere", "auditor"),
    ShowcasePage("audit date without matches", "/audit?until=2001-01-01", "auditor"),
)


def run() -> list[Row]:
    """Return the rows of ``pages``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder:
        scenario = Scenario(Path(folder))
        app = create_test_app(scenario)
        action = populate_showcase(scenario, app)
        _grow(scenario, app.state.services)
        counts, times_ms = {}, {}
        for shown in (*PAGES, *AT_SCALE):
            path = shown.path.format(action=action)
            with signed_in_client(
                scenario, app, shown.role, BIRS if shown.role == "operator" else None
            ) as browser:
                with statements(scenario.database) as sent:
                    browser.get(path).raise_for_status()
                counts[shown.name] = sum(each.text != "BEGIN" for each in sent)
                times_ms[shown.name] = statistics.median(_time_ms(browser, path) for _ in range(REQUESTS))
        scenario.database.close()
    slowest = ", ".join(
        f"{name} {ms:.0f}" for name, ms in sorted(times_ms.items(), key=lambda pair: -pair[1])[:6]
    )
    busiest = max(counts, key=counts.__getitem__)
    return [
        Row.at_most(
            "pages.statements",
            counts[busiest],
            "",
            MAX_STATEMENTS,
            f"maximum over {len(counts)} pages: {busiest}",
        ),
        Row.at_most("pages.server_ms", max(times_ms.values()), "ms", MAX_MS, f"the slowest: {slowest}"),
    ]


def _time_ms(browser: TestClient, path: str) -> float:
    start_s = time.perf_counter()
    browser.get(path)
    return 1000 * (time.perf_counter() - start_s)


def _grow(scenario: Scenario, services: Services) -> None:
    networks = [Network(f"more {number}") for number in range(NETWORKS - len(NAMES))]
    with scenario.batched():
        for network in networks:
            scenario.admit(network)
            scenario.approve(network.address)
    more = [each.address for each in networks]
    nodes = [*NAMES, *more]
    for node in more:
        report_status(services, node)
    with scenario.database.write() as unit:
        for place, node in enumerate(more):
            unit[NameRepository].set_name(node, f"Network {place}")
        _add_rounds(unit[ProjectionRepository], nodes)
        rows, last = [], unit[AuditRepository].last()
        for number in range(AUDIT_ROWS):
            fields = {
                "principal": f"coordinator {number % 7}",
                "role": "coordinator",
                "correlation_id": f"{number:032}",
            }
            entry = AuditEntry(
                time_unix_s=scenario.time_unix_s, operation="commit", outcome="done", task=TASK, **fields
            )
            rows.append((last := AuditRow.after(last, **dict(entry))).model_dump())
        unit.execute(insert(AuditLogRow), rows)


def _add_rounds(chain: ProjectionRepository, nodes: list[str]) -> None:
    """Add copies of the first round with rotating participants, followed by an open round."""
    first, opened, task = chain.round(TASK, 1), chain.round(TASK, 4), chain.task(TASK)
    assert first is not None and opened is not None and task is not None  # noqa: PT018
    block = {"changed_block": opened.changed_block + 1_000}
    for number in range(4, ROUNDS + 1):
        voters = sorted((nodes[(5 * number + place) % len(nodes)] for place in range(VOTERS)), key=str.lower)
        results = tuple(ResultState(TASK, number, node, 1, 1_000, Fault.NONE, **block) for node in voters)
        state = replace(
            first,
            round=number,
            parent_digest=digest(f"aggregate {number - 1}"),
            aggregate_digest=digest(f"aggregate {number}"),
            seats=tuple(nodes),
            proposers=tuple(voters[:PROPOSERS]),
            voters=tuple(voters),
            seals=dict.fromkeys(voters[:PROPOSERS], digest("seal")),
            proposals=tuple(replace(first.proposals[0], node=node) for node in voters[:PROPOSERS]),
            votes=tuple(
                replace(first.votes[0], node=node, scores_micronats=(9_000,) * PROPOSERS) for node in voters
            ),
            attestations=tuple(replace(first.attestations[0], node=node) for node in voters),
            results=results,
            **block,
        )
        chain.save(state, *results)
    counted = {"rounds_requested": ROUNDS + 1, "rounds_closed": ROUNDS, "rounds_played": ROUNDS}
    terms = task.terms.model_copy(update={"rounds": 2 * ROUNDS})
    improvements = tuple(replace(task.improvements[0], round=number) for number in range(1, ROUNDS + 1))
    chain.save(
        replace(opened, round=ROUNDS + 1, **block),
        replace(
            task,
            terms=terms,
            improvements=improvements,
            parent_digest=digest(f"aggregate {ROUNDS}"),
            **counted,
            **block,
        ),
    )
