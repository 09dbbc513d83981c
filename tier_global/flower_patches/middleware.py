"""Middleware."""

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
from flwr.server.superlink.linkstate import LinkState
from flwr.supercore.constant import FLEET_HTTP_PUBLIC_KEY_HEADER, NodeStatus
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]
from starlette.concurrency import run_in_threadpool
from starlette.middleware.base import BaseHTTPMiddleware, RequestResponseEndpoint
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from collegium.system.clock_skew import CLOCK_SKEW_WARNING_S, MAX_CLOCK_SKEW_S, describe_clock_skew
from tier_global.flower_patches.object_store import HardenedObjectStore

_NODE_PUSH_PATH = "/v1/fleet/push-messages"
_HUB_PUSH_PATH = "/v1/runtime/push-messages"
_RECEIPT_PATH = "/v1/fleet/confirm-message-received"
_REGISTER_PATH = "/v1/fleet/register-node"
_FLEET_PREFIX = "/v1/fleet/"
_NODE_LIST_PATH = "/collegium/nodes"
_MAX_SECONDS = 1e12


class RegisteredNodesMiddleware:
    """Refuses requests without the key of a registered node, before anything is read of them.

    Flower looks at the signature last, when a request has cost most of what it can.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._last_logged_minute: dict[int, int] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer strangers, and pass on the others."""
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
        """Whose clock is off; the log has it once a minute. No signature was looked at yet."""
        name = next((each.name for each in state.get_node_info(node_ids=[node_id])), "") or node_id
        description, minute = (
            describe_clock_skew("the hub", ahead_s, f"node {name}"),
            int(time.monotonic() // 60),
        )
        if self._last_logged_minute.get(node_id) != minute:
            self._last_logged_minute[node_id] = minute
            logging.getLogger("flwr").warning("by a request in its name, %s", description)
        return description


class NodeListEndpoint:
    """Tells the hub's worker which keys are registered, and who is online. The proxy lets nobody else ask."""

    def __init__(self, app: ASGIApp, authenticates_nodes: bool) -> None:
        self._app = app
        self._authenticates_nodes = authenticates_nodes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer the worker, and pass on the others."""
        app = self._app
        if scope["type"] == "http" and scope["path"] == _NODE_LIST_PATH:
            nodes = scope["app"].state.linkstate_factory.state().get_node_info()
            # Without authentication, keys are thrown away and names are empty.
            nodes = nodes if self._authenticates_nodes else ()
            keys = {
                _to_openssh(node.public_key): {"id": node.node_id, "node": node.name or ""}
                for node in nodes
                if node.status != NodeStatus.UNREGISTERED
            }
            online = [node.name for node in nodes if node.status == NodeStatus.ONLINE]
            app = JSONResponse({"keys": keys, "online": online if self._authenticates_nodes else None})
        await app(scope, receive, send)


def _to_openssh(key: bytes) -> str:
    return load_pem_public_key(key).public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def _find_node_id(encoded_key: str, state: LinkState) -> int | None:
    """The node that has this key."""
    try:
        key = base64.b64decode(encoded_key, validate=True)
    except (binascii.Error, ValueError):
        return None
    # The proxy counts requests by the header: a key has one spelling.
    return state.get_node_id_by_public_key(key) if base64.b64encode(key).decode() == encoded_key else None


def _ahead_s(signed_time: str) -> float:
    """0 for what is no time: Flower refuses that."""
    try:
        return datetime.fromisoformat(signed_time).timestamp() - time.time()
    except (ValueError, OverflowError):
        return 0.0


class RepliesOnlyMiddleware(BaseHTTPMiddleware):
    """Lets a node announce one answer to a message that it got, and nothing else."""

    def __init__(self, app: ASGIApp) -> None:
        super().__init__(app)
        self._announcing = asyncio.Lock()

    async def dispatch(self, request: Request, call_next: RequestResponseEndpoint) -> Response:
        """Refuse what is none."""
        if request.url.path in (_NODE_PUSH_PATH, _HUB_PUSH_PATH):
            body = await request.body()
            # One at a time: between a look at a node's pieces and their entry the hub may name the same.
            async with self._announcing:
                return await self._announce(request, body, call_next)
        if request.url.path == _RECEIPT_PATH:
            store = request.app.state.linkstate_factory.state().object_store
            if not is_valid_receipt(await request.body(), store):
                return JSONResponse({"detail": "no node has received this"}, HTTPStatus.BAD_REQUEST)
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
            # Flower says so of every request that makes no sense to it.
            return JSONResponse({"detail": "Flower cannot do this"}, HTTPStatus.BAD_REQUEST)
        return response


def is_valid_receipt(body: bytes, store: HardenedObjectStore) -> bool:
    """Whether a request, after which Flower removes a message, is about one that a node can have received."""
    try:
        name = ConfirmMessageReceivedRequest.FromString(body).message_object_id
    except DecodeError:
        return False
    return store.is_complete_hub_message(name)


def validate_announcement(body: bytes, store: HardenedObjectStore) -> str | None:
    """Why a request does not announce one answer of the node that it is from; None when it does."""
    try:
        request = PushMessagesRequest.FromString(body)
    except DecodeError:
        return "not a request of Flower's"
    if len(request.messages_list) != 1 or len(request.message_object_trees) != 1:
        return "an answer is one message"
    reply, tree = request.messages_list[0].metadata, request.message_object_trees[0]
    if not reply.reply_to_message_id or reply.src_node_id != request.node.node_id:
        return "a node sends answers, in its own name"
    if tree.object_id != reply.message_id or store.is_hub_owned(tree.object_id):
        return "an answer has a name of its own, and stands above its pieces"
    # Flower adds them up, and ``flwr list`` cannot show infinity. A clock that was set gives no such number.
    if not all(abs(seconds) < _MAX_SECONDS for seconds in request.clientapp_runtime_list):
        return "no answer takes so long"
    return None
