"""Webhooks: subscriptions, signed deliveries, retries, replay and SSRF protection."""

import ipaddress
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, cast

import pytest
from standardwebhooks import Webhook
from typer.testing import CliRunner

from collegium.cli.main import app
from orchestrator.common.errors import WebhookDeliveryError, WebhookRefusedError
from orchestrator.composition import WebhookConfig
from orchestrator.database import Database, UnitOfWork
from orchestrator.database.lease import LeaseLostError
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.webhooks.addresses import Address, is_public
from orchestrator.webhooks.deliveries import CLAIM_S, MAX_ATTEMPTS, WebhookDeliveries, backoff_s
from orchestrator.webhooks.http import HttpReceivers
from orchestrator.webhooks.service import WebhookKey, is_kind_pattern
from orchestrator.webhooks.tables import Subscription
from orchestrator.worker.loop import Worker
from tests.integration.orchestrator.test_api import serving
from tests.support.certificates import self_signed
from tests.support.databases import Databases, all_rows
from tests.support.orchestrator_double_rig import LEASE_S, Rig

DEADLINE_S = 60.0
KEY = WebhookKey(b"k" * 32)
PUBLIC = ipaddress.ip_address("93.184.215.14")
LOOPBACK = ipaddress.ip_address("127.0.0.1")


@dataclass
class Receiver:
    """A real local HTTP server that records requests and returns scripted statuses."""

    statuses: list[int] = field(default_factory=list)
    """The statuses of the next responses; 204 once the list is empty."""
    got: list[tuple[dict[str, str], bytes]] = field(default_factory=list)
    location: str | None = None
    hang: threading.Event | None = None

    def __post_init__(self) -> None:
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                receiver.got.append(({k.lower(): v for k, v in self.headers.items()}, body))
                if receiver.hang is not None:
                    receiver.hang.wait(DEADLINE_S)
                status = receiver.statuses.pop(0) if receiver.statuses else 204
                self.send_response(status)
                if 300 <= status < 400:
                    self.send_header(
                        "Location", receiver.location or f"http://127.0.0.1:{receiver.port}/elsewhere"
                    )
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self.server.server_port
        self.thread = threading.Thread(target=self.server.serve_forever)
        self.thread.start()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/hook"

    def close(self) -> None:
        if self.hang is not None:
            self.hang.set()
        self.server.shutdown()
        self.server.server_close()
        self.thread.join()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    receiver = Receiver()
    yield receiver
    receiver.close()


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path), webhooks=WebhookConfig(HttpReceivers(development=True), KEY))
    # The Standard Webhooks library checks timestamps against the real clock.
    rig.clock.unix_s = int(time.time())
    yield rig
    rig.close()


def make_deliveries(rig: Rig) -> WebhookDeliveries:
    assert rig.worker.webhooks is not None
    return rig.worker.webhooks


def publish_event(rig: Rig, kind: str, **facts: Any) -> int:
    with rig.database.write() as unit:
        unit[StreamRepository].append(Announcement(kind, 1, 2, None, facts), rig.clock.unix_s)
        return unit[StreamRepository].last_id()


def subscribe(rig: Rig, url: str, *kinds: str) -> Any:
    return rig.post("/v1/webhooks", {"url": url, "kinds": list(kinds)})


def list_deliveries(rig: Rig, webhook: int) -> Any:
    return rig.get(f"/v1/webhooks/{webhook}/deliveries")["items"]


def work_until(rig: Rig, condition: Callable[[], object]) -> None:
    give_up_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < give_up_s
        make_deliveries(rig).run_once()
        time.sleep(0.005)


def test_receiver_gets_subscribed_events_with_a_signature(rig: Rig, receiver: Receiver) -> None:
    publish_event(rig, "round.final")
    made = subscribe(rig, receiver.url, "round.*", "task.created")
    publish_event(rig, "node.admitted")
    event = publish_event(rig, "round.final", aggregate="0xab")
    publish_event(rig, "task.created")
    work_until(
        rig, lambda: [each["status"] for each in list_deliveries(rig, made["id"])] == ["delivered"] * 2
    )
    bodies = [
        Webhook(made["secret"]).verify(body, headers)
        for headers, body in sorted(receiver.got, key=lambda g: g[1])
    ]
    assert [body["type"] for body in bodies] == ["round.final", "task.created"]
    assert bodies[0]["data"] == {
        "id": event,
        "task": 1,
        "round": 2,
        "node": None,
        "facts": {"aggregate": "0xab"},
    }
    assert {headers["webhook-id"] for headers, _ in receiver.got} == {
        f"event-{event}-{made['id']}",
        f"event-{event + 1}-{made['id']}",
    }


def test_the_secret_is_shown_once_and_is_not_in_the_database(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    other = subscribe(rig, receiver.url)
    assert made["secret"] != other["secret"]
    assert "secret" not in rig.get("/v1/webhooks")["items"][0]
    stored = repr(all_rows(rig.database_url))
    assert receiver.url in stored
    assert made["secret"].removeprefix("whsec_") not in stored
    assert KEY.key.decode() not in stored
    assert "kkkk" not in repr(KEY)


def test_failed_delivery_is_retried_with_the_same_id(rig: Rig, receiver: Receiver) -> None:
    receiver.statuses = [500, 404]
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    for attempt in (1, 2):
        work_until(rig, lambda n=attempt: _tried(rig, made, n))  # type: ignore[misc]
        (delivery,) = list_deliveries(rig, made["id"])
        assert (delivery["status"], delivery["attempts"]) == ("pending", attempt)
        assert delivery["response_status"] == (500, 404)[attempt - 1]
        assert delivery["next_unix_s"] == rig.clock.unix_s + backoff_s(attempt)
        make_deliveries(rig).run_once()
        rig.clock.unix_s += backoff_s(attempt)
    work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["status"] == "delivered")
    assert len(receiver.got) == 3
    assert len({headers["webhook-id"] for headers, _ in receiver.got}) == 1
    assert len({body for _, body in receiver.got}) == 1


def _tried(rig: Rig, made: Any, attempts: int) -> bool:
    (delivery,) = list_deliveries(rig, made["id"]) or [{"attempts": 0, "next_unix_s": 0, "status": "pending"}]
    is_under_way = delivery["next_unix_s"] == rig.clock.unix_s + CLAIM_S and delivery["status"] == "pending"
    return bool(delivery["attempts"] == attempts and not is_under_way)


def test_delivery_that_keeps_failing_is_marked_dead_and_can_be_replayed(rig: Rig, receiver: Receiver) -> None:
    receiver.statuses = [503] * MAX_ATTEMPTS
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    for attempt in range(1, MAX_ATTEMPTS + 1):
        work_until(rig, lambda n=attempt: _tried(rig, made, n))  # type: ignore[misc]
        rig.clock.unix_s += backoff_s(attempt)
    (delivery,) = list_deliveries(rig, made["id"])
    assert (delivery["status"], "503" in delivery["error"]) == ("dead", True)
    make_deliveries(rig).run_once()
    assert len(receiver.got) == MAX_ATTEMPTS
    metrics = rig.auditor.get("/metrics").text
    assert 'collegium_webhook_deliveries{status="dead"} 1.0' in metrics
    rig.post(f"/v1/webhooks/{made['id']}/deliveries/{delivery['id']}/replay", {})
    work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["status"] == "delivered")
    assert len({headers["webhook-id"] for headers, _ in receiver.got}) == 1


@pytest.mark.parametrize("location", ["mailto:x", "https://xn--/"])
def test_malformed_redirect_fails_only_its_delivery(rig: Rig, receiver: Receiver, location: str) -> None:
    receiver.statuses, receiver.location = [302], location
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(rig, lambda: any(each["error"] for each in list_deliveries(rig, made["id"])))


def test_a_redirect_is_not_followed(rig: Rig, receiver: Receiver) -> None:
    receiver.statuses = [302]
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(
        rig,
        lambda: (
            list_deliveries(rig, made["id"]) and list_deliveries(rig, made["id"])[0]["response_status"] == 302
        ),
    )
    assert list_deliveries(rig, made["id"])[0]["status"] == "pending"
    assert len(receiver.got) == 1


def test_unreachable_receiver_does_not_block_others(rig: Rig, receiver: Receiver) -> None:
    gone = Receiver()
    gone.close()
    made, other = subscribe(rig, gone.url), subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(rig, lambda: len(receiver.got) == 1)
    work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["error"] is not None)
    work_until(rig, lambda: list_deliveries(rig, other["id"])[0]["status"] == "delivered")


def test_hanging_receiver_does_not_block_others(rig: Rig, receiver: Receiver) -> None:
    slow = Receiver()
    slow.hang = threading.Event()
    hanging = subscribe(rig, slow.url)
    subscribe(rig, receiver.url)
    for _ in range(20):
        publish_event(rig, "round.final")
    try:
        work_until(rig, lambda: len(receiver.got) == 20)
        # No delivery to the slow receiver has timed out yet.
        assert {each["error"] for each in list_deliveries(rig, hanging["id"])} == {None}
    finally:
        slow.close()


def test_delivery_threads_use_the_database_one_at_a_time(rig: Rig, receiver: Receiver) -> None:
    """Two hundred threads on the database would delay the worker's chain work by seconds."""
    deliveries, here = make_deliveries(rig), threading.current_thread()
    two, met = threading.Barrier(2), []

    class Watched:
        def read(self) -> AbstractContextManager[UnitOfWork]:
            if threading.current_thread() is not here:
                with suppress(threading.BrokenBarrierError):
                    met.append(two.wait(0.5))
            return rig.database.read()

        def write(self) -> AbstractContextManager[UnitOfWork]:
            return rig.database.write()

    deliveries.database = cast(Database, Watched())
    for _ in range(2):
        subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(rig, lambda: len(receiver.got) == 2)
    assert met == []


def test_delivery_of_a_dead_worker_is_taken_over(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    make_deliveries(rig)._queue_new()
    (taken,) = make_deliveries(rig)._claim(rig.clock.unix_s)
    assert make_deliveries(rig)._claim(rig.clock.unix_s) == []
    assert taken.attempts == 1
    make_deliveries(rig).run_once()
    assert receiver.got == []
    rig.clock.unix_s += CLAIM_S
    work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["status"] == "delivered")
    assert list_deliveries(rig, made["id"])[0]["attempts"] == 2


def test_two_workers_deliver_an_event_once(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    other = rig.new_worker().webhooks
    assert other is not None
    for _ in range(5):
        publish_event(rig, "round.final")
        make_deliveries(rig)._queue_new()
        other._queue_new()
    work_until(
        rig, lambda: [each["status"] for each in list_deliveries(rig, made["id"])] == ["delivered"] * 5
    )
    other.run_once()
    other.close()
    assert len(receiver.got) == 5


@pytest.fixture
def leased(rig: Rig) -> Iterator[tuple[Worker, Worker]]:
    """Two workers, of which the first holds the lease."""
    pair = rig.new_worker_among_others("first"), rig.new_worker_among_others("second")
    pair[0].run_once()
    yield pair
    for worker in pair:
        assert worker.coordinators is not None
        worker.coordinators.close()
        worker_deliveries(worker).close()


def worker_deliveries(worker: Worker) -> WebhookDeliveries:
    assert worker.webhooks is not None
    return worker.webhooks


def test_worker_without_the_lease_queues_claims_and_prunes_nothing(
    rig: Rig, receiver: Receiver, leased: tuple[Worker, Worker]
) -> None:
    first, second = leased
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    with pytest.raises(LeaseLostError):
        worker_deliveries(second).run_once()
    assert list_deliveries(rig, made["id"]) == []
    worker_deliveries(first)._queue_new()
    with pytest.raises(LeaseLostError):
        worker_deliveries(second).run_once()
    assert list_deliveries(rig, made["id"])[0]["attempts"] == 0
    worker_deliveries(first).run_once()
    worker_deliveries(first).close()
    assert (list_deliveries(rig, made["id"])[0]["status"], len(receiver.got)) == ("delivered", 1)


def test_worker_that_lost_the_lease_does_not_send_claimed_deliveries(
    rig: Rig, receiver: Receiver, leased: tuple[Worker, Worker]
) -> None:
    first, second = leased
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    worker_deliveries(first)._queue_new()
    (claimed,) = worker_deliveries(first)._claim(rig.clock.unix_s)
    rig.clock.unix_s += LEASE_S
    second.run_once()
    worker_deliveries(first)._deliver(claimed)
    assert receiver.got == []
    assert list_deliveries(rig, made["id"])[0]["status"] == "pending"
    rig.clock.unix_s += CLAIM_S
    second.run_once()
    worker_deliveries(second).close()
    (delivery,) = list_deliveries(rig, made["id"])
    assert (delivery["status"], delivery["attempts"], len(receiver.got)) == ("delivered", 2, 1)


def test_worker_whose_lease_expires_mid_delivery_overwrites_nothing(
    rig: Rig, receiver: Receiver, leased: tuple[Worker, Worker]
) -> None:
    first, second = leased
    receiver.hang, receiver.statuses = threading.Event(), [500, 204]
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    worker_deliveries(first).run_once()
    give_up_s = time.monotonic() + DEADLINE_S
    while not receiver.got:
        assert time.monotonic() < give_up_s
        time.sleep(0.005)
    rig.clock.unix_s += LEASE_S
    second.run_once()
    before = list_deliveries(rig, made["id"])
    receiver.hang.set()
    worker_deliveries(first).close()
    assert list_deliveries(rig, made["id"]) == before, (
        "what the receiver response_status to the first is not written"
    )
    rig.clock.unix_s += CLAIM_S
    second.run_once()
    worker_deliveries(second).close()
    (delivery,) = list_deliveries(rig, made["id"])
    assert (delivery["status"], delivery["attempts"]) == ("delivered", 2)
    assert len({headers["webhook-id"] for headers, _ in receiver.got}) == 1


def test_deleted_webhook_receives_nothing(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    make_deliveries(rig)._queue_new()
    assert rig.admin.delete(f"/v1/webhooks/{made['id']}").status_code == 204
    make_deliveries(rig).run_once()
    assert receiver.got == []
    assert rig.get("/v1/webhooks")["items"] == []
    assert rig.admin.delete(f"/v1/webhooks/{made['id']}").status_code == 404
    assert rig.admin.get(f"/v1/webhooks/{made['id']}/deliveries").status_code == 404
    assert subscribe(rig, receiver.url)["id"] != made["id"]


def test_old_deliveries_are_pruned(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(
        rig,
        lambda: (
            list_deliveries(rig, made["id"]) and list_deliveries(rig, made["id"])[0]["status"] == "delivered"
        ),
    )
    rig.clock.unix_s += 31 * 24 * 3600
    make_deliveries(rig).run_once()
    assert list_deliveries(rig, made["id"]) == []


def test_deliveries_are_listed_in_pages(rig: Rig, receiver: Receiver) -> None:
    made = subscribe(rig, receiver.url)
    for _ in range(3):
        publish_event(rig, "round.final")
    make_deliveries(rig)._queue_new()
    path = f"/v1/webhooks/{made['id']}/deliveries"
    first = rig.get(f"{path}?limit=2")
    rest = rig.get(f"{path}?limit=2&cursor={first['next_cursor']}")
    assert [each["event"] for each in first["items"] + rest["items"]] == [3, 2, 1]
    assert rest["next_cursor"] is None


@pytest.mark.parametrize("role", ["coordinator", "auditor"])
def test_only_an_admin_can_manage_webhooks(rig: Rig, receiver: Receiver, role: str) -> None:
    made = subscribe(rig, receiver.url)
    client = rig.clients[role]
    one = f"/v1/webhooks/{made['id']}"
    assert client.post("/v1/webhooks", json={"url": receiver.url}).status_code == 403
    assert client.get("/v1/webhooks").status_code == 403
    assert client.delete(one).status_code == 403
    assert client.get(f"{one}/deliveries").status_code == 403
    assert client.post(f"{one}/deliveries/1/replay", json={}).status_code == 403


def test_webhooks_are_disabled_without_a_key(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    try:
        response = rig.admin.post("/v1/webhooks", json={"url": "https://example.org/"})
        assert (response.status_code, response.json()["code"]) == (503, "unavailable")
        assert rig.worker.webhooks is None
    finally:
        rig.close()


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"url": ""},
        {"url": "https://example.org/" + "a" * 2000},
        {"url": 5},
        {"url": "http://127.0.0.1/", "kinds": ["Round"]},
        {"url": "http://127.0.0.1/", "kinds": ["round.*.x"]},
        {"url": "http://127.0.0.1/", "kinds": ["*"]},
        {"url": "http://127.0.0.1/", "kinds": [""]},
        {"url": "http://127.0.0.1/", "kinds": ["a"] * 51},
        {"url": "http://127.0.0.1/", "kinds": "round.*"},
        {"url": "http://127.0.0.1/", "secret": "mine"},
        {"url": "ftp://127.0.0.1/"},
    ],
)
def test_bad_subscriptions_are_refused(rig: Rig, body: dict[str, Any]) -> None:
    assert rig.admin.post("/v1/webhooks", json=body).status_code == 422


HOSTILE_URLS = (
    "http://example.org/",
    "ftp://example.org/",
    "file:///etc/passwd",
    "gopher://example.org/",
    "javascript:alert(1)",
    "//example.org/",
    "example.org/hook",
    "https:///hook",
    "https://",
    "https://user@example.org/",
    "https://user:password@example.org/",
    "https://example.org@127.0.0.1/",
    "https://example.org#@127.0.0.1/",
    "https://example.org/#fragment",
    "https://example.org\\@127.0.0.1/",
    "https://example.org/\r\nHost: 127.0.0.1",
    "https://example.org/ x",
    "https://example.org:notaport/",
    "https://example.org:99999/",
    "https://ex\u00e4mple.org/",
    "https://127.0.0.1/",
    "https://127.1/",
    "https://2130706433/",
    "https://0x7f000001/",
    "https://0x7f.1/",
    "https://0177.0.0.1/",
    "https://0/",
    "https://0.0.0.0/",
    "https://[::]/",
    "https://[::1]/",
    "https://[::ffff:127.0.0.1]/",
    "https://[::ffff:7f00:1]/",
    "https://[64:ff9b::7f00:1]/",
    "https://[64:ff9b:1::7f00:1]/",
    "https://[2002:7f00:1::]/",
    "https://[fe80::1]/",
    "https://[fd00::1]/",
    "https://[ff02::1]/",
    "https://[2001:db8::1]/",
    "https://10.0.0.1/",
    "https://172.16.0.1/",
    "https://172.31.255.255/",
    "https://192.168.0.1/",
    "https://100.64.0.1/",
    "https://169.254.169.254/latest/meta-data/",
    "https://[fd00:ec2::254]/",
    "https://192.0.0.192/",
    "https://198.18.0.1/",
    "https://192.0.2.1/",
    "https://203.0.113.1/",
    "https://224.0.0.1/",
    "https://255.255.255.255/",
    "https://240.0.0.1/",
    "https://localhost/",
    "https://localhost./",
    "https://LOCALHOST/",
)


@pytest.mark.parametrize("url", HOSTILE_URLS)
def test_hostile_addresses_are_refused(url: str) -> None:
    receivers = HttpReceivers(development=False)
    with pytest.raises(WebhookRefusedError):
        receivers.check(url)
    with pytest.raises(WebhookRefusedError):
        receivers.post(url, b"{}", {})


@pytest.mark.parametrize(
    "url",
    [
        "http://10.0.0.1/",
        "http://169.254.169.254/",
        "http://[fe80::1]/",
        "http://0.0.0.0/",
        "ftp://127.0.0.1/",
        "http://user@127.0.0.1/",
    ],
)
def test_development_mode_additionally_allows_only_loopback(url: str) -> None:
    receivers = HttpReceivers(development=True)
    receivers.check("http://127.0.0.1:8000/hook")
    receivers.check("http://[::1]:8000/hook")
    with pytest.raises(WebhookRefusedError):
        receivers.check(url)


@pytest.mark.parametrize(
    ("text", "public"),
    [
        ("1.1.1.1", True),
        ("93.184.215.14", True),
        ("2606:4700:4700::1111", True),
        ("::ffff:1.1.1.1", True),
        ("64:ff9b::1.1.1.1", True),
        ("64:ff9b::10.0.0.1", False),
        ("::ffff:10.0.0.1", False),
        ("::127.0.0.1", False),
        ("2001::1", False),
        ("fec0::1", False),
        ("192.88.99.1", False),
    ],
)
def test_public_address_classification(text: str, public: bool) -> None:
    assert is_public(ipaddress.ip_address(text)) is public


def fake_resolver(*responses: list[Address]) -> Callable[[str, int], list[Address]]:
    """Return a resolver that gives these results in turn and then repeats the last one."""
    left = list(responses)
    return lambda host, port: left.pop(0) if len(left) > 1 else left[0]


def test_one_private_address_among_public_ones_is_rejected() -> None:
    for addresses in ([PUBLIC, LOOPBACK], [LOOPBACK, PUBLIC], []):
        with pytest.raises(WebhookRefusedError):
            HttpReceivers(False, resolve=fake_resolver(addresses)).check("https://receiver.test/")


def test_dns_rebinding_is_ineffective() -> None:
    receivers = HttpReceivers(False, resolve=fake_resolver([PUBLIC], [LOOPBACK]))
    receivers.check("https://receiver.test/")
    with pytest.raises(WebhookRefusedError):
        receivers.post("https://receiver.test/", b"{}", {})


def test_a_name_that_does_not_resolve_is_refused() -> None:
    def unknown(host: str, port: int) -> list[Address]:
        raise OSError("no such name")

    with pytest.raises(WebhookRefusedError, match="does not resolve"):
        HttpReceivers(False, resolve=unknown).check("https://receiver.test/")


def test_the_connection_goes_to_the_checked_address(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A proxy from the environment would resolve the name again.
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")
    lookups: list[str] = []

    def resolve(host: str, port: int) -> list[Address]:
        lookups.append(host)
        return [LOOPBACK]

    receivers = HttpReceivers(True, resolve=resolve)
    assert receivers.post(f"http://receiver.test:{receiver.port}/hook?a=1", b"{}", {"x": "y"}) == 204
    ((headers, body),) = receiver.got
    assert (headers["host"], headers["x"], body) == (f"receiver.test:{receiver.port}", "y", b"{}")
    assert lookups == ["receiver.test"]


def test_hanging_receiver_times_out(receiver: Receiver) -> None:
    receiver.hang = threading.Event()
    receivers = HttpReceivers(True, timeout_s=0.3)
    with pytest.raises(WebhookDeliveryError, match="no response within"):
        receivers.post(receiver.url, b"{}", {})


def test_the_certificate_is_checked_against_the_name(tmp_path: Path) -> None:
    named: list[str | None] = []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*self_signed(tmp_path, "receiver.test"))
    context.sni_callback = lambda _, server_name, __: named.append(server_name)
    receiver = Receiver()
    try:
        receiver.server.socket = context.wrap_socket(receiver.server.socket, server_side=True)
        receivers = HttpReceivers(True, resolve=fake_resolver([LOOPBACK]))
        with pytest.raises(WebhookDeliveryError, match="CERTIFICATE_VERIFY_FAILED"):
            receivers.post(f"https://receiver.test:{receiver.port}/hook", b"{}", {})
    finally:
        receiver.close()
    assert named == ["receiver.test"]
    assert receiver.got == []


def test_subscription_patterns_match_event_kinds() -> None:
    def wants(*kinds: str) -> list[bool]:
        subscription = Subscription("", [*kinds], b"", 0, 0)
        return [subscription.wants(kind) for kind in ("round.final", "round.draw", "rounds.x", "round")]

    assert wants() == [True] * 4
    assert wants("round.*") == [True, True, False, True]
    assert wants("round.final", "rounds.*") == [True, False, True, False]
    assert [is_kind_pattern(text) for text in ("a.b", "a_b.*", "a", "A.b", "a.b.c", "*", ".", "a.")] == [
        *(True, True, True),
        *(False,) * 5,
    ]


def test_backoff_grows_up_to_a_limit() -> None:
    delays_s = [backoff_s(attempt) for attempt in range(1, 1000)]
    assert delays_s[:4] == [5, 20, 80, 320]
    assert delays_s == sorted(delays_s)
    assert delays_s[-1] == 6 * 3600


def test_webhook_commands(rig: Rig, receiver: Receiver, tmp_path: Path) -> None:
    secret_file, token_file = tmp_path / "secret", tmp_path / "token"
    token_file.write_text(rig.admin.headers["Authorization"].removeprefix("Bearer "))

    def command(url: str, *arguments: str, exit_code: int = 0) -> Any:
        options = ("--url", url, "--token-file", str(token_file), "--json")
        done = CliRunner().invoke(app, ["admin", "webhooks", *arguments, *options])
        assert done.exit_code == exit_code, done.output
        return json.loads(done.stdout)

    with serving(rig) as url:
        create = (
            "create",
            "--webhook-url",
            receiver.url,
            "--secret-file",
            str(secret_file),
            "--kind",
            "round.*",
        )
        made = command(url, *create)["data"]
        assert "secret" not in made
        assert secret_file.stat().st_mode & 0o777 == 0o600
        assert command(url, *create, exit_code=2)["error"]["code"] == "file_exists"
        webhook = ("--webhook", str(made["id"]))
        publish_event(rig, "round.final")
        work_until(rig, lambda: command(url, "deliveries", *webhook)["data"]["items"])
        work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["status"] == "delivered")
        ((headers, body),) = receiver.got
        assert Webhook(secret_file.read_text().strip()).verify(body, headers)["type"] == "round.final"
        (delivery,) = command(url, "deliveries", *webhook)["data"]["items"]
        command(url, "replay", *webhook, "--delivery", str(delivery["id"]))
        work_until(rig, lambda: len(receiver.got) == 2)
        assert receiver.got[1][0]["webhook-id"] == headers["webhook-id"]
        command(url, "delete", *webhook)
        assert command(url, "list")["data"] == {"items": []}
        command(url, "delete", *webhook, exit_code=2)


def test_replay_during_a_delivery_is_not_lost(rig: Rig, receiver: Receiver) -> None:
    receiver.hang = threading.Event()
    made = subscribe(rig, receiver.url)
    publish_event(rig, "round.final")
    work_until(rig, lambda: len(receiver.got) == 1)
    (delivery,) = list_deliveries(rig, made["id"])
    rig.post(f"/v1/webhooks/{made['id']}/deliveries/{delivery['id']}/replay", {})
    receiver.hang.set()
    work_until(rig, lambda: len(receiver.got) == 2)
    work_until(rig, lambda: list_deliveries(rig, made["id"])[0]["status"] == "delivered")
