"""Compliance exports (bundles, audit log, record of processing) and their query cost."""

import asyncio
import io
import tracemalloc
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from starlette.responses import StreamingResponse
from starlette.testclient import TestClient
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.client.api import Client
from contracts.audit import evidence
from contracts.audit.log import read_rows
from contracts.digests import sha256_digest
from orchestrator.audit import export
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.models.service import build_model_card, list_newest_models
from orchestrator.options import AppOptions
from orchestrator.reports.evidence import EvidenceService
from orchestrator.reports.processing_record import build_processing_record
from orchestrator.web.timeouts import TimeoutMiddleware
from tests.integration.orchestrator.database.test_query_counts import repeat_first_round
from tests.support.databases import Databases, statements
from tests.support.orchestrator_double_rig import DOMAIN, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, NETWORKS, task_spec


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[Rig]:
    """A read-only hub with one final round and one in which the first proposer has sealed."""
    folder = tmp_path_factory.mktemp("compliance")
    rig = Rig(folder, module_databases.new(folder))
    rig.start_task()
    rig.play_round(1)
    state = rig.round_in("training", 2)
    network = BY_ADDRESS[state["proposers"][0]]
    rig.put(network.adapter(2))
    rig.post("/v1/tasks/1/rounds/2/proposals", network.proposal(DOMAIN, state))
    rig.step_until(lambda: rig.get("/v1/tasks/1/rounds/2")["sealed"])
    yield rig
    rig.close()


def test_bundle_contains_the_public_data_and_the_whole_log(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export, "_CHUNK_ROWS", 3)
    response = rig.auditor.get("/v1/tasks/1/evidence")
    assert response.headers["content-disposition"] == 'attachment; filename="evidence-task-1.zip"'
    bundle, played = zipfile.ZipFile(io.BytesIO(response.content)), rig.get("/v1/tasks/1/rounds/1")
    named = {played["parent_digest"], played["aggregate_digest"], task_spec().digest}
    named |= {each[kind] for each in played["proposals"] for kind in ("adapter_digest", "report_digest")}
    stored = {name: bundle.read(name) for name in bundle.namelist() if evidence.ARTIFACT.fullmatch(name)}
    assert {name: sha256_digest(data) for name, data in stored.items()} == {
        evidence.artifact_name(digest): digest for digest in named
    }
    log = bundle.read(evidence.AUDIT_LOG)
    assert log == rig.auditor.get("/v1/audit/export").content
    assert [row.model_dump() for row in read_rows(io.BytesIO(log))] == rig.get("/v1/audit?limit=200")["items"]
    assert rig.auditor.get("/v1/tasks/2/evidence").json()["code"] == "not_found"


def test_bundle_is_streamed_and_never_held_in_memory(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rig.artifacts, "chunks", lambda _: (bytes(1 << 18) for _ in range(32)))
    chunks = rig.app.state.services[EvidenceService].bundle(1)
    tracemalloc.start()
    try:
        size_bytes, (_, max_bytes) = sum(map(len, chunks)), tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert max_bytes < 4 << 20 < 32 << 20 < size_bytes


@pytest.mark.parametrize("media_type", [evidence.MEDIA_TYPE, export.MEDIA_TYPE, "text/plain"])
def test_an_export_may_outlast_the_deadline_of_a_request(media_type: str) -> None:
    async def chunks() -> Any:
        await asyncio.sleep(0)
        yield b"whole"

    async def stream(scope: Any, receive: Any, send: Any) -> None:
        await StreamingResponse(chunks(), media_type=media_type).stream_response(send)

    hurried = TestClient(TimeoutMiddleware(stream, "/none", request_timeout_s=0))
    assert (hurried.get("/").content == b"whole") == (media_type != "text/plain")


def test_the_commands_fetch_bundle_and_log(rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def signed_in(self: Client, *_: object) -> None:
        self._http, self._max_attempts = rig.auditor, 1

    def run(*arguments: object) -> int:
        hub = ("--url", "http://hub.test", "--token-file", tmp_path / "token")
        return CliRunner().invoke(app, [str(each) for each in (*arguments, *hub)]).exit_code

    monkeypatch.setattr(Client, "__init__", signed_in)
    (tmp_path / "token").write_text("token")
    assert run("api", "export_evidence", "task=1", "--out", tmp_path / "one.zip") == 0
    assert run("api", "export_evidence", "task=2", "--out", tmp_path / "two.zip") == 2
    assert run("api", "export_audit_log", "--out", tmp_path / "log") == run("audit", "verify") == 0
    assert {file.name for file in tmp_path.iterdir()} == {"token", "one.zip", "log"}
    with zipfile.ZipFile(tmp_path / "one.zip") as bundle:
        assert bundle.read(evidence.AUDIT_LOG) == (tmp_path / "log").read_bytes()


def test_record_of_processing_matches_the_chain(rig: Rig) -> None:
    record, played = rig.get("/v1/tasks/1/processing-record"), rig.get("/v1/tasks/1/rounds/1")
    sealed = [*played["sealed"], *rig.get("/v1/tasks/1/rounds/2")["sealed"]]
    assert {each["node"] for each in record["participants"]} == {each.address for each in NETWORKS}
    for each in record["participants"]:
        assert each["is_approved"]
        assert record["created_unix_s"] <= each["approved_unix_s"] <= played["phases"][0]["started_unix_s"]
        assert each["sent"]["adapter"] == sealed.count(each["node"])
    assert [(each["kind"], each["count"], each["size_bytes"]) for each in record["transfers"]] == [
        ("adapter", len(sealed), len(sealed) * task_spec().manifest.file_bytes),
        ("report", len(sealed), None),
        ("vote", len(played["votes"]), None),
        ("attestation", len(played["attestations"]), None),
    ]
    assert (record["ended_unix_s"], record["unnamed_artifact_days"]) == (None, 30)
    assert "legal_basis" in record["missing_fields"]
    options = AppOptions(public_url="https://hub.test", artifact_retention_days=0)
    with rig.database.read() as unit:
        other = build_processing_record(unit, rig.artifacts, options, 1)
    assert (set(other.measures) - set(record["measures"]), other.unnamed_artifact_days) == ({"tls"}, None)


def test_many_rounds_cost_few_statements_and_one_report_of_each_network(
    tmp_path: Path, databases: Databases, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(rounds=1)
    proposers = rig.play_round(1)["proposers"]
    model, files, read = repeat_first_round(rig), list[str](), rig.artifacts.read

    def counted(digest: str, limit_bytes: int) -> bytes:
        files.append(digest)
        return read(digest, limit_bytes)

    monkeypatch.setattr(rig.artifacts, "read", counted)
    for limit, page in (
        (7, lambda unit: list_newest_models(unit, None, (1, 20), 50)),
        (14, lambda unit: build_model_card(unit, rig.artifacts, model)),
        (6, lambda unit: build_processing_record(unit, rig.artifacts, AppOptions(), 1)),
    ):
        files.clear()
        with statements(rig.database) as sent, rig.database.read() as unit:
            page(unit)
        assert len([each for each in sent if "SELECT" in each.text]) <= limit
        assert len(files) <= 1 + len(proposers)
    # "Newest" is decided by the block that closed the round, not by the task's number.
    with rig.database.write() as unit:
        task, first = unit[ProjectionRepository].task(1), unit[ProjectionRepository].round(1, 1)
        assert task is not None
        assert first is not None
        unit[ProjectionRepository].save(replace(task, task=2), replace(first, task=2, changed_block=0))
    with rig.database.read() as unit:
        assert [(e.task, e.round) for e in list_newest_models(unit, None, (1, 2), 5).items] == [
            (1, 1),
            (2, 1),
        ]
        assert [(e.task, e.round) for e in list_newest_models(unit, 2, None, 5).items] == [(2, 1)]
    rig.close()
