"""Dashboard authentication: API tokens, sign-in links, session cookies and CSRF protection."""

import json
import re
import time
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from fastapi.testclient import TestClient
from sqlalchemy import delete, select
from typer.testing import CliRunner

from collegium.cli.main import app as collegium
from contracts.api.identity import Role
from orchestrator.audit.queries import AuditRepository
from orchestrator.dashboard.html_route import RETURN_COOKIE, SESSION_COOKIE
from orchestrator.identity.sessions import SESSION_S, TICKET_S, SessionService
from orchestrator.identity.tables import SessionKind, SessionRecord, TokenRecord
from orchestrator.identity.tokens import TokenService
from tests.support.dashboard_scenario import Scenario, create_test_app, message
from tests.support.orchestrator_double_rig import confirm_link

ORIGIN = "http://hub.test"


@pytest.fixture
def browser(scenario: Scenario) -> TestClient:
    return TestClient(create_test_app(scenario), base_url=ORIGIN, follow_redirects=False)


def _token(scenario: Scenario, role: Role = "auditor", expires_unix_s: int | None = None) -> str:
    return TokenService(scenario.database, scenario).issue(role, f"an-{role}", expires_unix_s)


def _sign_in(browser: TestClient, token: str, origin: str | None = ORIGIN) -> httpx.Response:
    return browser.post("/login", data={"token": token}, headers={"origin": origin} if origin else {})


def _first_page(browser: TestClient) -> httpx.Response:
    return browser.get("/", headers={"accept": "text/html"})


@pytest.mark.parametrize("role", ["auditor", "admin"])
def test_a_token_opens_a_session(scenario: Scenario, browser: TestClient, role: Role) -> None:
    token = _token(scenario, role)
    response = _sign_in(browser, token)
    assert (response.status_code, response.headers["location"]) == (303, "/")
    cookie = response.headers["set-cookie"].lower()
    assert "httponly" in cookie
    assert "samesite=strict" in cookie
    assert token.lower() not in cookie
    assert _first_page(browser).status_code == 200


def test_the_cookie_is_secure_over_tls(scenario: Scenario) -> None:
    browser = TestClient(create_test_app(scenario), base_url="https://hub.test", follow_redirects=False)
    response = _sign_in(browser, _token(scenario), "https://hub.test")
    assert "; secure" in response.headers["set-cookie"].lower()


@pytest.mark.parametrize("token", ["", "wrong", "collegium_" + "x" * 43, "ü" * 50])
def test_a_wrong_token_opens_nothing(browser: TestClient, token: str) -> None:
    response = _sign_in(browser, token)
    assert response.status_code == 401
    assert "set-cookie" not in response.headers
    assert message("error-unauthenticated") in response.text
    assert token == "" or token not in response.text


def test_a_coordinator_may_not_look(scenario: Scenario, browser: TestClient) -> None:
    response = _sign_in(browser, _token(scenario, "coordinator"))
    assert response.status_code == 401
    assert re.search(r"admin\b.{,6}operator\b.{,6}auditor", response.text)


@pytest.mark.parametrize(
    "origin",
    [
        None,
        "null",
        "http://evil.test",
        "http://hub.test.evil.test",
        "http://hub.test:81",
        "http://[",
        "//hub.test",
    ],
)
def test_a_form_of_another_site_is_refused(
    scenario: Scenario, browser: TestClient, origin: str | None
) -> None:
    token = _token(scenario)
    assert _sign_in(browser, token, origin).status_code == 403
    assert SESSION_COOKIE not in browser.cookies
    assert _sign_in(browser, token).status_code == 303
    assert browser.post("/logout", headers={"origin": origin} if origin else {}).status_code == 403
    assert _first_page(browser).status_code == 200


def test_an_oversized_form_is_refused(browser: TestClient) -> None:
    assert _sign_in(browser, "x" * 10_000).status_code == 413


@pytest.mark.parametrize("path", ["/", "/ledger", "/tasks/1", "/audit/log.jsonl", "/stream"])
def test_nothing_is_shown_without_a_session(scenario: Scenario, browser: TestClient, path: str) -> None:
    scenario.set_up_task()
    to_a_page = browser.get(path, headers={"accept": "text/html"})
    assert (to_a_page.status_code, to_a_page.headers["location"]) == (303, "/login")
    to_a_script = browser.get(path)
    assert (to_a_script.status_code, to_a_script.text) == (401, "")
    assert browser.get(path, headers={"accept": "text/event-stream"}).status_code == 401


@pytest.mark.parametrize(
    ("wanted", "back"),
    [
        ("/tasks?stage=paused", "/tasks?stage=paused"),
        ("//evil.test", "/"),
        ("/\\evil.test", "/"),
        ("/login", "/"),
    ],
)
def test_after_signing_in_comes_the_page_that_was_wanted(
    scenario: Scenario, browser: TestClient, wanted: str, back: str
) -> None:
    if wanted == back:
        browser.get(wanted, headers={"accept": "text/html"})
    else:
        browser.cookies.set(RETURN_COOKIE, wanted)
    assert _sign_in(browser, _token(scenario)).headers["location"] == back


def test_signing_out_ends_the_session_at_the_server(scenario: Scenario, browser: TestClient) -> None:
    _sign_in(browser, _token(scenario))
    secret = browser.cookies[SESSION_COOKIE]
    assert browser.post("/logout", headers={"origin": ORIGIN}).headers["location"] == "/login"
    browser.cookies.set(SESSION_COOKIE, secret)
    assert _first_page(browser).status_code == 303


def test_a_session_expires(scenario: Scenario, browser: TestClient) -> None:
    _sign_in(browser, _token(scenario))
    scenario.time_unix_s += SESSION_S - 1
    assert _first_page(browser).status_code == 200
    scenario.time_unix_s += 1
    assert _first_page(browser).status_code == 303


def test_a_session_never_outlives_its_token(scenario: Scenario, browser: TestClient) -> None:
    _sign_in(browser, _token(scenario, expires_unix_s=scenario.time_unix_s + 60))
    scenario.time_unix_s += 60
    assert _first_page(browser).status_code == 303


def test_forgetting_a_tokens_name_ends_its_sessions(scenario: Scenario, browser: TestClient) -> None:
    _sign_in(browser, _token(scenario))
    with scenario.database.write() as unit:
        unit.execute(delete(TokenRecord).filter_by(name="an-auditor"))
    assert _first_page(browser).status_code == 303


def test_replacing_a_token_ends_its_sessions(scenario: Scenario, browser: TestClient) -> None:
    tokens = TokenService(scenario.database, scenario)
    token = _token(scenario)
    holder = tokens.authenticate(token)
    assert holder is not None
    assert holder.token is not None
    _sign_in(browser, token)
    assert _first_page(browser).status_code == 200
    tokens.rotate(holder, holder.token)
    assert _first_page(browser).status_code == 303


def test_a_cookie_is_not_an_api_token(scenario: Scenario, browser: TestClient) -> None:
    _sign_in(browser, _token(scenario, "admin"))
    secret = browser.cookies[SESSION_COOKIE]
    assert TokenService(scenario.database, scenario).authenticate(secret) is None
    assert browser.get("/v1/tasks", headers={"authorization": f"Bearer {secret}"}).status_code == 401


def _ticket_url(browser: TestClient, token: str) -> str:
    response = browser.post("/dashboard/tickets", headers={"authorization": f"Bearer {token}"})
    assert response.status_code == 201
    url: str = response.json()["url"]
    assert response.json()["ttl_s"] == TICKET_S
    return url


def test_a_link_signs_in_once(scenario: Scenario, browser: TestClient) -> None:
    url = _ticket_url(browser, _token(scenario))
    assert confirm_link(browser, url).status_code == 303
    assert _first_page(browser).status_code == 200
    browser.cookies.clear()
    for again in (browser.get(url), confirm_link(browser, url)):
        assert again.status_code == 401
        assert "set-cookie" not in again.headers


def test_a_link_expires(scenario: Scenario, browser: TestClient) -> None:
    url = _ticket_url(browser, _token(scenario))
    scenario.time_unix_s += TICKET_S
    assert browser.get(url).status_code == confirm_link(browser, url).status_code == 401


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_opening_a_link_neither_consumes_it_nor_signs_in(
    scenario: Scenario, browser: TestClient, method: str
) -> None:
    url = _ticket_url(browser, _token(scenario))
    response = browser.request(method, url, headers={"origin": ORIGIN})
    assert response.status_code == 200
    assert "set-cookie" not in response.headers
    assert confirm_link(browser, url).status_code == 303


@pytest.mark.parametrize("origin", [None, "null", "http://evil.test", "http://hub.test.evil.test"])
def test_another_site_cannot_replace_a_session(
    scenario: Scenario, browser: TestClient, origin: str | None
) -> None:
    _sign_in(browser, _token(scenario, "admin"))
    cookie, url = browser.cookies[SESSION_COOKIE], _ticket_url(browser, _token(scenario))
    browser.get(url)
    form = {"ticket": url.partition("=")[2]}
    assert (
        browser.post("/login/link", data=form, headers={"origin": origin} if origin else {}).status_code
        == 403
    )
    assert browser.cookies[SESSION_COOKIE] == cookie
    assert confirm_link(browser, url).status_code == 303


def test_a_link_is_not_an_api_token_and_its_session_ends_with_the_token(
    scenario: Scenario, browser: TestClient
) -> None:
    url = _ticket_url(browser, _token(scenario, expires_unix_s=scenario.time_unix_s + 60))
    ticket = urlsplit(url).query.partition("=")[2]
    assert TokenService(scenario.database, scenario).authenticate(ticket) is None
    assert confirm_link(browser, url).status_code == 303
    scenario.time_unix_s += 60
    assert _first_page(browser).status_code == 303


def test_without_single_sign_on_an_admin_gets_a_link_on_the_hubs_machine(
    scenario: Scenario, browser: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COLLEGIUM_TOKEN_FILE", raising=False)
    arguments = ["admin", "dashboard-link", "--url", ORIGIN, "--json"]
    assert "nobody_named" in CliRunner().invoke(collegium, arguments).stdout
    (empty := tmp_path / "empty").mkdir()
    monkeypatch.chdir(empty)
    assert "--config FILE" in CliRunner().invoke(collegium, [*arguments, "--user", "ada"]).stdout
    assert list(empty.iterdir()) == []
    monkeypatch.setenv("COLLEGIUM_DATABASE_URL", f"sqlite:///{tmp_path}/elsewhere.sqlite3")
    assert "not_migrated" in CliRunner().invoke(collegium, [*arguments, "--user", "ada"]).stdout
    monkeypatch.setenv("COLLEGIUM_DATABASE_URL", f"sqlite:///{tmp_path}/hub.sqlite3")
    arguments += ["--user", "ada\n" + "x" * 200]
    assert "--new-admin" in CliRunner().invoke(collegium, arguments).stdout
    link = json.loads(CliRunner().invoke(collegium, [*arguments, "--new-admin"]).stdout)["data"]
    scenario.time_unix_s = int(time.time())
    assert confirm_link(browser, link["url"]).status_code == 303
    session = browser.app.state.services[SessionService].authenticate(browser.cookies[SESSION_COOKIE])  # type: ignore[attr-defined]
    assert (session.name, session.role, session.token) == ("ada" + "x" * 77 + " (link)", "admin", None)
    browser.cookies.clear()
    assert browser.get(link["url"]).status_code == 401, "it works once"
    with scenario.database.read() as unit:
        (made,) = unit[AuditRepository].rows(1, 1)
    assert (made.operation, made.role) == ("dashboard_link", "host")


@pytest.mark.parametrize("authorization", ["", "Bearer ", "Bearer wrong", "Basic abc"])
def test_a_link_needs_a_token(browser: TestClient, authorization: str) -> None:
    response = browser.post("/dashboard/tickets", headers={"authorization": authorization})
    assert response.status_code == 401
    assert response.json()["code"] == "unauthenticated"


def test_a_coordinator_gets_no_link(scenario: Scenario, browser: TestClient) -> None:
    token = _token(scenario, "coordinator")
    response = browser.post("/dashboard/tickets", headers={"authorization": f"Bearer {token}"})
    assert (response.status_code, response.json()["code"]) == (403, "not_allowed")


def test_sessions_are_kept_hashed_and_old_ones_are_forgotten(scenario: Scenario) -> None:
    sessions = SessionService(scenario.database, scenario)
    holder = TokenService(scenario.database, scenario).authenticate(_token(scenario))
    assert holder is not None
    first, ticket = sessions.open(holder), sessions.create_link(holder).url.partition("=")[2]

    def kept(kind: SessionKind, text: str) -> bool:
        with scenario.database.read() as unit:
            hashes = unit.scalars(select(SessionRecord.secret_hash).filter_by(kind=kind)).all()
        return sha256(text.encode()).hexdigest() in hashes

    assert not kept("session", first)
    assert kept("session", f"session:{first}")
    assert kept("ticket", f"ticket:{ticket}")
    assert not kept("session", f"ticket:{ticket}")
    scenario.time_unix_s += SESSION_S
    second = sessions.open(holder)
    assert not kept("session", f"session:{first}")
    assert not kept("ticket", f"ticket:{ticket}")
    assert kept("session", f"session:{second}")
    opened = sessions.authenticate(second)
    assert opened is not None
    assert opened == replace(
        holder,
        session=opened.session,
        token_hash=None,
        expires_unix_s=scenario.time_unix_s + SESSION_S,
        signed_in_unix_s=scenario.time_unix_s,
    )
