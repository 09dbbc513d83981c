"""ASGI middleware of the SuperLink: restrictions on nodes, long polling, and an endpoint listing nodes.

Replaces: the result of ``flwr.superlink.extensions.get_middleware``.

Why: Flower authenticates a request only after reading it, so unauthenticated clients can consume resources.
It would also deliver a message from one node to another as if the hub had sent it, and it deletes any message
whose receipt somebody confirms.

Tests: ``tests/unit/tier_global/flower/patches/test_superlink.py``,
``tests/integration/deploy/hub/test_proxy.py``, ``tests/compatibility/test_clocks.py``,
``tests/integration/tier_global/test_flower.py``.
"""

import asyncio
import base64
import binascii
import logging
import time
from datetime import datetime
from http import HTTPStatus

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from flwr.common.constant import TIMESTAMP_HEADER
from flwr.proto.fleet_pb2 import PushMessagesRequest
from flwr.proto.message_pb2 import ConfirmMessageReceivedRequest
from flwr.proto.node_pb2 import NodeInfo
from flwr.server.superlink.linkstate import LinkState
from flwr.supercore.constant import FLEET_HTTP_PUBLIC_KEY_HEADER, NodeStatus
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]
from starlette.concurrency import run_in_threadpool
from starlette.middleware.base import BaseHTTPMiddleware, RequestResponseEndpoint
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S, MAX_CLOCK_SKEW_S, describe_clock_skew
from tier_global.flower.patches.long_polling import ACQUIRE_TASK_PATH, LongPolls
from tier_global.flower.patches.object_store import HardenedObjectStore

_NODE_PUSH_PATH = "/v1/fleet/push-messages"
_HUB_PUSH_PATH = "/v1/runtime/push-messages"
_HUB_PUSH_OBJECT_PATH = "/v1/runtime/push-object"
_NODE_PULL_PATH = "/v1/fleet/pull-messages"
_HUB_PULL_PATH = "/v1/runtime/pull-messages"
_START_RUN_PATH = "/v1/control/start-run"
_RECEIPT_PATH = "/v1/fleet/confirm-message-received"
_REGISTER_PATH = "/v1/fleet/register-node"
_FLEET_PREFIX = "/v1/fleet/"
_NODE_LIST_PATH = "/collegium/nodes"
_MAX_SECONDS = 1e12
_CLIENT_HEADER = "Collegium-Client"
"""The IP address from which the reverse proxy received a request."""


class RegisteredNodesMiddleware:
    """Rejects Fleet API requests with an unregistered key or a skewed clock, before reading the body.

    Flower still verifies the signature afterwards.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._last_logged_minute: dict[int, int] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward a request, or respond with 401 if a node's key is unregistered or its clock is off."""
        app = self._app
        if (
            scope["type"] == "http"
            and scope["path"].startswith(_FLEET_PREFIX)
            and scope["path"] != _REGISTER_PATH
        ):
            headers, state = Request(scope).headers, scope["app"].state.linkstate_factory.state()
            node_id = _find_node_id(headers.get(FLEET_HTTP_PUBLIC_KEY_HEADER, ""), state)
            if node_id is None:
                app = JSONResponse({"detail": "Invalid SuperNode authentication"}, HTTPStatus.UNAUTHORIZED)
            elif abs(ahead_s := _ahead_s(headers.get(TIMESTAMP_HEADER, ""))) > CLOCK_SKEW_WARNING_S:
                description = self._report_clock_skew(node_id, ahead_s, state)
                if abs(ahead_s) > MAX_CLOCK_SKEW_S:
                    app = JSONResponse({"detail": description}, HTTPStatus.UNAUTHORIZED)
        await app(scope, receive, send)

    def _report_clock_skew(self, node_id: int, ahead_s: float, state: LinkState) -> str:
        """Describe a node's clock skew and log it once a minute. The signature is not verified yet."""
        name = next((each.name for each in state.get_node_info(node_ids=[node_id])), "") or node_id
        description, minute = (
            describe_clock_skew("the hub", ahead_s, f"node {name}"),
            int(time.monotonic() // 60),
        )
        if self._last_logged_minute.get(node_id) != minute:
            self._last_logged_minute[node_id] = minute
            logging.getLogger("flwr").warning("according to an unverified request, %s", description)
        return description


class NodeAddressMiddleware:
    """Records the IP address of each Fleet API request that succeeds, and so has a valid signature."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward a request, and watch the status of its response."""

        async def record_and_send(part: Message) -> None:
            if part.get("status") == HTTPStatus.OK and (node_id := _find_sender(scope)) is not None:
                address = Request(scope).headers.get(_CLIENT_HEADER, "")
                scope["app"].state.linkstate_factory.state().record_address(node_id, address)
            await send(part)

        is_from_node = scope["type"] == "http" and scope["path"].startswith(_FLEET_PREFIX)
        await self._app(scope, receive, record_and_send if is_from_node else send)


class NodeListEndpoint:
    """Serves ``/collegium/nodes``, which lists the registered keys and the nodes that are online.

    The hub's worker calls it over loopback; the reverse proxy does not expose it.

    Args:
        app: The next ASGI application.
        authenticates_nodes: Whether the SuperLink authenticates nodes. If not, no nodes are listed.
    """

    def __init__(self, app: ASGIApp, authenticates_nodes: bool) -> None:
        self._app = app
        self._authenticates_nodes = authenticates_nodes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve the node list, or forward the request (ASGI entry point)."""
        app = self._app
        if scope["type"] == "http" and scope["path"] == _NODE_LIST_PATH:
            nodes = scope["app"].state.linkstate_factory.state().get_node_info()
            # Without authentication, keys are ephemeral and names are empty.
            nodes = nodes if self._authenticates_nodes else ()
            keys = {
                _to_openssh(node.public_key): {"id": node.node_id, "node": node.name or ""}
                for node in nodes
                if node.status != NodeStatus.UNREGISTERED
            }
            online = [node.name for node in nodes if _is_online(node)]
            app = JSONResponse({"keys": keys, "online": online if self._authenticates_nodes else None})
        await app(scope, receive, send)


class LongPollMiddleware:
    """Holds empty polls for requests, replies and runs until one arrives (see ``long_polling``).

    Args:
        app: The next ASGI application.
        polls: The held polls. A node's topic is its Flower node ID; any other poll's is its path.
    """

    def __init__(self, app: ASGIApp, polls: LongPolls) -> None:
        self._app = app
        self._polls = polls

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a long poll, or forward a request and release the polls that were waiting for it."""
        path = scope["path"] if scope["type"] == "http" else None
        if path in (_NODE_PULL_PATH, _HUB_PULL_PATH, ACQUIRE_TASK_PATH):
            topic = _find_sender(scope) if path == _NODE_PULL_PATH else path
            await self._polls.serve(topic, self._app, scope, receive, send)
            return
        await self._app(scope, receive, send)
        if path == _START_RUN_PATH:
            self._polls.notify(ACQUIRE_TASK_PATH)
        elif path == _NODE_PUSH_PATH:
            self._polls.notify(_HUB_PULL_PATH)
        elif path == _HUB_PUSH_OBJECT_PATH:
            self._polls.notify(*_list_recipients(scope))


def _find_sender(scope: Scope) -> int | None:
    key = Request(scope).headers.get(FLEET_HTTP_PUBLIC_KEY_HEADER, "")
    return _find_node_id(key, scope["app"].state.linkstate_factory.state())


def _list_recipients(scope: Scope) -> list[int]:
    """Return the nodes for which a complete request is waiting. A node backs off from an incomplete one."""
    state = scope["app"].state.linkstate_factory.state()
    with state.lock:
        requests = [message.metadata for message in state.message_ins_store.values()]
    return [
        request.dst_node_id
        for request in requests
        if not request.delivered_at and state.object_store.is_complete_hub_message(request.message_id)
    ]


def _is_online(node: NodeInfo) -> bool:
    """Return whether a node has missed no heartbeat. Flower tolerates one, so it takes a minute to notice."""
    return node.status == NodeStatus.ONLINE and time.time() < node.online_until - node.heartbeat_interval


def _to_openssh(key: bytes) -> str:
    return load_pem_public_key(key).public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def _find_node_id(encoded_key: str, state: LinkState) -> int | None:
    """Return the ID of the node with this base64-encoded key, or None."""
    try:
        key = base64.b64decode(encoded_key, validate=True)
    except (binascii.Error, ValueError):
        return None
    # Accept only the canonical encoding, because the proxy rate-limits by this header.
    return state.get_node_id_by_public_key(key) if base64.b64encode(key).decode() == encoded_key else None


def _ahead_s(signed_time: str) -> float:
    """Return how far a timestamp is ahead of now; 0 if it is invalid, which Flower rejects later."""
    try:
        return datetime.fromisoformat(signed_time).timestamp() - time.time()
    except (ValueError, OverflowError):
        return 0.0


class RepliesOnlyMiddleware(BaseHTTPMiddleware):
    """Lets a node send nothing but single replies in its own name."""

    def __init__(self, app: ASGIApp) -> None:
        super().__init__(app)
        self._announcing = asyncio.Lock()

    async def dispatch(self, request: Request, call_next: RequestResponseEndpoint) -> Response:
        """Validate an HTTP request to the SuperLink, and forward it to Flower or respond with 400.

        A node may push only a single reply in its own name, and may not confirm the receipt of a message that
        it cannot have received. Requests that push messages are handled one at a time. Flower's 500 responses
        to nodes are turned into 400.
        """
        if request.url.path in (_NODE_PUSH_PATH, _HUB_PUSH_PATH):
            body = await request.body()
            # Serialize announcements: the hub could announce the same chunks between the check of a node's
            # chunks and their registration.
            async with self._announcing:
                return await self._announce(request, body, call_next)
        if request.url.path == _RECEIPT_PATH:
            store = request.app.state.linkstate_factory.state().object_store
            if not is_valid_receipt(await request.body(), store):
                return JSONResponse(
                    {"detail": "no node can have received this message"}, HTTPStatus.BAD_REQUEST
                )
        return await self._forward(request, call_next)

    async def _announce(self, request: Request, body: bytes, call_next: RequestResponseEndpoint) -> Response:
        if request.url.path == _NODE_PUSH_PATH:
            store = request.app.state.linkstate_factory.state().object_store
            problem = await run_in_threadpool(validate_announcement, body, store)
            if problem is not None:
                return JSONResponse({"detail": problem}, HTTPStatus.BAD_REQUEST)
            with store.node_announcement():
                return await self._forward(request, call_next)
        return await self._forward(request, call_next)

    async def _forward(self, request: Request, call_next: RequestResponseEndpoint) -> Response:
        response = await call_next(request)
        failed = response.status_code == HTTPStatus.INTERNAL_SERVER_ERROR
        if failed and request.url.path.startswith(_FLEET_PREFIX):
            # Flower responds with 500 to every malformed request.
            return JSONResponse({"detail": "Flower could not process the request"}, HTTPStatus.BAD_REQUEST)
        return response


def is_valid_receipt(body: bytes, store: HardenedObjectStore) -> bool:
    """Return whether a node's delivery confirmation names a fully uploaded hub message or an unknown ID.

    Flower deletes a message once its receipt is confirmed, so a false receipt would abort an upload. A body
    that cannot be parsed is invalid.

    Args:
        body: A serialized ``ConfirmMessageReceivedRequest``.
        store: The SuperLink's object store.
    """
    try:
        name = ConfirmMessageReceivedRequest.FromString(body).message_object_id
    except DecodeError:
        return False
    return store.is_complete_hub_message(name)


def validate_announcement(body: bytes, store: HardenedObjectStore) -> str | None:
    """Check that a node's request to push Flower messages holds exactly one reply, sent in its own name.

    Also rejects a reply that reuses the ID of one of the hub's messages, or reports an implausible run time.

    Args:
        body: A serialized ``PushMessagesRequest``.
        store: The SuperLink's object store.

    Returns:
        What is wrong with the request, or None if it is valid.
    """
    try:
        request = PushMessagesRequest.FromString(body)
    except DecodeError:
        return "the body is not a PushMessagesRequest"
    if len(request.messages_list) != 1 or len(request.message_object_trees) != 1:
        return "a request must announce exactly one message"
    reply, tree = request.messages_list[0].metadata, request.message_object_trees[0]
    if not reply.reply_to_message_id or reply.src_node_id != request.node.node_id:
        return "a node may send only replies, with its own ID as src_node_id"
    if tree.object_id != reply.message_id or store.is_hub_owned(tree.object_id):
        return "a reply's message_id must be the root of its object tree and must not belong to the hub"
    # Flower sums these, and `flwr list` cannot display infinity. A clock adjustment stays below the limit.
    if not all(abs(seconds) < _MAX_SECONDS for seconds in request.clientapp_runtime_list):
        return "clientapp_runtime_list contains an implausible duration"
    return None
