"""Clients for the REST APIs of a hospital and a node."""

from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi.testclient import TestClient

from collegium.common.machine.api import jobs
from collegium.common.machine.api.app import MachineApi, create_app
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope, TokenRequest
from collegium.common.machine.errors import translate_errors


def authorize(settings_file: Path, scope: Scope) -> dict[str, str]:
    """Create a token, and return the header that sends it."""
    token = ApiStore(settings_file).create_token(TokenRequest(name="test", scope=scope))
    return {"Authorization": f"Bearer {token.secret}"}


def open_client(api: MachineApi, settings_file: Path) -> TestClient:
    """Return an in-process client that may do everything."""
    return TestClient(create_app(api, settings_file), headers=authorize(settings_file, Scope.POLICY))


def run_jobs_in_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Spare a test the start of a process for each job, which would take most of its time."""
    monkeypatch.setattr(jobs, "run_operation", translate_errors()(lambda work, *_: work()))


def await_result(client: TestClient, response: httpx.Response) -> Any:
    """Return the result of the job that a request has started, or else the error of either."""
    if response.is_error:
        return response.json()
    job = client.get(response.headers["Location"], params={"wait_s": 600}).json()
    return job["error"] or job["result"]
