"""A real OpenID provider (npm's oidc-provider) and its test users."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from collegium.common.access.oidc import OidcProvider
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.identity.single_sign_on import parse_grant

CLIENT_SECRET = "a secret of the tests' own provider, with +/=%"
PROVIDER = Path(__file__).with_suffix(".js")
NODE = "0x" + "11" * 20
GROUPS = {
    "ada": ["staff", "consortium-admins"],
    "olga": ["aare-it"],
    "carl": ["staff"],
    "ada-userinfo": ["consortium-admins"],
    "carl-userinfo": [],
}
ROLES = {"consortium-admins": parse_grant("admin"), "aare-it": parse_grant(f"operator:{NODE}")}
DEADLINE_S = 60.0


def provider_at(issuer: str) -> OidcProvider:
    return OidcProvider(issuer, "collegium", CLIENT_SECRET, "groups", allows_http=True)


@contextmanager
def running_provider(origin: str, path: str = "/login/sso/done") -> Iterator[str]:
    """Run the provider with a redirect to this origin and path, and yield its issuer URL."""
    port = reserve_port()
    process = subprocess.Popen(
        ["node", str(PROVIDER), str(port), origin + path, CLIENT_SECRET],
        env=os.environ | {"GROUPS": json.dumps(GROUPS)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    url = f"http://127.0.0.1:{port}"
    try:
        deadline_s = time.monotonic() + DEADLINE_S
        while True:
            assert process.poll() is None, process.stdout.read().decode()  # type: ignore[union-attr]
            assert time.monotonic() < deadline_s, "the provider does not respond"
            try:
                httpx.get(f"{url}/.well-known/openid-configuration").raise_for_status()
                break
            except httpx.HTTPError:
                time.sleep(0.05)
        yield url
    finally:
        process.terminate()
        process.wait(timeout=DEADLINE_S)
