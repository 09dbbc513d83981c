"""Who sees which events, when a stream ends, and how many streams one principal gets."""

import asyncio
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, aclosing
from pathlib import Path

import pytest

from collegium.common.web.errors import TooManyRequestsError
from orchestrator.artifacts import downloads
from orchestrator.events import feed as feed_module
from orchestrator.events.feed import EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.sessions import SessionService
from orchestrator.web import authorization
from orchestrator.web.access.principal import Principal
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import ADMIN, NETWORKS
from tests.support.orchestrator_server import DEADLINE_S, serving

NODE, OTHER = NETWORKS[0].address, NETWORKS[1].address
HIDDEN = (
    *(
        Announcement(kind, node=OTHER)
        for kind in ("enrolment.received", "sites.reported", "policy.published")
    ),
    *(
        Announcement(kind, 1, node=OTHER)
        for kind in ("task.declined", "withdrawal.reported", "round.proposed")
    ),
    *(Announcement(kind) for kind in ("action.drafted", "treasury.claimed", "added.later")),
)
VISIBLE = (Announcement("policy.published", node=NODE), Announcement("round.phase", 1, 1))


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def announce(rig: Rig, *events: Announcement) -> None:
    with rig.database.write() as unit:
        for event in events:
            unit[StreamRepository].append(event, 0)


def authenticate_operator(rig: Rig) -> Principal:
    secret = rig.operator(NODE).headers["Authorization"].removeprefix("Bearer ")
    holder: Principal = rig.app.state.services.tokens.authenticate(secret)
    return holder


def test_an_operator_lists_only_events_of_its_own_network(rig: Rig) -> None:
    announce(rig, *VISIBLE, *HIDDEN * 25)
    listed = rig.operator(NODE).get("/v1/events/newest").json()["items"]
    assert [each["kind"] for each in reversed(listed)] == [each.kind for each in VISIBLE]
    assert len(rig.auditor.get("/v1/events/newest").json()["items"]) == 200
    assert [each["kind"] for each in rig.coordinator.get("/v1/events/newest").json()["items"]] == [
        "round.phase"
    ]


def test_an_operator_follows_only_events_of_its_own_network(rig: Rig) -> None:
    announce(rig, *HIDDEN * 25, *VISIBLE)

    async def follow() -> list[Announcement]:
        seen: list[Announcement] = []
        stream = rig.app.state.services[EventFeed].follow(0, authenticate_operator(rig))
        async with asyncio.timeout(DEADLINE_S), aclosing(stream):
            async for batch in stream:
                seen += (event.announcement for event in batch)
                if batch and len(seen) == len(VISIBLE):
                    announce(rig, *HIDDEN, *VISIBLE)
                if len(seen) >= 2 * len(VISIBLE):
                    break
        return seen

    assert asyncio.run(follow()) == [*VISIBLE, *VISIBLE]


@pytest.mark.parametrize("is_busy", [True, False])
@pytest.mark.parametrize("how", ["revoked", "rotated", "session ended"])
def test_a_stream_ends_with_its_credential_and_delivers_nothing_later(
    rig: Rig, how: str, is_busy: bool
) -> None:
    services, reader = rig.app.state.services, authenticate_operator(rig)
    if how == "session ended":
        reader = services[SessionService].authenticate(services[SessionService].open(reader))
    method, path = {
        "revoked": ("DELETE", f"/v1/tokens/{reader.token}"),
        "rotated": ("POST", f"/v1/tokens/{reader.token}/rotation"),
        "session ended": ("DELETE", f"/v1/sessions/{reader.session}"),
    }[how]
    announce(rig, VISIBLE[0])

    async def follow() -> list[object]:
        stream = services[EventFeed].follow(0, reader)
        async with asyncio.timeout(DEADLINE_S):
            assert [len(await anext(stream)) for _ in range(2)] == [0, 1]
            assert rig.admin.request(method, path).is_success
            announce(rig, *(VISIBLE if is_busy else ()))
            return [event async for batch in stream for event in batch]

    assert asyncio.run(follow()) == []
    assert services[EventFeed].subscribers == 0


def test_streams_over_the_limit_are_refused_and_closed(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Refused connections that stayed open used to push the accepted streams out of the connection limit."""
    monkeypatch.setitem(feed_module.MAX_PER_PRINCIPAL, "auditor", 3)
    monkeypatch.setitem(authorization.MAX_CONNECTIONS, "auditor", 24)
    token = rig.auditor.headers["Authorization"]
    statuses, streams = Counter[bytes](), []
    with serving(rig) as url, ExitStack() as stack:
        address = ("127.0.0.1", int(url.rpartition(":")[2]))
        for _ in range(4):
            burst = [stack.enter_context(socket.create_connection(address, DEADLINE_S)) for _ in range(12)]
            for each in burst:
                each.sendall(
                    f"GET /v1/events HTTP/1.1\r\nHost: hub\r\nAuthorization: {token}\r\n\r\n".encode()
                )
            for each in burst:
                response = stack.enter_context(each.makefile("rb"))
                statuses[status := response.readline().split()[1]] += 1
                if status == b"200":
                    streams.append(response)
                else:
                    assert b"connection: close" in response.read().lower()
        assert statuses == {b"200": 3, b"429": 45}
        announce(rig, VISIBLE[1])
        assert all(b"event: round.phase\n" in response for response in streams)


def test_concurrent_downloads_respect_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(downloads.MAX_PER_PRINCIPAL, "admin", 1)
    limiter = downloads.Downloads()
    first, second, third = (limiter.limit(ADMIN, (chunk for chunk in [b"data"])) for _ in range(3))
    next(first)
    with pytest.raises(TooManyRequestsError):
        next(second)
    first.close()
    assert b"".join(third) == b"data"
