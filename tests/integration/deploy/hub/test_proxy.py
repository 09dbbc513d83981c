"""The reverse proxy in front of a real SuperLink: only the calls that nodes need get through."""

import base64
import os
import queue
import re
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
import uvicorn
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_ssh_private_key
from fastapi.routing import iter_route_contexts
from flwr.proto.fleet_pb2 import ActivateNodeRequest, PushMessagesRequest
from flwr.proto.heartbeat_pb2 import SendNodeHeartbeatRequest
from flwr.proto.message_pb2 import Message, Metadata, ObjectTree
from flwr.proto.node_pb2 import Node
from flwr.supercore.primitives.asymmetric import public_key_to_bytes
from flwr.supercore.protobuf.constants import PROTOBUF_MEDIA_TYPE
from flwr.superlink.main import create_app
from flwr.supernode.fleet_http_client import FleetHttpClient
from flwr.supernode.node_auth_http_interceptor import NodeAuthHttpInterceptor

from collegium.common.cli.output import CommandError
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub.superlink_client import CONNECTION
from tests.support.certificates import self_signed
from tests.support.flower_rig import BINARIES, FlowerRig, until
from tier_global.flower.bundle import APP_FOLDER

NODE_CALLS = frozenset(
    f"/v1/fleet/{name}"
    for name in (
        "activate-node",
        "deactivate-node",
        "send-node-heartbeat",
        "pull-messages",
        "push-messages",
        "get-run",
        "get-fab",
        "push-object",
        "pull-object",
        "confirm-message-received",
    )
)
REFUSED = ("/v1/control/", "/v1/runtime/", "/v1/fleet/register-node", "/v1/fleet/unregister-node")
"""Calls that start programs, read results or register nodes; allowed only on the hub's machine."""
NOT_FORWARDED = ("/health", "/docs", "/openapi.json")
"""Paths that the hub's API serves, so they never reach the SuperLink."""
REQUEST_BURST, MAX_CHUNKS_PER_NODE = 500, 32
"""As the proxy's file has them."""
Keys = tuple[ec.EllipticCurvePrivateKey, ec.EllipticCurvePrivateKey]


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory, forks: None) -> Iterator[FlowerRig]:
    folder = tmp_path_factory.mktemp("proxy")
    with FlowerRig.running(folder, {}, tls=self_signed(folder)) as rig:
        yield rig


@pytest.fixture(scope="module")
def outside_client(rig: FlowerRig) -> Iterator[httpx.Client]:
    """An external client of the port that nodes connect to."""
    assert rig.tls is not None
    trust = ssl.create_default_context(cafile=rig.tls[0])
    with httpx.Client(base_url=f"https://127.0.0.1:{rig.proxy_port}", verify=trust, timeout=30) as client:
        yield client


def test_every_superlink_route_is_classified_and_handled_accordingly(
    rig: FlowerRig, outside_client: httpx.Client
) -> None:
    calls = {
        (method, context.route.path)
        for context in iter_route_contexts(create_app().routes)
        for method in context.route.methods or ()
        if not context.route.path.startswith(NOT_FORWARDED)
    }
    assert {path for _, path in calls} > NODE_CALLS
    unjudged = {path for _, path in calls if path not in NODE_CALLS and not path.startswith(REFUSED)}
    assert not unjudged, "does a node need them? say so here and in deploy/proxy/nginx.conf.template"
    headers = {"Content-Type": PROTOBUF_MEDIA_TYPE}
    for method, path in sorted(calls):
        status = outside_client.request(method, path, headers=headers).status_code
        assert status == (401 if path in NODE_CALLS else 403), (method, path)
    assert "POST /v1/fleet/" not in rig.read_log("superlink"), "unauthenticated clients fill the log"


@pytest.mark.parametrize(
    "path",
    [
        "/v1/fleet/pull-messages/../../control/list-runs",
        "/v1/control/%2e%2e/control/list-runs",
        "//v1/control/list-runs",
        "/v1/fleet/%2e%2e/control/list-runs",
        "/V1/control/list-runs",
        "/v1/fleet/pull-messages%00/../../control/list-runs",
        "/v1/control/list-runs?/v1/fleet/pull-messages",
    ],
)
def test_no_spelling_of_a_path_reaches_the_control_api(rig: FlowerRig, path: str) -> None:
    response = raw_response(rig, f"POST {path} HTTP/1.1\r\nHost: hub\r\nContent-Length: 0\r\n\r\n")
    # 502 means that it was routed to the hub's API, which is not running.
    assert response.split()[1] in (b"400", b"403", b"502")


def test_no_line_break_reaches_the_superlink(rig: FlowerRig) -> None:
    for call in ("pull-messages", "push-messages", "activate-node"):
        head = f"POST /v1/fleet/{call}%0a HTTP/1.1\r\nHost: hub\r\nContent-Length: 0\r\n\r\n"
        assert raw_response(rig, head).split()[1] == b"403"


def test_flwr_cli_is_refused_from_outside(rig: FlowerRig, tmp_path: Path) -> None:
    assert rig.tls is not None
    (tmp_path / "config.toml").write_text(
        f'[superlink.hub]\naddress = "127.0.0.1:{rig.proxy_port}"\nroot-certificates = "{rig.tls[0]}"\n'
    )
    key = tmp_path / "node.pub"
    subprocess.run(["ssh-keygen", "-q", "-t", "ecdsa", "-N", "", "-f", key.with_suffix("")], check=True)
    attempts = [
        ("run", str(APP_FOLDER), "hub", "--run-config", "task=1 round=1"),
        ("list", "hub"),
        ("log", "1", "hub", "--show"),
        ("supernode", "register", str(key), "hub"),
    ]

    def flwr(arguments: tuple[str, ...], home: Path) -> str:
        done = subprocess.run(
            [BINARIES / "flwr", *arguments],
            env=os.environ | {"FLWR_HOME": str(home), "FLWR_TELEMETRY_ENABLED": "0"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        # A port such as 52403 must not pass for the status.
        return re.sub(r"127\.0\.0\.1:\d+", "", done.stdout + done.stderr)

    with ThreadPoolExecutor(2) as pool:
        responses = list(pool.map(lambda arguments: flwr(arguments, tmp_path), attempts))
        assert "403" not in flwr(("list", CONNECTION), rig.client_home)
    for arguments, response in zip(attempts, responses, strict=True):
        assert "403" in response, (arguments, response)


@pytest.fixture(scope="module")
def keys(rig: FlowerRig, tmp_path_factory: pytest.TempPathFactory) -> Keys:
    """The keys of two nodes that are registered with the SuperLink."""
    return register(rig, tmp_path_factory.mktemp("one")), register(rig, tmp_path_factory.mktemp("another"))


def register(rig: FlowerRig, folder: Path) -> ec.EllipticCurvePrivateKey:
    """Register a new key with the SuperLink, as the hub does."""
    key = folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ecdsa", "-b", "384", "-N", "", "-f", key], check=True)
    subprocess.run(
        [BINARIES / "flwr", "supernode", "register", key.with_suffix(".pub"), CONNECTION],
        env=os.environ | {"FLWR_HOME": str(rig.client_home), "FLWR_TELEMETRY_ENABLED": "0"},
        check=True,
        capture_output=True,
        timeout=60,
    )
    private = load_ssh_private_key(key.read_bytes(), None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    return private


def identity_header(key: ec.EllipticCurvePrivateKey) -> dict[str, str]:
    """Return the header that claims the sender's identity without proving it."""
    return {"flwr-public-key": base64.b64encode(public_key_to_bytes(key.public_key())).decode()}


def test_request_size_is_limited_per_call(outside_client: httpx.Client, keys: Keys) -> None:
    for name, max_bytes in (("get-fab", 4 << 10), ("push-messages", 16 << 10), ("push-object", 80 << 10)):
        path = f"/v1/fleet/{name}"
        headers = {"Content-Type": PROTOBUF_MEDIA_TYPE} | identity_header(keys[0])
        assert outside_client.post(path, content=bytes(max_bytes + 1), headers=headers).status_code == 413
        assert outside_client.post(path, content=bytes(max_bytes), headers=headers).status_code in (400, 401)


@pytest.fixture(scope="module")
def member(rig: FlowerRig, keys: Keys) -> Iterator[tuple[FleetHttpClient, Node]]:
    """A registered node's connection to the SuperLink, usable by whoever holds its key."""
    with supernode_stub(rig, keys[0]) as client:
        yield client, activate_node(client, keys[0])


def supernode_stub(rig: FlowerRig, key: ec.EllipticCurvePrivateKey) -> FleetHttpClient:
    """Return the client that a SuperNode uses to call the SuperLink."""
    assert rig.tls is not None
    return FleetHttpClient.from_server_address(
        f"127.0.0.1:{rig.proxy_port}",
        insecure=False,
        root_certificates=str(rig.tls[0]),
        interceptors=[NodeAuthHttpInterceptor(key, key.public_key())],
    )


def activate_node(client: FleetHttpClient, key: ec.EllipticCurvePrivateKey) -> Node:
    """Activate the node at the SuperLink and return its identity there."""
    request = ActivateNodeRequest(public_key=public_key_to_bytes(key.public_key()), heartbeat_interval=30)
    return Node(node_id=client.ActivateNode(request).node_id)


def test_only_a_signature_makes_an_address_a_members(
    rig: FlowerRig, keys: Keys, member: tuple[FleetHttpClient, Node]
) -> None:
    alive = SendNodeHeartbeatRequest(node=member[1], heartbeat_interval=30)
    headers = {"Content-Type": PROTOBUF_MEDIA_TYPE} | identity_header(keys[0])
    with httpx.Client(transport=httpx.HTTPTransport(verify=False, local_address="127.0.0.2")) as forger:
        url = f"https://127.0.0.1:{rig.proxy_port}/v1/fleet/send-node-heartbeat"
        assert forger.post(url, content=alive.SerializeToString(), headers=headers).status_code == 401
    assert member[0].SendNodeHeartbeat(alive).success
    assert os.listdir(rig.proxy_settings.superlink_nodes / ".addresses") == ["127.0.0.1"]


def test_member_can_only_push_replies_in_its_own_name(
    member: tuple[FleetHttpClient, Node],
) -> None:
    client, node = member
    name, other = "ab" * 32, "cd" * 32
    as_the_hub = Metadata(message_id=name, src_node_id=1, dst_node_id=node.node_id, run_id=7)
    as_another = Metadata(message_id=name, src_node_id=5, reply_to_message_id=other)
    own = Metadata(message_id=name, src_node_id=node.node_id, reply_to_message_id=other, run_id=7)
    chunk = ObjectTree(object_id=other)
    doubling = ObjectTree(object_id=name, children=[ObjectTree(object_id=other, children=[chunk]), chunk])

    def announce(metadata: Metadata, tree: ObjectTree) -> int:
        request = PushMessagesRequest(
            node=node, messages_list=[Message(metadata=metadata)], message_object_trees=[tree]
        )
        with pytest.raises(httpx.HTTPStatusError) as refusal:
            client.PushMessages(request)
        responses.append(refusal.value.response.text)
        return refusal.value.response.status_code

    responses: list[str] = []
    plain = ObjectTree(object_id=name)
    assert announce(as_the_hub, plain) == 400
    assert announce(as_another, plain) == 400
    assert announce(own, doubling) == 400
    # This passes as a reply; Flower then rejects it as empty.
    assert announce(own, plain) == 400
    assert "could not process" in responses[-1]


def test_rate_limit_applies_per_node_and_not_per_address(outside_client: httpx.Client, keys: Keys) -> None:
    # The proxy counts a request before it checks the HTTP method.
    def fetch_status(key: ec.EllipticCurvePrivateKey) -> int:
        return outside_client.get("/v1/fleet/get-run", headers=identity_header(key)).status_code

    responses = 0
    while fetch_status(keys[1]) == 403:
        responses += 1
        assert responses < 100 * REQUEST_BURST, "nobody counts"
    assert responses >= REQUEST_BURST
    assert fetch_status(keys[0]) == 403


def test_spoofing_a_public_key_from_another_address_does_not_lock_the_node_out(
    rig: FlowerRig, outside_client: httpx.Client, keys: Keys
) -> None:
    """An auditor's token is enough to read the key, and the proxy cannot verify a signature."""
    assert rig.tls is not None
    trust = ssl.create_default_context(cafile=rig.tls[0])
    elsewhere = httpx.HTTPTransport(verify=trust, local_address="127.0.0.2")
    with httpx.Client(base_url=outside_client.base_url, transport=elsewhere, timeout=30) as thief:
        while thief.get("/v1/fleet/get-run", headers=identity_header(keys[0])).status_code != 503:
            continue
        for _ in range(100):
            thief.get("/v1/fleet/get-run", headers=identity_header(keys[0]))
            assert (
                outside_client.get("/v1/fleet/get-run", headers=identity_header(keys[0])).status_code == 403
            )


def test_slow_chunks_do_not_block_other_nodes_at_the_same_address(
    rig: FlowerRig, outside_client: httpx.Client, keys: Keys
) -> None:
    """A chunk must be read completely before the SuperLink can authenticate it."""
    assert rig.tls is not None
    trust, begun = ssl.create_default_context(cafile=rig.tls[0]), "POST /v1/fleet/push-object HTTP/1.1\r\n"
    begun += f"Host: hub\r\nflwr-public-key: {identity_header(keys[1])['flwr-public-key']}\r\n"
    begun += f"Content-Length: {64 << 10}\r\n\r\nx"

    with ExitStack() as open_ones:
        slow = []
        for _ in range(MAX_CHUNKS_PER_NODE + 1):
            plain = socket.create_connection(("127.0.0.1", rig.proxy_port), 10)
            slow.append(open_ones.enter_context(trust.wrap_socket(plain, server_hostname="localhost")))
            slow[-1].sendall(begun.encode())
            slow[-1].setblocking(False)

        def read_response() -> bytes:
            """Return the response that one of the connections has received, if any."""
            for connection in slow:
                with suppress(ssl.SSLWantReadError):
                    return connection.recv(100)
            return b""

        until(lambda: read_response().startswith(b"HTTP/1.1 503"), 30, "the proxy to refuse one more chunk")
        response = outside_client.post("/v1/fleet/push-object", headers=identity_header(keys[0]))
        assert response.status_code != 503


def test_unauthenticated_clients_do_not_block_a_member_at_the_same_address(
    rig: FlowerRig, outside_client: httpx.Client, keys: Keys, member: tuple[FleetHttpClient, Node]
) -> None:
    with ExitStack() as open_ones:
        for begun in [b"", b"\x16\x03\x01"] * 700:
            unauthenticated = socket.create_connection(("127.0.0.1", rig.proxy_port), 10)
            open_ones.enter_context(unauthenticated).sendall(begun)
        nobody = {"flwr-public-key": "x" * 288}
        for _ in range(3 * REQUEST_BURST):
            assert outside_client.post("/v1/fleet/pull-messages", headers=nobody).status_code == 401
        with supernode_stub(rig, keys[0]) as newly_connected:
            alive = SendNodeHeartbeatRequest(node=member[1], heartbeat_interval=30)
            assert newly_connected.SendNodeHeartbeat(alive).success


def test_idle_connections_are_evicted_when_the_limit_is_reached(rig: FlowerRig, tmp_path: Path) -> None:
    port, limit = reserve_port(), 64
    settings = replace(rig.proxy_settings, proxy_folder=tmp_path, proxy_listen=f"127.0.0.1:{port}")
    settings.write()
    file = tmp_path / "nginx.conf"
    few = file.read_text().replace("worker_processes 2;", "worker_processes 1;")
    file.write_text(re.sub("worker_connections [0-9]+;", f"worker_connections {limit};", few))
    with ExitStack() as open_ones:
        nginx = subprocess.Popen(settings.command())
        open_ones.callback(nginx.wait)
        open_ones.callback(nginx.terminate)
        until(lambda: accepts("127.0.0.1", port), 30, "the proxy")
        for _ in range(3 * limit):
            open_ones.enter_context(socket.create_connection(("127.0.0.1", port), 10))
        assert rig.tls is not None
        trust = ssl.create_default_context(cafile=rig.tls[0])
        assert httpx.post(f"https://127.0.0.1:{port}/v1/fleet/get-run", verify=trust).status_code == 401


def test_repeated_requests_cannot_hold_a_connection_slot(rig: FlowerRig) -> None:
    assert rig.tls is not None
    trust = ssl.create_default_context(cafile=rig.tls[0])
    with httpx.Client(base_url=f"https://127.0.0.1:{rig.proxy_port}", verify=trust) as client:
        until(lambda: client.get("/v1/control/").headers["connection"] == "close", 30, "the connection's end")


def test_restarted_superlink_remembers_its_nodes(rig: FlowerRig, keys: Keys) -> None:
    rig.kill("superlink")
    rig.start_superlink()
    with supernode_stub(rig, keys[1]) as client:
        assert activate_node(client, keys[1]).node_id


def accepts(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), 1).close()
    except OSError:
        return False
    return True


@pytest.fixture(scope="module")
def received_bodies(rig: FlowerRig) -> Iterator["queue.Queue[bytes]"]:
    """The body bytes received by an API behind the proxy, which echoes the headers and then the body."""
    chunks: queue.Queue[bytes] = queue.Queue()

    async def api(scope: Any, receive: Any, send: Any) -> None:
        assert scope["type"] == "http"
        await send({"type": "http.response.start", "status": 200, "headers": []})
        headers = b"".join(b"%s: %s\n" % header for header in scope["headers"])
        await send({"type": "http.response.body", "body": headers, "more_body": True})
        while (message := await receive())["type"] == "http.request":
            chunks.put(message["body"])
            if not message["more_body"]:
                break
        await send({"type": "http.response.body", "body": b"the end"})

    config = uvicorn.Config(api, port=rig.api_port, log_level="warning", lifespan="off")
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run)
    thread.start()
    until(lambda: server.started, 30, "the API")
    yield chunks
    server.should_exit = True
    thread.join(30)


def test_requests_and_responses_are_streamed_unbuffered(
    outside_client: httpx.Client, received_bodies: "queue.Queue[bytes]"
) -> None:
    """Event streams and resumable uploads depend on this."""
    goes_on = threading.Event()

    def body() -> Iterator[bytes]:
        yield b"first"
        assert goes_on.wait(30)
        yield b"second"

    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(outside_client.put, "/v1/artifacts/0x12", content=body())
        assert received_bodies.get(timeout=30) == b"first"
        goes_on.set()
        assert response.result().text.endswith("the end")

    with outside_client.stream("GET", "/v1/events", headers={"X-Forwarded-For": "192.0.2.1"}) as events:
        headers = next(events.iter_text()).lower()
    assert "x-forwarded-for: 127.0.0.1\n" in headers
    assert "x-forwarded-proto: https\n" in headers
    assert "192.0.2.1" not in headers


def test_large_headers_and_bodies_do_not_reach_the_api(
    outside_client: httpx.Client, received_bodies: "queue.Queue[bytes]"
) -> None:
    assert outside_client.get("/v1/tasks", headers={"X-Long": "x" * 9_000}).status_code == 400
    assert outside_client.post("/v1/tasks", content=bytes((1 << 20) + 1)).status_code == 413


@pytest.mark.parametrize("path", ["/v1/artifacts/0x12", "/files/0x12"])
def test_large_artifacts_reach_the_api_and_the_dashboard(
    rig: FlowerRig, received_bodies: "queue.Queue[bytes]", path: str
) -> None:
    request = f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {1 << 30}\r\n\r\n"
    assert raw_response(rig, request).startswith(b"HTTP/1.1 200")


def test_missing_nginx_error_says_what_to_install(rig: FlowerRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    with pytest.raises(CommandError, match="apt-get install nginx-light"):
        rig.proxy_settings.command()


def raw_response(rig: FlowerRig, request: str) -> bytes:
    """Send a raw, malformed request and return the proxy's response."""
    assert rig.tls is not None
    trust = ssl.create_default_context(cafile=rig.tls[0])
    with (
        socket.create_connection(("127.0.0.1", rig.proxy_port), 10) as plain,
        trust.wrap_socket(plain, server_hostname="localhost") as connection,
    ):
        connection.sendall(request.encode())
        return connection.recv(4096)
