"""A hospital can be paused whatever else is broken or busy."""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import anyio
import pytest
from fastapi.testclient import TestClient

from collegium.common.machine.api import routing
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope
from tests.integration.collegium.common.machine.test_backup import run
from tests.support.node_settings import set_settings, write_hospital_settings
from tests.support.operator_api import authorize, open_client
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.hospital.api import API
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import require_not_paused

FAULTS = ("invalid policy", "no policy", "invalid settings", "moved policy", "locked log", "broken log")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """The settings of a site that has been started, with its policy in a folder other than the default."""
    file = write_hospital_settings(tmp_path, policy_file="rules/policy.json")
    write_policy(tmp_path / "rules/policy.json", build_default_policy("north"))
    (tmp_path / "kit/sites").mkdir(parents=True)
    HospitalSettings.read(file).site_file().write(tmp_path / "kit/sites/north.json")
    return file


@pytest.fixture
def client(file: Path, monkeypatch: pytest.MonkeyPatch) -> TestClient:
    monkeypatch.setattr("collegium.common.database.engine.LOCK_TIMEOUT_S", 0.1)
    return open_client(API, file)


@pytest.fixture(params=FAULTS)
def fault(request: pytest.FixtureRequest, file: Path, client: TestClient) -> Iterator[None]:
    with closing(sqlite3.connect(file.with_name("api") / "api.sqlite", isolation_level=None)) as database:
        match request.param:
            case "invalid policy":
                (file.parent / "rules/policy.json").write_text("{")
            case "no policy":
                (file.parent / "rules/policy.json").unlink()
            case "invalid settings":
                file.write_text("name = ")
            case "moved policy":
                write_policy(file.parent / "new/policy.json", build_default_policy("north"))
                set_settings(file, policy_file="new/policy.json")
            case "locked log":
                database.execute("BEGIN EXCLUSIVE")
            case "broken log":
                database.execute("DROP TABLE audit_log")
        yield


def is_paused(file: Path) -> bool:
    try:
        require_not_paused(file.parent / "rules/policy.json")
    except PolicyRefusalError as error:
        return error.rule is Rule.PAUSED
    return False


@pytest.mark.usefixtures("fault")
def test_the_api_pauses_despite_a_fault(client: TestClient, file: Path) -> None:
    assert "paused" in client.put("/v1/pause").raise_for_status().json()["problems"]
    assert is_paused(file)


@pytest.mark.usefixtures("fault")
def test_the_command_pauses_despite_a_fault(file: Path) -> None:
    run("hospital", "pause", "--config", file)
    assert is_paused(file)


def test_a_pause_needs_its_scope_and_is_audited(client: TestClient, file: Path) -> None:
    assert client.put("/v1/pause", headers=authorize(file, Scope.READ)).status_code == 403
    assert not is_paused(file)
    for method, expected in (("PUT", True), ("PUT", True), ("DELETE", False)):
        client.request(method, "/v1/pause").raise_for_status()
        assert is_paused(file) == expected
    done = [row.operation for row in ApiStore(file).list_events(None, 9).items if row.outcome == "done"]
    assert sorted(done) == ["pause", "pause", "resume"]


def test_a_pause_has_no_rate_limit_and_needs_no_shared_thread(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def occupy_all_threads() -> None:
        limiter = anyio.to_thread.current_default_thread_limiter()
        for number in range(int(limiter.total_tokens)):
            limiter.acquire_on_behalf_of_nowait(number)

    monkeypatch.setattr(routing, "MAX_REQUESTS_PER_MINUTE", 1)
    with open_client(API, file) as client:
        assert [client.get("/v1/jobs").status_code for _ in range(2)] == [200, 429]
        client.portal.call(occupy_all_threads)
        request = threading.Thread(target=client.put, args=("/v1/pause",), daemon=True)
        request.start()
        request.join(60)
        assert (request.is_alive(), is_paused(file)) == (False, True)


def test_a_pause_that_fails_says_so(client: TestClient, file: Path) -> None:
    file.with_name("rules").rename(file.with_name("elsewhere"))
    file.with_name("rules").touch()
    assert client.put("/v1/pause").json()["code"] == "not_paused"
