"""Tests for the node's hub client: requests, validation, and rejections versus outages."""

import json
from itertools import count
from pathlib import Path

import httpx
import pytest

from collegium.common.hub_errors import HubError, HubRejectedError, HubUnavailableError
from contracts.digests import sha256_digest
from contracts.protocol.messages import Reveal, Revocation, Rotation
from contracts.protocol.phase import Phase
from tests.support.api_examples import A_NODE, A_PROPOSAL, A_ROUND
from tier_global.rounds.hub_client import HttpHub, NodeMessage

NODE = "0x" + "11" * 20
DIGEST = "0x" + "22" * 32
HEADER = {"node": NODE, "nonce": 3, "expiry_unix_s": 1_800_000_000}
ROUND = A_ROUND | {"phase": "training", "of_a_later_version": 1}


class FakeServer:
    """Returns the given responses and records the requests."""

    def __init__(self, *responses: httpx.Response) -> None:
        self.responses = list(responses)
        self.requests: list[httpx.Request] = []

    def hub(self) -> HttpHub:
        return HttpHub("http://hub.test", "the-token", httpx.MockTransport(self._respond))

    def _respond(self, request: httpx.Request) -> httpx.Response:
        self.requests.append(request)
        return self.responses.pop(0)


def test_round_is_parsed_and_unknown_fields_are_ignored() -> None:
    server = FakeServer(httpx.Response(200, json=ROUND))

    view = server.hub().round(1, 2)

    assert view.phase is Phase.TRAINING
    assert view.votes[0].committed
    assert server.requests[0].url.path == "/v1/tasks/1/rounds/2"
    assert server.requests[0].headers["Authorization"] == "Bearer the-token"


@pytest.mark.parametrize(
    "change",
    [
        {"phase": "resting"},
        {"parent_digest": "0x1"},
        {"proposers": ["me"]},
        {"voters": [NODE + "\n"]},
        {"task": 0},
        {"round": 1 << 32},
        {"context": DIGEST},
        {"deadline_unix_s": 1 << 64},
        {"proposals": [A_PROPOSAL | {"adapter_digest": "../tokens"}]},
    ],
)
def test_a_round_that_cannot_be_read_is_an_outage(change: dict[str, object]) -> None:
    with pytest.raises(HubUnavailableError):
        FakeServer(httpx.Response(200, json=ROUND | change)).hub().round(1, 2)


def test_signers_by_node() -> None:
    server = FakeServer(httpx.Response(200, json={"items": [A_NODE | {"node": NODE}], "next_cursor": None}))
    assert server.hub().signers() == {NODE: A_NODE["signer"]}


DATA = b"an artifact"


def test_artifact_is_verified() -> None:
    hub = FakeServer(httpx.Response(200, content=DATA), httpx.Response(200, content=DATA + b"!")).hub()

    assert hub.spec_bytes(sha256_digest(DATA)) == DATA
    with pytest.raises(HubRejectedError, match="does not match"):
        hub.spec_bytes(sha256_digest(DATA))


def test_an_artifact_larger_than_any_adapter_is_not_kept(tmp_path: Path) -> None:
    with pytest.raises(HubRejectedError, match=r"\b10 bytes"):
        FakeServer(httpx.Response(200, content=DATA)).hub().download(
            sha256_digest(DATA), tmp_path / "file", 10
        )
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("status", [200, 404])
def test_responses_are_not_decompressed_and_error_bodies_are_truncated(
    status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("collegium.client.artifacts._BACKOFF_STEP_S", 0)
    endless = (bytes(1 << 10) for _ in count())
    headers = {"Content-Encoding": "gzip"} if status == 200 else {}
    hub = FakeServer(*(httpx.Response(status, headers=headers, content=endless) for _ in range(3))).hub()
    with pytest.raises(HubError, match=r"compressed|404"):
        hub.spec_bytes(DIGEST)


def test_artifact_existence_check() -> None:
    hub = FakeServer(httpx.Response(200), httpx.Response(404), httpx.Response(401)).hub()
    assert [hub.has_artifact(DIGEST), hub.has_artifact(DIGEST)] == [True, False]
    with pytest.raises(HubRejectedError):
        hub.has_artifact(DIGEST)


def test_reveal_is_sent_without_a_signature() -> None:
    server = FakeServer(httpx.Response(202, json={"intent": 1, "status": "queued"}))
    reveal = Reveal(
        node=NODE, task=1, round=2, context="0x" + "33" * 16, scores_micronats=(1, -2), salt="0x" + "44" * 32
    )

    server.hub().submit(reveal)

    body = json.loads(server.requests[0].content)
    assert server.requests[0].url.path == "/v1/tasks/1/rounds/2/reveals"
    assert Reveal.parse(body["message"]) == reveal
    assert body.keys() == {"message"}


@pytest.mark.parametrize(
    ("message", "path"),
    [
        (Revocation(**HEADER, task=7), "/v1/tasks/7/revocations"),
        (Rotation(**HEADER, signer=NODE), f"/v1/nodes/{NODE}/rotations"),
    ],
)
def test_messages_outside_rounds_go_to_their_endpoints(message: NodeMessage, path: str) -> None:
    server = FakeServer(httpx.Response(202, json={"intent": 1}))

    server.hub().submit(message, "0x" + "11" * 65)

    body = json.loads(server.requests[0].content)
    assert server.requests[0].url.path == path
    assert type(message).parse(body["message"]) == message
    assert body["signature"] == "0x" + "11" * 65


@pytest.mark.parametrize("status", [500, 502, 503, 429])
def test_an_outage_is_not_a_refusal(status: int) -> None:
    with pytest.raises(HubUnavailableError):
        FakeServer(httpx.Response(status)).hub().round(1, 2)


@pytest.mark.parametrize("status", [400, 401, 403, 404, 409, 422, 302])
def test_a_refusal_is_not_an_outage(status: int) -> None:
    with pytest.raises(HubRejectedError):
        FakeServer(httpx.Response(status, text="<html>")).hub().round(1, 2)


def test_token_never_appears_in_errors() -> None:
    def refuse(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("refused", request=request)

    with pytest.raises(HubUnavailableError) as outage:
        HttpHub("http://hub.test", "the-token", httpx.MockTransport(refuse)).round(1, 2)
    assert "the-token" not in str(outage.value)
