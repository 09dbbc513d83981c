"""Rate and concurrency limits apply per caller, so no client can use up another's share."""

import asyncio
import http.cookies
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from fastapi.testclient import TestClient

from collegium.common.web import body_limits, rate_limiter
from collegium.common.web.addresses import normalize_address
from collegium.common.web.body_limits import ANONYMOUS_BODY_LIMIT_BYTES, BODY_LIMIT_BYTES
from collegium.common.web.errors import TooManyRequestsError
from collegium.common.web.header_limits import (
    HEADERS_LIMIT_BYTES,
    MAX_HEADERS,
    MAX_PARAMETERS,
    URL_LIMIT_BYTES,
)
from collegium.common.web.rate_limiter import RateLimiter
from orchestrator.app import create_app
from orchestrator.artifacts import downloads
from orchestrator.chain.projection.lookups import require_task
from orchestrator.database import UnitOfWork
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.identity.tokens import TokenService
from orchestrator.options import AppOptions
from orchestrator.settings import Settings, SettingsError
from orchestrator.web.access import api_limits as throttles
from orchestrator.web.access.api_limits import Limits, Throttle
from orchestrator.web.access.concurrency_limiter import (
    MAX_CREDENTIAL_LOOKUPS,
    MAX_PER_ADDRESS,
    MAX_PER_PRINCIPAL,
    ConcurrencyLimiter,
)
from orchestrator.web.access.principal import Principal
from orchestrator.web.timeouts import CHUNK_BYTES, TimeoutMiddleware
from tests.support.orchestrator_double_rig import DEPLOYMENT, NO_LIMITS, Rig
from tests.support.orchestrator_rig import NETWORKS

DEADLINE_S = 60.0
JSON = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    rig = Rig(tmp_path_factory.mktemp("throttles"))
    rig.admit_networks()
    rig.worker.run_once()
    yield rig
    rig.close()


def make_client(rig: Rig, limits: Limits, like: TestClient | None = None) -> TestClient:
    app = create_app(rig.database, rig.artifacts, DEPLOYMENT, rig.clock, options=AppOptions(limits=limits))
    client = TestClient(app, follow_redirects=False)
    if like is not None:
        client.headers["Authorization"] = like.headers["Authorization"]
    return client


# --- rate limits


def test_rate_limited_principal_gets_retry_after(rig: Rig) -> None:
    client = make_client(rig, replace(NO_LIMITS, requests="3/minute"), rig.auditor)
    assert [client.get("/v1/tokens/current").status_code for _ in range(4)] == [200, 200, 200, 429]
    response = client.get("/v1/tokens/current")
    assert response.json()["code"] == "too_many_requests"
    assert 1 <= int(response.headers["retry-after"]) <= 60
    client.headers["Authorization"] = rig.coordinator.headers["Authorization"]
    assert client.get("/v1/tokens/current").status_code == 200, "others are not counted with it"


def test_all_tokens_of_a_network_are_one_principal(rig: Rig) -> None:
    """An operator can create many tokens, which must not multiply its limits."""
    node = NETWORKS[0].address
    tokens = TokenService(rig.database, rig.clock)
    client = make_client(rig, replace(NO_LIMITS, requests="3/minute"))
    responses = []
    for number in range(4):
        token = tokens.issue("operator", f"operator {number}", node=node)
        headers = {"Authorization": f"Bearer {token}"}
        responses.append(client.get("/v1/tokens/current", headers=headers).status_code)
    assert responses == [200, 200, 200, 429]


def test_flooding_with_a_stolen_token_cannot_block_its_revocation(rig: Rig) -> None:
    node = NETWORKS[0].address
    tokens = TokenService(rig.database, rig.clock)
    client = make_client(rig, replace(NO_LIMITS, requests="2/minute"))
    thiefs, owners = (
        {"Authorization": f"Bearer {tokens.issue('operator', name, node=node)}"}
        for name in ("thief", "owner")
    )
    responses = [client.get("/v1/tokens/current", headers=thiefs) for _ in range(3)]
    assert responses[-1].status_code == client.get("/v1/nodes", headers=owners).status_code == 429
    stolen = responses[0].json()["token"]
    assert client.delete(f"/v1/tokens/{stolen}", headers=owners).status_code == 204
    assert client.get("/v1/tokens/current", headers=thiefs).status_code == 401


def test_a_large_body_counts_as_many_requests(rig: Rig) -> None:
    client = make_client(rig, replace(NO_LIMITS, requests="8/minute"), rig.admin)
    body = b'"' + b"x" * (30 * throttles.BODY_BYTES_PER_REQUEST) + b'"'
    assert client.post("/v1/nodes", content=body, headers=JSON).status_code == 422
    assert client.post("/v1/nodes", content=body, headers=JSON).status_code == 422
    assert client.post("/v1/nodes", content=body, headers=JSON).status_code == 429


def test_several_processes_allow_no_more_together_than_one() -> None:
    limits = Limits(requests="7/minute", processes=3)
    allowed = 0
    for process in [Throttle(limits) for _ in range(3)]:
        for _ in range(8):
            with suppress(TooManyRequestsError):
                process.check_request(Principal("a", "auditor", 0, token=1))
                allowed += 1
    assert allowed == 6
    with pytest.raises(ValueError, match="processes"):
        Limits(requests="2/minute", processes=3)


@pytest.mark.parametrize("limit", ["a lot", "0/minute", "3/fortnight", "-1/minute", "3 / minute", ""])
def test_invalid_limit_setting_is_rejected(limit: str) -> None:
    with pytest.raises(SettingsError):
        Settings(rate_limit=limit).app_options()


# --- invalid tokens


def test_valid_token_is_never_throttled_for_others_invalid_tokens(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Hundreds of hospitals may share an address with a client that sends invalid tokens."""
    monkeypatch.setattr(rate_limiter, "MAX_AUTH_FAILURE_DELAY_S", 0.01)
    client = make_client(rig, replace(Limits(), auth_failure_interval_s=0.001))
    good = {"Authorization": rig.auditor.headers["Authorization"]}
    for number in range(3 * rate_limiter.AUTH_FAILURE_BURST):
        headers = {} if number % 2 else {"Authorization": f"Bearer collegium_{number}"}
        assert client.get("/v1/tasks", headers=headers).status_code == 401
    assert client.get("/v1/tasks", headers=good).status_code == 200


def test_responses_to_repeated_invalid_tokens_are_delayed_up_to_a_limit() -> None:
    throttle = Throttle(Limits())
    waits_s = [
        throttle.auth_failure_delay_s("192.0.2.1") for _ in range(10 * rate_limiter.AUTH_FAILURE_BURST)
    ]
    assert set(waits_s[: rate_limiter.AUTH_FAILURE_BURST]) == {0.0}
    assert 0 < waits_s[rate_limiter.AUTH_FAILURE_BURST] < waits_s[-1] == rate_limiter.MAX_AUTH_FAILURE_DELAY_S
    assert throttle.auth_failure_delay_s("192.0.2.2") == 0.0


def test_invalid_tokens_do_not_take_threads_from_other_requests(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Token lookups have their own threads. Invalid tokens may fill those, but other work continues."""
    go_on = threading.Event()
    real = TokenService.authenticate

    def slow(service: TokenService, token: str) -> Principal | None:
        assert token.startswith("collegium_") or go_on.wait(DEADLINE_S)
        return real(service, token)

    monkeypatch.setattr(TokenService, "authenticate", slow)
    with ThreadPoolExecutor() as threads, TestClient(rig.app) as client:
        wrong = [
            threads.submit(client.get, "/v1/tasks", headers={"Authorization": "Bearer wrong"})
            for _ in range(MAX_CREDENTIAL_LOOKUPS - 1)
        ]
        assert rig.auditor.get("/v1/tasks").status_code == 200
        go_on.set()
        assert {response.result().status_code for response in wrong} == {401}


# --- addresses


@pytest.mark.parametrize(
    ("address", "network"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:aaaa::1", "2001:db8:1:2::/64"),
        ("2001:0DB8:1:2::", "2001:db8:1:2::/64"),
        ("2001:db8:1:3::1", "2001:db8:1:3::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("testclient", "testclient"),
    ],
)
def test_ipv6_addresses_are_grouped_by_64_bit_prefix(address: str, network: str) -> None:
    assert normalize_address(address) == network


def test_throttle_memory_is_limited() -> None:
    now_s = 0.0
    limiter = RateLimiter(1, 60.0, max_keys=100, now_s=lambda: now_s)
    for number in range(1000):
        assert limiter.take(f"invented {number}") == 0
    assert len(limiter) == 100
    assert limiter.take("invented 999") == 60, "the newest are known"


# --- concurrency limits


def test_busy_member_does_not_delay_other_members(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    go_on, at_work = threading.Event(), threading.Semaphore(0)
    real = require_task

    def slow(unit: UnitOfWork, task: int) -> Any:
        at_work.release()
        assert go_on.wait(DEADLINE_S)
        return real(unit, task)

    monkeypatch.setattr("orchestrator.tasks.routes.require_task", slow)
    greedy = rig.operator(NETWORKS[0].address)
    with ThreadPoolExecutor(3 * MAX_PER_PRINCIPAL["operator"]) as threads:
        pending = [
            threads.submit(greedy.get, "/v1/tasks/1") for _ in range(3 * MAX_PER_PRINCIPAL["operator"])
        ]
        for _ in range(MAX_PER_PRINCIPAL["operator"]):
            assert at_work.acquire(timeout=DEADLINE_S)
        assert rig.operator(NETWORKS[1].address).get("/v1/nodes").status_code == 200
        assert not at_work.acquire(blocking=False), "the others wait for a slot"
        go_on.set()
        assert {response.result().status_code for response in pending} == {404}


def test_busy_unauthenticated_clients_do_not_delay_members(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    go_on, at_work = threading.Event(), threading.Semaphore(0)
    real = NodeSignInService.challenge

    def slow(service: NodeSignInService, node: str) -> Any:
        at_work.release()
        assert go_on.wait(DEADLINE_S)
        return real(service, node)

    monkeypatch.setattr(NodeSignInService, "challenge", slow)
    body = {"node": NETWORKS[0].address}
    with ThreadPoolExecutor(21) as threads:
        pending = [threads.submit(rig.anonymous.post, "/v1/sign-in/challenges", json=body) for _ in range(20)]
        for _ in range(MAX_PER_ADDRESS["request"]):
            assert at_work.acquire(timeout=DEADLINE_S)
        assert rig.auditor.get("/v1/nodes").status_code == 200
        other = TestClient(rig.app, client=("192.0.2.7", 1))
        from_elsewhere = threads.submit(other.post, "/v1/sign-in/challenges", json=body)
        assert at_work.acquire(timeout=DEADLINE_S), "another address has slots of its own"
        assert not at_work.acquire(blocking=False)
        go_on.set()
        assert {response.result().status_code for response in (*pending, from_elsewhere)} == {201}


def test_free_slots_are_assigned_round_robin() -> None:
    served = list[str]()

    async def work(limiter: ConcurrencyLimiter, name: str) -> None:
        async with limiter.slot(name, 1):
            served.append(name)
            await asyncio.sleep(0)

    async def all_at_once() -> None:
        limiter = ConcurrencyLimiter(1)
        async with asyncio.TaskGroup() as tasks:
            for name in ("first", *("greedy",) * 4, "modest", "shy"):
                tasks.create_task(work(limiter, name))

    asyncio.run(all_at_once())
    assert served == ["first", "greedy", "modest", "shy", "greedy", "greedy", "greedy"]


def test_cancelled_waiter_does_not_leak_a_slot() -> None:
    async def scenario() -> None:
        limiter = ConcurrencyLimiter(1)
        async with limiter.slot("a", 1):
            waiting = [asyncio.create_task(limiter.slot(name, 1).__aenter__()) for name in ("b", "c", "c")]
            await asyncio.sleep(0)
            waiting[0].cancel()
            waiting[2].cancel()
        # This waiter is admitted at the moment it is cancelled.
        waiting[1].cancel()
        await asyncio.gather(*waiting, return_exceptions=True)
        async with asyncio.timeout(DEADLINE_S), limiter.slot("d", 1):
            pass

    asyncio.run(scenario())


# --- bodies


def test_unauthenticated_body_size_is_limited(rig: Rig) -> None:
    body = b" " * ANONYMOUS_BODY_LIMIT_BYTES + b"{}"
    for path in ("/v1/sign-in/challenges", "/v1/sign-in/tokens", "/v1/enrolments"):
        response = rig.anonymous.post(path, content=body, headers=JSON)
        assert (response.status_code, response.json()["code"]) == (413, "too_large")


def test_member_body_size_is_limited(rig: Rig) -> None:
    def chunks() -> Iterator[bytes]:
        for _ in range(3):
            yield b" " * (BODY_LIMIT_BYTES // 2)

    many = b"[" + b"0," * body_limits.MAX_VALUES + b"0]"
    for content in (b" " * BODY_LIMIT_BYTES + b"{}", chunks(), many):
        response = rig.admin.post("/v1/nodes", content=content, headers=JSON)
        assert (response.status_code, response.json()["code"]) == (413, "too_large")


@pytest.mark.parametrize("path", ["/v1/nodes", "/v1/enrolments", "/login"])
def test_stalled_body_times_out(rig: Rig, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    monkeypatch.setattr(body_limits, "BODY_TIMEOUT_S", 0.01)
    first = [{"type": "http.request", "body": b"{", "more_body": True}]

    async def trickle() -> Any:
        if not first:
            await asyncio.Event().wait()
        return first.pop()

    status, headers = asyncio.run(asgi_post(rig, path, trickle, str(rig.admin.headers["Authorization"])))
    assert status == 408
    assert (b"connection", b"close") in headers


def test_body_is_not_read_without_a_valid_token(rig: Rig) -> None:
    """An unauthenticated client cannot make the hub buffer anything."""

    async def receive() -> Any:
        raise AssertionError("the body was read")

    assert asyncio.run(asgi_post(rig, "/v1/nodes", receive))[0] == 401


async def asgi_post(
    rig: Rig, path: str, receive: Callable[[], Awaitable[Any]], authorization: str = ""
) -> tuple[int, list[tuple[bytes, bytes]]]:
    """POST with a body supplied by ``receive``; return the response's status and headers."""
    started: list[Any] = []

    async def send(message: Any) -> None:
        started.append(message)

    await rig.app(make_scope("POST", path, authorization), receive, send)
    return started[0]["status"], started[0]["headers"]


def make_scope(method: str, path: str, authorization: str) -> dict[str, Any]:
    headers = {
        "host": "hub.test",
        "origin": "http://hub.test",
        "content-type": "application/json",
        "transfer-encoding": "chunked",
        "authorization": authorization,
    }
    return {
        "type": "http",
        "method": method,
        "path": path,
        "raw_path": path.encode(),
        "query_string": b"",
        "root_path": "",
        "scheme": "http",
        "headers": [(name.encode(), value.encode()) for name, value in headers.items() if value],
        "client": ("192.0.2.1", 1),
        "server": ("hub.test", 80),
    }


def test_concurrent_downloads_per_member_are_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each download holds a file and a connection, which behind a proxy is one of the proxy's."""
    monkeypatch.setitem(downloads.MAX_PER_PRINCIPAL, "coordinator", 1)
    path = f"/v1/artifacts/{rig.put(b'an artifact')}"
    authorization = rig.coordinator.headers["Authorization"]

    async def work() -> list[int]:
        is_taken, goes_on = asyncio.Event(), asyncio.Event()
        statuses: list[int] = []

        async def receive() -> Any:
            await goes_on.wait()
            return {"type": "http.disconnect"}

        async def send(message: Any) -> None:
            if message["type"] == "http.response.start":
                statuses.append(message["status"])
            elif statuses == [200]:
                is_taken.set()
                await goes_on.wait()

        slow = asyncio.create_task(rig.app(make_scope("GET", path, authorization), receive, send))
        await is_taken.wait()
        await rig.app(make_scope("GET", path, authorization), receive, send)
        goes_on.set()
        await slow
        await rig.app(make_scope("GET", path, authorization), receive, send)
        return statuses

    assert asyncio.run(asyncio.wait_for(work(), DEADLINE_S)) == [200, 429, 200]


def test_large_response_is_sent_in_chunks() -> None:
    sent: list[Any] = []
    whole = bytes(range(256)) * 1000

    async def response(_scope: Any, _receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": whole})

    async def send(message: Any) -> None:
        sent.append(message)

    async def receive() -> Any:
        raise AssertionError

    scope = {"type": "http", "path": "/static/idiomorph.js"}
    asyncio.run(TimeoutMiddleware(response, streamed_prefixes=("/v1/artifacts",))(scope, receive, send))
    bodies = sent[1:]
    assert b"".join(each["body"] for each in bodies) == whole
    assert max(len(each["body"]) for each in bodies) <= CHUNK_BYTES
    assert [each.get("more_body", False) for each in bodies] == [True] * (len(bodies) - 1) + [False]


# --- headers


def test_cookie_of_backslashes_is_not_unquoted(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python takes seconds to unquote one, and an unauthenticated client can send any number."""
    real = http.cookies._unquote  # type: ignore[attr-defined]

    def unquote(text: str) -> str:
        assert "\\" not in text
        return str(real(text))

    monkeypatch.setattr(http.cookies, "_unquote", unquote)
    for cookie in ("\\" * 15_000, '"' + "\\a" * 7_000 + '"'):
        for path in ("/", "/healthz", "/v1/tasks", "/static/theme.js"):
            response = rig.anonymous.get(path, headers={"Cookie": f"a={cookie}"})
            assert response.status_code in (200, 401)


@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        ("/v1/tasks?cursor=" + "x" * URL_LIMIT_BYTES, {}, 414),
        ("/v1/tasks?" + "a&" * MAX_PARAMETERS, {}, 414),
        ("/v1/tasks", {"X-Long": "x" * HEADERS_LIMIT_BYTES}, 431),
        ("/v1/tasks", {f"X-{number}": "" for number in range(MAX_HEADERS)}, 431),
    ],
)
def test_request_head_size_is_limited(rig: Rig, path: str, headers: dict[str, str], status: int) -> None:
    response = rig.auditor.get(path, headers=headers)
    assert (response.status_code, response.json()["code"]) == (status, "head_too_large")
    assert response.headers["content-type"] == "application/problem+json"
