"""A corpus of hostile requests with their expected responses; none changes state or is echoed.

``hostile_requests.json`` gives each request's caller and content, and the expected status and error code. The
body is ``json`` (JSON), ``body`` (text), ``latin_1_body`` (raw bytes) or ``repeated_body`` (a text and a
count). The corpus runs on each database, because they differ in the text that they accept.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from collegium.common.web.problems import Problem
from tests.support.databases import Databases, all_rows
from tests.support.orchestrator_double_rig import Rig
from tests.support.paths import REPOSITORY

CORPUS = json.loads((REPOSITORY / "tests/support/hostile_requests.json").read_text())


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[Rig]:
    folder = tmp_path_factory.mktemp("hostile")
    rig = Rig(folder, module_databases.new(folder))
    rig.admit_networks()
    rig.worker.run_once()
    yield rig
    rig.close()


@pytest.fixture
def rows_before(rig: Rig) -> dict[str, list[Any]]:
    return state(rig)


def state(rig: Rig) -> dict[str, list[Any]]:
    """Return all rows except the audit log, which records the refusals."""
    return {name: rows for name, rows in all_rows(rig.database_url).items() if not name.startswith("audit")}


def build_body(request: dict[str, Any]) -> bytes | None:
    if "json" in request:
        return json.dumps(request["json"]).encode()
    if "body" in request:
        return str(request["body"]).encode()
    if "latin_1_body" in request:
        return str(request["latin_1_body"]).encode("latin-1")
    if "repeated_body" in request:
        text, times = request["repeated_body"]
        return str(text).encode() * int(times)
    return None


@pytest.mark.parametrize("request_", CORPUS, ids=[each["name"][:60] for each in CORPUS])
def test_hostile_request_gets_the_expected_response(rig: Rig, request_: dict[str, Any]) -> None:
    client = rig.anonymous if request_["role"] == "nobody" else rig.clients[request_["role"]]
    headers = dict(request_.get("headers", {}))
    if "json" in request_:
        headers["Content-Type"] = "application/json"
    response = client.request(
        request_["method"], request_["path"], headers=headers, content=build_body(request_)
    )
    assert response.status_code == request_["status"], response.text
    problem = Problem.model_validate_json(response.content)
    assert response.headers["content-type"] == "application/problem+json"
    assert problem.status == response.status_code
    assert request_["code"] in (None, problem.code), problem
    assert len(problem.detail) < 500
    assert "Traceback" not in problem.detail
    assert "\n" not in response.headers["x-correlation-id"]
    if request_["status"] == 401:
        assert response.headers["www-authenticate"] == "Bearer"


def test_hostile_requests_changed_nothing(rig: Rig, rows_before: dict[str, list[Any]]) -> None:
    for request in CORPUS:
        test_hostile_request_gets_the_expected_response(rig, request)
    assert state(rig) == rows_before


def test_names_are_unique() -> None:
    names = [each["name"] for each in CORPUS]
    assert len(set(names)) == len(names) > 150
