"""Security headers on every response, and settings that a production hub rejects."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient

from collegium.common.web.headers import DEFAULT_HEADERS
from orchestrator.app import create_app
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.options import AppOptions
from orchestrator.production_checks import find_insecure_settings
from orchestrator.settings import Settings, SettingsError
from tests.support.orchestrator_double_rig import DEPLOYMENT, Rig


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.close()


def make_client(rig: Rig, options: AppOptions, like: TestClient | None = None) -> TestClient:
    app = create_app(rig.database, rig.artifacts, DEPLOYMENT, rig.clock, options=options)
    client = TestClient(app, base_url=options.public_url, follow_redirects=False)
    if like is not None:
        client.headers["Authorization"] = like.headers["Authorization"]
    return client


@pytest.mark.parametrize(
    "path", ["/healthz", "/v1/tasks", "/v1/nothing", "/", "/login", "/nothing", "/static/theme.js", "/readyz"]
)
def test_every_response_has_the_security_headers(rig: Rig, path: str) -> None:
    for public_url, is_https in (("http://hub.test", False), ("https://hub.test", True)):
        response = make_client(rig, AppOptions(public_url)).get(path)
        for name in DEFAULT_HEADERS:
            assert response.headers[name], name
        policy = response.headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
        assert response.headers["x-content-type-options"] == "nosniff"
        assert ("strict-transport-security" in response.headers) == is_https
        if not path.startswith("/static/"):
            assert "no-store" in response.headers["cache-control"]


def test_internal_error_has_the_security_headers(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("a mistake")

    monkeypatch.setattr(ProjectionRepository, "tasks", fail)
    response = rig.admin.get("/v1/tasks")
    assert response.status_code == 500
    assert response.headers["x-content-type-options"] == "nosniff"


def test_cookie_is_secure_when_the_hub_is_reached_over_tls(rig: Rig) -> None:
    """This also holds behind a proxy that terminates TLS and forwards plain HTTP."""
    client = make_client(rig, AppOptions("https://hub.test"))
    token = str(rig.auditor.headers["Authorization"]).removeprefix("Bearer ")
    response = client.post(
        "http://hub.test/login", data={"token": token}, headers={"origin": "https://hub.test"}
    )
    assert "; secure" in response.headers["set-cookie"].lower()


def test_deep_nesting_is_refused_whatever_the_interpreter_allows(rig: Rig) -> None:
    before = sys.getrecursionlimit()
    # A library may leave the limit this high; Python's parser would then overflow the stack and crash.
    sys.setrecursionlimit(100_000)
    try:
        response = rig.admin.post(
            "/v1/nodes", content=b"[" * 100_000, headers={"Content-Type": "application/json"}
        )
    finally:
        sys.setrecursionlimit(before)
    assert (response.status_code, response.json()["code"]) == (422, "invalid_request")


# --- settings


def private(path: Path, text: str, mode: int = 0o600) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def production(tmp_path: Path, **changes: Any) -> Settings:
    strong = {
        "public_url": "https://hub.test",
        "token_folder": tmp_path / "tokens",
        "oidc_issuer": "https://id.test",
        "oidc_client_secret_file": private(tmp_path / "oidc", "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7bC0eF"),
        "relayer_key_file": private(tmp_path / "relayer", "key"),
        "database_url": "postgresql+psycopg://hub:a-long-random-password@db.test/hub",
    }
    return Settings(**(strong | changes))


def test_secure_settings_are_accepted(tmp_path: Path) -> None:
    assert find_insecure_settings(production(tmp_path)) == ()


def test_production_is_the_default_mode() -> None:
    assert Settings().mode == "production"
    assert any("public_url in hub.toml" in each for each in find_insecure_settings(Settings()))


@pytest.mark.parametrize(
    ("change", "variable"),
    [
        ({"public_url": None}, "public_url in hub.toml"),
        ({"public_url": "http://hub.test"}, "public_url in hub.toml"),
        ({"oidc_issuer": "http://id.test"}, "oidc_issuer in hub.toml"),
        ({"oidc_client_secret_file": ("oidc2", "short", 0o600)}, "oidc_client_secret_file in hub.toml"),
        ({"oidc_client_secret_file": ("oidc2", "a" * 40, 0o600)}, "oidc_client_secret_file in hub.toml"),
        ({"relayer_key_file": ("relayer2", "key", 0o644)}, "relayer_key_file in hub.toml"),
        ({"relayer_key_file": ("relayer2", "key", 0o640)}, "relayer_key_file in hub.toml"),
        ({"database_url": "postgresql+psycopg://hub:short@db.test/hub"}, "database_url in hub.toml"),
        (
            {"database_url": "postgresql+psycopg://hub:passsssssssssssss@db.test/hub"},
            "database_url in hub.toml",
        ),
        ({"database_url": "nonsense"}, "database_url in hub.toml"),
    ],
)
def test_weak_settings_are_refused_and_named(tmp_path: Path, change: dict[str, Any], variable: str) -> None:
    changed = {
        name: private(tmp_path / value[0], value[1], value[2]) if isinstance(value, tuple) else value
        for name, value in change.items()
    }
    found = find_insecure_settings(production(tmp_path, **changed))
    assert len(found) == 1
    assert variable in found[0]
    assert find_insecure_settings(production(tmp_path, **changed, mode="development")) == ()


def test_tokens_that_others_can_read_are_refused(tmp_path: Path) -> None:
    (tmp_path / "tokens").mkdir()
    private(tmp_path / "tokens" / "admin", "token", 0o644)
    (found,) = find_insecure_settings(production(tmp_path))
    assert "chmod 600" in found


def test_single_sign_on_needs_its_secret(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="oidc_client_secret_file in hub"):
        Settings(oidc_issuer="https://id.test").app_options()
    with pytest.raises(SettingsError, match="oidc_roles in hub"):
        Settings(oidc_roles={"group": "root"}).app_options()
