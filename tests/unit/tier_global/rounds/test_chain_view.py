"""Tests for reading a node's approved policy digest from chain events."""

import json
from collections.abc import Callable
from typing import Any

import httpx
import pytest
from eth_abi.abi import encode
from eth_utils.crypto import keccak

from collegium.common.chain.errors import ChainError, ContractRevertError
from contracts.protocol.abi import CONTRACT_VERSION, load
from contracts.protocol.deployment import Deployment
from tier_global.errors import ChainUnavailableError, NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView

ADDRESS = "0x5FbDB2315678afecb367f032d93F642f64180aa3"
DEPLOYMENT = Deployment(
    contract_version=CONTRACT_VERSION,
    chain_id=1,
    registry=ADDRESS,
    tasks=ADDRESS,
    rounds=ADDRESS,
    lens=ADDRESS,
    anchors=ADDRESS,
    settlement=ADDRESS,
    randomness=ADDRESS,
    council=ADDRESS,
    block=7,
)
OLD, NEW = "0x" + "aa" * 32, "0x" + "bb" * 32


def log(block: int, index: int, policy: str) -> dict[str, Any]:
    topic = keccak(text="Approved(uint64,address,bytes32,uint256,uint64,bytes)")
    topics = [topic, encode(["uint64"], [3]), encode(["address"], [ADDRESS])]
    data = encode(["bytes32", "uint256", "uint64", "bytes"], [bytes.fromhex(policy[2:]), 0, 0, b""])
    return {
        "address": ADDRESS,
        "blockNumber": hex(block),
        "logIndex": hex(index),
        "topics": ["0x" + each.hex() for each in topics],
        "data": "0x" + data.hex(),
    }


def make_view(
    respond: Callable[[dict[str, Any]], httpx.Response], retry_timeout_s: float = 0.0
) -> JsonRpcChainView:
    view = JsonRpcChainView("http://chain", DEPLOYMENT, retry_timeout_s)

    def handle(request: httpx.Request) -> httpx.Response:
        body = json.loads(request.content)
        return rpc(result="0x1") if body["method"] == "eth_chainId" else respond(body)

    view.rpc.endpoints.all[0]._transport = httpx.MockTransport(handle)  # type: ignore[assignment]
    return view


def read_approved_policy(result: object, request_log: list[dict[str, Any]] | None = None) -> str:
    """Return the policy digest that the view reads from an endpoint that returns ``result``."""

    def respond(body: dict[str, Any]) -> httpx.Response:
        if body["method"] == "eth_blockNumber":
            return rpc(result=hex(100_000))
        if request_log is not None:
            request_log.append(body)
        return rpc(id=body["id"], result=result)

    return make_view(respond).approved_policy_digest(3, ADDRESS)


def test_newest_approval_wins_in_any_log_order() -> None:
    logs = [log(9, 2, NEW), log(9, 1, OLD), log(8, 5, OLD)]
    assert read_approved_policy(logs) == read_approved_policy(list(reversed(logs))) == NEW


def test_event_is_filtered_by_its_topics() -> None:
    request_log: list[dict[str, Any]] = []
    read_approved_policy([log(9, 0, NEW)], request_log)
    (event,) = (
        entry for entry in load("Tasks").abi if entry["type"] == "event" and entry["name"] == "Approved"
    )
    types = ",".join(parameter["type"] for parameter in event["inputs"])
    assert [parameter["indexed"] for parameter in event["inputs"]] == [True, True, *[False] * 4]
    assert request_log[0]["method"] == "eth_getLogs"
    assert request_log[0]["params"] == [
        {
            "address": [ADDRESS],
            "fromBlock": "0x7",
            "toBlock": hex(100_000),
            "topics": [
                "0x" + keccak(text=f"Approved({types})").hex(),
                "0x" + encode(["uint64"], [3]).hex(),
                "0x" + encode(["address"], [ADDRESS]).hex(),
            ],
        }
    ]


@pytest.mark.parametrize("max_blocks", [500, 2_000, 10_000])
@pytest.mark.parametrize("approved_in", [7, 61_000, 100_000, None])
def test_endpoint_may_limit_the_block_range(max_blocks: int, approved_in: int | None) -> None:
    """RPC providers do this; otherwise a growing chain would eventually lock all nodes out."""
    head = 100_000

    def respond(body: dict[str, Any]) -> httpx.Response:
        if body["method"] == "eth_blockNumber":
            return rpc(result=hex(head))
        (wanted,) = body["params"]
        last = int(wanted["toBlock"], 16)
        blocks = range(int(wanted["fromBlock"], 16), last + 1)
        if len(blocks) > max_blocks:
            return rpc(error={"code": -32602, "message": f"more than {max_blocks} blocks"})
        return rpc(result=[log(approved_in, 0, NEW)] if approved_in in blocks else [])

    view = make_view(respond)
    if approved_in is None:
        with pytest.raises(NodeRefusalError):
            view.approved_policy_digest(3, ADDRESS)
    else:
        assert view.approved_policy_digest(3, ADDRESS) == NEW


def test_without_an_approval_there_is_no_policy() -> None:
    with pytest.raises(NodeRefusalError):
        read_approved_policy([])


@pytest.mark.parametrize(
    "result",
    [
        None,
        {},
        "0x",
        [{}],
        [log(9, 0, NEW) | {"data": "0x"}],
        [log(9, 0, NEW) | {"blockNumber": "nine"}],
        [3],
    ],
)
def test_malformed_response_is_reported(result: object) -> None:
    with pytest.raises((ChainUnavailableError, NodeRefusalError)):
        read_approved_policy(result)


def test_briefly_unavailable_endpoint_is_retried() -> None:
    endpoint = FakeEndpoint([httpx.ConnectError("refused"), response(429, {}), rpc(error={"code": -32005})])
    assert endpoint.view(retry_timeout_s=30).rpc.request_int("eth_blockNumber") == 1
    assert endpoint.request_count == 4

    away = FakeEndpoint([httpx.ConnectError("refused")] * 2)
    with pytest.raises(ChainError):
        away.view().rpc.request_int("eth_blockNumber")
    assert away.request_count == 1


def test_revert_is_not_retried() -> None:
    endpoint = FakeEndpoint([rpc(error={"code": 3, "data": "0x12345678"})])
    with pytest.raises(ContractRevertError):
        endpoint.view(retry_timeout_s=30).rpc.call(ADDRESS, b"")
    assert endpoint.request_count == 1


def response(status_code: int, body: object) -> httpx.Response:
    return httpx.Response(status_code, stream=httpx.ByteStream(json.dumps(body).encode()))


def rpc(**body: object) -> httpx.Response:
    return response(200, {"jsonrpc": "2.0", "id": 1} | body)


class FakeEndpoint:
    """Returns the given responses in order, and valid ones after that."""

    def __init__(self, responses: list[httpx.Response | Exception]) -> None:
        self.responses = responses
        self.request_count = 0

    def view(self, retry_timeout_s: float = 0.0) -> JsonRpcChainView:
        return make_view(self._respond, retry_timeout_s)

    def _respond(self, _: dict[str, Any]) -> httpx.Response:
        self.request_count += 1
        outcome = self.responses.pop(0) if self.responses else rpc(result="0x1")
        if isinstance(outcome, Exception):
            raise outcome
        return outcome
