"""The console's single sign-on, against a real OpenID provider."""

import json
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import parse_qsl, urlsplit

import pytest
from fastapi.testclient import TestClient

from collegium.common.machine.api.app import create_app
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import SESSION_TTL_S, Scope
from collegium.common.system.files import write_private
from collegium.common.web.errors import UnavailableError
from tests.integration.orchestrator.identity.test_single_sign_on import sign_in_at_provider
from tests.oidc.provider import CLIENT_SECRET, running_provider
from tests.support.node_settings import write_hospital_settings
from tests.support.operator_api import authorize
from tier_local.common.errors import InvalidInputError
from tier_local.hospital.api import API
from tier_local.hospital.hospital import Hospital
from tier_local.site.policy.defaults import build_default_policy, write_policy

pytestmark = pytest.mark.slow

SESSION, CONSOLE = "/console/session", "https://console.test/"
OIDC = {"issuer": "https://id.test", "console_url": CONSOLE, "roles": {"aare-it": "operate"}}


@pytest.fixture(scope="module")
def issuer() -> Iterator[str]:
    with running_provider(CONSOLE, "") as url:
        yield url


@pytest.fixture
def file(issuer: str, tmp_path: Path) -> Path:
    write_policy(tmp_path / "policy/policy.json", build_default_policy("north"))
    (tmp_path / "api").mkdir()
    write_private(tmp_path / "api/oidc.secret", CLIENT_SECRET)
    return write_hospital_settings(tmp_path, api={"port": 8110}, oidc=OIDC | {"issuer": issuer})


@pytest.fixture
def browser(file: Path) -> TestClient:
    return TestClient(create_app(API, file))


def visit_provider(browser: TestClient, name: str) -> dict[str, str]:
    """Sign in there, and return what the console then sends to the API."""
    attempt = browser.post(SESSION, headers={"Host": "evil.test"}).json()
    callback = sign_in_at_provider(attempt["url"], name, CONSOLE)
    return dict(parse_qsl(urlsplit(callback).query)) | {"secret": attempt["secret"]}


def test_a_person_gets_the_scope_of_their_group_and_is_named_in_the_log(
    browser: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    response = browser.put(SESSION, json=visit_provider(browser, "olga"))
    assert "set-cookie" not in response.headers
    browser.headers["Authorization"] = f"Bearer {response.json()['secret']}"
    assert (browser.put("/v1/pause").status_code, browser.get("/v1/tokens").status_code) == (200, 403)
    rows = browser.get("/v1/audit").json()["items"]
    assert [(each["operation"], each["principal"]) for each in rows[:3]] == [
        ("sign in", "user olga"),
        ("sign in", "token 1 (olga)"),
        ("pause", "token 1 (olga)"),
    ]
    assert json.loads(rows[0]["detail"])["subject"] == "olga"
    assert "olga" not in browser.get("/metrics").text
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", partial(float, time.time() + SESSION_TTL_S))
        assert browser.get("/v1/token").status_code == 401
    browser.delete(SESSION).raise_for_status()
    assert browser.get("/v1/token").status_code == 401


def test_a_session_neither_begins_nor_ends_without_its_audit_row(
    browser: TestClient, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = ApiStore(file)
    secret = browser.put(SESSION, json=visit_provider(browser, "olga")).json()["secret"]
    browser.headers["Authorization"] = f"Bearer {secret}"
    with monkeypatch.context() as patch:
        patch.setattr(ApiStore, "audit", Mock(side_effect=UnavailableError("locked")))
        assert browser.put(SESSION, json=visit_provider(browser, "olga")).status_code == 503
        assert browser.delete(SESSION).status_code == 503
    assert len(store.list_tokens()) == 1
    browser.delete(SESSION).raise_for_status()
    last = store.list_events(None, 10).items[-1]
    assert (last.operation, last.principal, last.outcome) == ("sign out", "token 1 (olga)", "done")


def test_a_person_without_a_role_gets_nothing(browser: TestClient, file: Path) -> None:
    assert browser.put(SESSION, json=visit_provider(browser, "carl")).status_code == 403
    (row,) = browser.get("/v1/audit", headers=authorize(file, Scope.READ)).json()["items"]
    assert (row["principal"], row["outcome"]) == ("user carl", "refused")


def test_a_code_works_once_and_only_in_the_tab_that_asked_for_it(browser: TestClient) -> None:
    own, other = visit_provider(browser, "olga"), visit_provider(browser, "olga")
    for forged in ({"secret": other["secret"]}, {"secret": ""}, {"code": other["code"]}, {"iss": CONSOLE}):
        assert browser.put(SESSION, json=own | forged).status_code == 401
    assert [browser.put(SESSION, json=own).status_code for _ in range(2)] == [200, 401]


def test_signing_out_keeps_a_pasted_token(browser: TestClient, file: Path) -> None:
    browser.headers.update(authorize(file, Scope.REVIEW))
    browser.delete(SESSION).raise_for_status()
    assert browser.get("/v1/token").is_success


def test_a_readable_client_secret_is_refused_without_naming_its_path(browser: TestClient, file: Path) -> None:
    (file.parent / "api/oidc.secret").chmod(0o644)
    response = browser.post(SESSION)
    assert (response.status_code, str(file.parent) in response.text) == (503, False)


@pytest.mark.parametrize(
    "change",
    [{"issuer": "http://id.test"}, {"console_url": "http://10.0.0.5/"}, {"roles": {"staff": "admin"}}],
)
def test_unsafe_settings_are_refused(change: dict[str, object], tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError):
        Hospital.load(write_hospital_settings(tmp_path, api={"port": 8110}, oidc=OIDC | change))
