"""Single sign-on against a real OpenID provider (npm's oidc-provider) and a malicious fake."""

import json
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urljoin, urlsplit

import httpx
import pytest
from fastapi.testclient import TestClient
from joserfc import jwt
from joserfc.jwk import RSAKey

from collegium.common.access.oidc import OidcProvider
from collegium.common.access.single_sign_on import OidcAttempt, OidcIdentity
from collegium.common.web.errors import ApiError, UnauthenticatedError, UnavailableError
from orchestrator.app import create_app
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.common.clock import SystemClock
from orchestrator.dashboard.html_route import SESSION_COOKIE
from orchestrator.dashboard.single_sign_on import ATTEMPT_COOKIE
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.single_sign_on import RoleGrant, parse_grant
from orchestrator.identity.users import UserService
from orchestrator.options import AppOptions
from tests.oidc.provider import CLIENT_SECRET, NODE, ROLES, provider_at, running_provider
from tests.support.databases import Databases, new_database, open_test_database
from tests.support.orchestrator_double_rig import DEPLOYMENT

ORIGIN = "http://hub.test"
DONE = f"{ORIGIN}/login/sso/done"
SUBMIT = re.compile(r'<form[^>]*action="([^"]+)"')


@pytest.fixture(scope="module")
def issuer() -> Iterator[str]:
    with running_provider(ORIGIN) as url:
        yield url


@dataclass
class Hub:
    browser: TestClient
    database: Any

    def begin(self) -> str:
        """Start a sign-in and return the URL that the browser is redirected to."""
        response = self.browser.post("/login/sso", headers={"origin": ORIGIN})
        assert response.status_code == 200, response.text
        assert self.browser.cookies[ATTEMPT_COOKIE]
        assert "summary-to-provider" in response.text
        found = re.search(r'id="go" href="([^"]+)"', response.text)
        assert found is not None
        return found[1].replace("&amp;", "&")

    def shown(self) -> httpx.Response:
        return self.browser.get("/", headers={"accept": "text/html"})


@pytest.fixture
def hub(issuer: str, tmp_path: Path, databases: Databases) -> Iterator[Hub]:
    with hub_at(issuer, tmp_path, databases.new(tmp_path)) as found:
        yield found


@contextmanager
def hub_at(issuer: str, folder: Path, database_url: str) -> Iterator[Hub]:
    database = open_test_database(database_url)
    options = AppOptions(ORIGIN, identity_provider=provider_at(issuer), roles=ROLES)
    artifacts = FolderArtifactStore(folder / "artifacts", 1 << 16)
    app = create_app(database, artifacts, DEPLOYMENT, SystemClock(), options=options)
    yield Hub(TestClient(app, base_url=ORIGIN, follow_redirects=False), database)
    database.close()


def sign_in_at_provider(url: str, name: str, origin: str = ORIGIN) -> str:
    """Sign in on the provider's pages and return the callback URL that it redirects to."""
    with httpx.Client(timeout=30) as browser:
        response = browser.get(url)
        for _ in range(12):
            if response.is_redirect:
                url = urljoin(str(response.url), response.headers["location"])
                if url.startswith(origin):
                    return url
                response = browser.get(url)
                continue
            assert response.status_code == 200, response.text
            form = SUBMIT.search(response.text)
            assert form is not None, response.text
            prompt = "login" if 'value="login"' in response.text else "consent"
            body = {"prompt": prompt, "login": name, "password": "any"}
            response = browser.post(urljoin(str(response.url), form[1]), data=body)
    raise AssertionError("the provider never sent the browser back")


def follow_callback(hub: Hub, url: str) -> httpx.Response:
    return hub.browser.get(url.removeprefix(ORIGIN))


def test_an_admin_signs_in_and_out(hub: Hub) -> None:
    response = follow_callback(hub, sign_in_at_provider(hub.begin(), "ada"))
    assert response.status_code == 200, response.text
    assert "summary-signed-in" in response.text
    cookies = {each.split("=")[0]: each.lower() for each in response.headers.get_list("set-cookie")}
    assert "samesite=strict" in cookies[SESSION_COOKIE]
    assert "httponly" in cookies[SESSION_COOKIE]
    assert ATTEMPT_COOKIE not in hub.browser.cookies
    assert hub.shown().status_code == 200
    assert "ada (SSO)" in hub.shown().text
    hub.browser.post("/logout", headers={"origin": ORIGIN})
    assert hub.shown().status_code == 303


def test_an_operator_is_bound_to_its_node(hub: Hub) -> None:
    assert follow_callback(hub, sign_in_at_provider(hub.begin(), "olga")).status_code == 200
    session = hub.browser.app.state.services[SessionService].authenticate(hub.browser.cookies[SESSION_COOKIE])  # type: ignore[attr-defined]
    assert (session.role, session.node) == ("operator", NODE)


def test_user_without_a_group_gets_no_role(hub: Hub) -> None:
    response = follow_callback(hub, sign_in_at_provider(hub.begin(), "carl"))
    assert response.status_code == 401
    assert "no role" in response.text
    assert SESSION_COOKIE not in hub.browser.cookies


@pytest.mark.parametrize(
    ("name", "status", "is_kept"),
    [
        ("carl", 401, False),
        ("carl-userinfo", 401, False),
        ("ada-userinfo", 200, True),
        ("no-claim", 401, True),
    ],
)
def test_only_a_claim_without_a_role_ends_a_users_sessions(hub, name, status, is_kept):
    services = hub.browser.app.state.services  # type: ignore[attr-defined]
    earlier = services[UserService].record_sso_sign_in(
        OidcIdentity(name, name, frozenset()), RoleGrant("admin")
    )
    cookie = services[SessionService].open(earlier)
    assert follow_callback(hub, sign_in_at_provider(hub.begin(), name)).status_code == status
    assert (services[SessionService].authenticate(cookie) is not None) == is_kept


def test_wrong_client_secret_is_not_blamed_on_the_user(issuer, caplog):
    provider, attempt = replace(provider_at(issuer), client_secret="expired"), OidcAttempt.from_secret("mine")
    with pytest.raises(UnavailableError):
        provider.finish(attempt, DONE, "code", None)
    assert "invalid_client" in caplog.text


def test_redirect_includes_pkce_state_and_nonce(hub: Hub, issuer: str) -> None:
    url = hub.begin()
    query = {name: values[0] for name, values in parse_qs(urlsplit(url).query).items()}
    assert url.startswith(f"{issuer}/")
    assert (query["response_type"], query["code_challenge_method"]) == ("code", "S256")
    assert query["redirect_uri"] == DONE
    attempt = OidcAttempt.from_secret(hub.browser.cookies[ATTEMPT_COOKIE])
    assert (query["state"], query["nonce"]) == (attempt.state, attempt.nonce)
    assert attempt.verifier not in url
    assert hub.browser.cookies[ATTEMPT_COOKIE] not in url


def test_callback_requires_the_browser_that_started_the_sign_in(hub: Hub) -> None:
    url = sign_in_at_provider(hub.begin(), "ada")
    mine = hub.browser.cookies[ATTEMPT_COOKIE]
    for cookie in (None, secrets.token_urlsafe(32)):
        hub.browser.cookies.clear()
        if cookie:
            hub.browser.cookies.set(ATTEMPT_COOKIE, cookie)
        assert follow_callback(hub, url).status_code == 401
    hub.browser.cookies.clear()
    hub.browser.cookies.set(ATTEMPT_COOKIE, mine)
    assert follow_callback(hub, url).status_code == 200
    hub.browser.cookies.clear()
    hub.browser.cookies.set(ATTEMPT_COOKIE, mine)
    assert follow_callback(hub, url).status_code == 401, "a code works once"


@pytest.mark.parametrize(
    "query",
    ["", "?code=x", "?state=x", "?code=x&state=x", "?error=access_denied&state=x", "?code=" + "x" * 3000],
)
def test_malformed_callback_is_rejected(hub: Hub, query: str) -> None:
    hub.begin()
    assert hub.browser.get("/login/sso/done" + query).status_code in (401, 404)
    assert SESSION_COOKIE not in hub.browser.cookies


def test_no_open_redirect(hub: Hub) -> None:
    url = sign_in_at_provider(hub.begin(), "ada") + "&next=https://evil.test&redirect_uri=https://evil.test"
    response = follow_callback(hub, url)
    assert response.status_code == 200
    assert "evil.test" not in response.text
    response = hub.browser.post("/login/sso?next=//evil.test", headers={"origin": ORIGIN})
    assert "evil.test" not in response.text


def test_cross_site_request_cannot_start_a_sign_in(hub: Hub) -> None:
    assert hub.browser.post("/login/sso", headers={"origin": "http://evil.test"}).status_code == 403
    assert ATTEMPT_COOKIE not in hub.browser.cookies


def test_provider_outage_is_reported(tmp_path: Path) -> None:
    with hub_at("http://127.0.0.1:9", tmp_path, new_database(tmp_path)) as hub:
        response = hub.browser.post("/login/sso", headers={"origin": ORIGIN})
        assert response.status_code == 401
        assert "not responding" in response.text


# --- a malicious provider


@dataclass
class FakeProvider:
    """An OpenID provider whose responses the test controls. It signs with its own key."""

    claims: dict[str, Any]
    discovery: dict[str, str]
    key: RSAKey
    signs_with: RSAKey
    algorithm: str = "RS256"
    redirects: bool = False
    asked: int = 0


@contextmanager
def fake_issuer(change: Callable[[FakeProvider], None]) -> Iterator[str]:
    key = RSAKey.generate_key(2048, {"kid": "a", "use": "sig"})
    liar = FakeProvider({}, {}, key, key)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._respond()

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self._respond()

        def log_message(self, *_: object) -> None:
            """Suppress logging."""

        def _respond(self) -> None:
            if liar.redirects and self.path == "/keys":
                self.send_response(302)
                self.send_header("Location", "/elsewhere")
                self.end_headers()
                return
            if self.path == "/elsewhere":
                liar.asked += 1
            responses = {
                "/.well-known/openid-configuration": liar.discovery,
                "/keys": {"keys": [liar.key.as_dict(private=False)]},
                "/userinfo": {"sub": "eve", "groups": ["consortium-admins"]},
                "/elsewhere": {"keys": [liar.key.as_dict(private=False)]},
            }
            body = json.dumps(responses.get(self.path) or self._token()).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def _token(self) -> dict[str, str]:
            header = {"alg": liar.algorithm, "kid": "a"}
            if liar.algorithm == "none":
                token = jwt.encode(header, liar.claims, liar.signs_with, algorithms=["none"])
            else:
                token = jwt.encode(header, liar.claims, liar.signs_with)
            return {"access_token": "x", "token_type": "Bearer", "id_token": token}

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    url = f"http://127.0.0.1:{server.server_port}"
    now_unix_s = int(time.time())
    liar.claims = {
        "iss": url,
        "aud": "collegium",
        "sub": "ada",
        "nonce": OidcAttempt.from_secret("mine").nonce,
        "iat": now_unix_s,
        "exp": now_unix_s + 60,
        "groups": ["consortium-admins"],
    }
    liar.discovery = {
        "issuer": url,
        "authorization_endpoint": f"{url}/authorize",
        "token_endpoint": f"{url}/token",
        "jwks_uri": f"{url}/keys",
        "userinfo_endpoint": f"{url}/userinfo",
    }
    change(liar)
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield url
        assert liar.asked == 0, "a redirect was followed"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def finish(url: str) -> Any:
    return provider_at(url).finish(OidcAttempt.from_secret("mine"), DONE, "code", None)


def other_key(liar: FakeProvider) -> None:
    liar.signs_with = RSAKey.generate_key(2048, {"kid": "a"})


def set_claim(name: str, value: object) -> Callable[[FakeProvider], None]:
    return lambda liar: liar.claims.update({name: value})


def without(name: str) -> Callable[[FakeProvider], None]:
    return lambda liar: liar.claims.pop(name) and None


def test_long_authorization_code_is_accepted(tmp_path):
    with fake_issuer(lambda liar: None) as url, hub_at(url, tmp_path, new_database(tmp_path)) as hub:
        hub.browser.cookies.set(ATTEMPT_COOKIE, "mine")
        query = {"code": "c" * 7000, "state": OidcAttempt.from_secret("mine").state}
        assert hub.browser.get("/login/sso/done", params=query).status_code == 200


def test_honest_fake_provider_is_accepted() -> None:
    with fake_issuer(lambda liar: None) as url:
        user = finish(url)
        assert (user.subject, user.values) == ("ada", {"consortium-admins"})


@pytest.mark.parametrize(
    ("lie", "error"),
    [
        (set_claim("iss", "http://evil.test"), UnauthenticatedError),
        (set_claim("aud", "another"), UnauthenticatedError),
        (set_claim("aud", ["collegium", "another"]), UnauthenticatedError),
        (set_claim("nonce", "of another attempt"), UnauthenticatedError),
        (set_claim("exp", 1_000_000_000), UnauthenticatedError),
        (without("exp"), UnauthenticatedError),
        (without("nonce"), UnauthenticatedError),
        (without("sub"), UnauthenticatedError),
        (without("groups"), UnauthenticatedError),
        (other_key, UnauthenticatedError),
        (lambda liar: setattr(liar, "redirects", True), UnavailableError),
        (lambda liar: liar.discovery.update(issuer="http://evil.test"), UnavailableError),
        (lambda liar: liar.discovery.pop("jwks_uri") and None, UnavailableError),
    ],
)
def test_tampered_provider_response_is_rejected(
    lie: Callable[[FakeProvider], None], error: type[ApiError]
) -> None:
    with fake_issuer(lie) as url, pytest.raises(error):
        finish(url)


def test_different_issuer_in_the_response_is_rejected() -> None:
    with fake_issuer(lambda liar: None) as url, pytest.raises(UnauthenticatedError):
        provider_at(url).finish(OidcAttempt.from_secret("mine"), DONE, "code", "http://evil.test")


def test_plain_http_is_refused_in_production() -> None:
    with fake_issuer(lambda liar: None) as url:
        strict = OidcProvider(url, "collegium", CLIENT_SECRET, "groups")
        with pytest.raises(UnavailableError, match="https"):
            strict.begin(OidcAttempt.from_secret("mine"), DONE)


def test_client_secret_is_not_exposed() -> None:
    assert CLIENT_SECRET not in repr(provider_at("http://127.0.0.1:9"))


@pytest.mark.parametrize("grant", ["coordinator", "operator", "operator:0x12", "root", ""])
def test_forbidden_role_cannot_be_mapped_from_a_group(grant: str) -> None:
    with pytest.raises(ValueError, match="is none of"):
        parse_grant(grant)
