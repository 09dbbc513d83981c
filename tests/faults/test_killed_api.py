"""SIGKILL of the API at every commit, at every step of an upload, and in the middle of a request body.

A client that gets no response retries with the same ``Idempotency-Key``.
"""

import itertools
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal

import pytest
from eth_utils.crypto import keccak

from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.signatures import derive_address
from orchestrator.artifacts.uploads import CHUNK_BYTES
from tests.chain.consortium import COUNCIL_KEYS, THRESHOLD
from tests.faults.conftest import ON_SQLITE
from tests.faults.hub import CLOSED, Hub, RetryLaterError, eventually
from tests.faults.killable import KillPoint
from tests.faults.sampling import sample_cases, sample_variants
from tests.faults.snapshot import NETWORKS, PROPOSERS, Snapshot, cases

Side = Literal["before", "after"]
SIDES: tuple[Side, Side] = ("before", "after")
CRASH_LOOP_DEADLINE_S = 900.0
MIN_RESTARTS = 30
UPLOAD_CHUNK_BYTES = 70_000
ARTIFACT_BYTES = 150_000
LARGE_ARTIFACT_BYTES = 2 * CHUNK_BYTES
_artifacts = itertools.count()
ON_BOTH_SIDES = pytest.mark.parametrize("side", SIDES)


def retry_until_done(hub: Hub, attempt: Callable[[], Any]) -> Any:
    """Retry a request, restarting the API as needed, and return the result."""

    def poll() -> Any:
        hub.revive_api()
        with suppress(RetryLaterError):
            return attempt()
        return None

    return eventually(poll)


def play_on(snapshot: Snapshot, hub: Hub) -> None:
    """Play the rest of the round and check the result."""
    hub.start_worker()
    hub.play_to_the_end()
    assert hub.deaths == 0
    snapshot.assert_consistent(hub)


def start(snapshot: Snapshot, hub: Hub, kill_point: KillPoint | None = None) -> None:
    """Start API and worker; in Opening the nodes come first, or the API would have nothing to commit."""
    hub.start_api(kill_point)
    if snapshot.phase == "opening":
        hub.nodes_open = True
        retry_until_done(hub, lambda: hub.act() or hub.sent == PROPOSERS)
    hub.start_worker()


@pytest.fixture(scope="session")
def commits(snapshot: Snapshot) -> int:
    """The number of commits that an undisturbed API makes until the next phase."""
    with snapshot.case("undisturbed") as hub:
        start(snapshot, hub)
        hub.play(lambda: hub.phase() not in ("", snapshot.phase))
        found = len(hub.journal("api-commits"))
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)
    return found


@pytest.mark.timeout(3600)
@ON_SQLITE
@ON_BOTH_SIDES
def test_an_api_killed_at_any_commit(snapshot: Snapshot, commits: int, side: Side) -> None:
    assert commits >= 9
    for number in sample_cases(commits):
        with snapshot.case(f"kill -9 of the API {side} a commit, {snapshot.phase}") as hub:
            start(snapshot, hub, KillPoint(number, side))
            hub.play_to_the_end()
            assert hub.api_deaths == 1
            snapshot.assert_consistent(hub)


@pytest.mark.timeout(1200)
def test_api_killed_shortly_after_every_restart(initial: Snapshot) -> None:
    with initial.case("kill -9 of the API in each life, at its first, second or third commit") as hub:
        # A request makes three commits: claim, effect and response. Each restart begins with a claim.
        deaths = itertools.cycle(KillPoint(number, side) for number in (1, 2, 3) for side in SIDES)
        hub.next_api_kill_point = lambda: next(deaths)
        hub.start_api(next(deaths))
        hub.start_worker()
        hub.play(lambda: hub.phase() in CLOSED, CRASH_LOOP_DEADLINE_S)
        assert hub.api_deaths >= MIN_RESTARTS
        hub.next_api_kill_point = lambda: None
        hub.play_to_the_end()
        initial.assert_consistent(hub)


def admit(hub: Hub, group: int) -> str:
    """Draft an admission, sign it member by member, and return the action's digest."""
    node = derive_address(keccak(group))
    action = hub.post("/v1/nodes", {"node": node, "signer": node, "group": group, "name": f"new-{group}"})
    for key in COUNCIL_KEYS[:THRESHOLD]:
        signature = (
            GovernanceActionFile.model_validate(action["file"]).signed(key).signatures[derive_address(key)]
        )
        hub.post(
            f"/v1/governance-actions/{action['action']}/signatures",
            {"member": derive_address(key), "signature": signature},
        )
    return str(action["action"])


@ON_BOTH_SIDES
def test_action_whose_response_was_lost_is_executed_once(initial: Snapshot, side: Side) -> None:
    with initial.case("undisturbed") as hub:
        hub.start_api()
        actions = [admit(hub, NETWORKS + 1)]
        commits = len(hub.journal("api-commits"))
        assert commits >= 9
        for number in range(1, commits + 1):
            cases[f"kill -9 of the API {side} a commit of a governance action"] += 1
            hub.kill_api()
            hub.start_api(KillPoint(number, side))
            attempt = partial(admit, hub, NETWORKS + 1 + number)
            actions.append(retry_until_done(hub, attempt))
            assert hub.api_deaths == number
            assert attempt() == actions[-1]
        play_on(initial, hub)
        known = {each["action"]: each["status"] for each in hub.get("/v1/governance-actions")["items"]}
        assert known == dict.fromkeys(actions, "executed")
        assert len(hub.get("/v1/nodes")["items"]) == NETWORKS + len(actions)


# --- uploads


def upload_at_once(hub: Hub, data: bytes) -> None:
    """Put an artifact with one request."""
    hub.put(data)


def upload_in_chunks(hub: Hub, data: bytes) -> None:
    """Upload an artifact in chunks, resuming at the server's offset."""
    path = f"/v1/artifacts/{sha256_digest(data)}"
    response = hub.request("PUT", path, headers={"Content-Range": f"bytes */{len(data)}"})
    while not response.json()["complete"]:
        first = int(response.headers["Upload-Offset"])
        chunk = data[first : first + UPLOAD_CHUNK_BYTES]
        span = f"bytes {first}-{first + len(chunk) - 1}/{len(data)}"
        response = hub.request("PUT", path, content=chunk, headers={"Content-Range": span})
        assert response.is_success, response.text


Upload = Callable[[Hub, bytes], None]


def new_artifact(size_bytes: int = ARTIFACT_BYTES) -> bytes:
    """Bytes that nobody has uploaded."""
    return next(_artifacts).to_bytes(4) * (size_bytes // 4)


def assert_complete_or_absent(hub: Hub, data: bytes) -> None:
    """Assert that an artifact is stored completely or not at all."""
    stored = retry_until_done(hub, lambda: hub.request("GET", f"/v1/artifacts/{sha256_digest(data)}"))
    assert stored.status_code in (200, 404)
    assert stored.status_code == 404 or stored.content == data


@ON_SQLITE
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("upload", [upload_at_once, upload_in_chunks])
@pytest.mark.parametrize("snapshot", ["training"], indirect=True)
def test_an_api_killed_at_any_call_to_the_file_system(snapshot: Snapshot, upload: Upload) -> None:
    with snapshot.case("undisturbed") as hub:
        hub.start_api()
        upload(hub, new_artifact())
        calls = hub.journal("api-files")
        assert {"fsync", "replace", "write"} <= set(calls)
        uploaded: list[bytes] = []
        for number, side in itertools.product(sample_cases(len(calls)), SIDES):
            cases[f"kill -9 of the API {side} a call to the file system in {upload.__name__}"] += 1
            hub.kill_api()
            hub.api_deaths = 0
            hub.start_api(KillPoint(number, side, "file"))
            uploaded.append(new_artifact())
            with suppress(RetryLaterError):
                upload(hub, uploaded[-1])
            assert_complete_or_absent(hub, uploaded[-1])
            assert hub.api_deaths == 1, calls[number - 1]
            upload(hub, uploaded[-1])
        for data in uploaded:
            assert hub.request("GET", f"/v1/artifacts/{sha256_digest(data)}").content == data
        play_on(snapshot, hub)


@ON_SQLITE
def test_an_api_killed_while_a_body_arrives(snapshot: Snapshot) -> None:
    for chunked in sample_variants((False, True), snapshot.phase):
        kill_api_during_upload(snapshot, chunked)


def kill_api_during_upload(snapshot: Snapshot, chunked: bool) -> None:
    """Kill the API when it has stored part of a body, then upload again and finish the round."""
    data = new_artifact(LARGE_ARTIFACT_BYTES)
    path = f"/v1/artifacts/{sha256_digest(data)}"
    with snapshot.case(f"kill -9 of the API in the middle of an upload, {snapshot.phase}") as hub:
        hub.start_api()
        head = [f"PUT {path} HTTP/1.1", "Host: hub", f"Authorization: Bearer {hub.token}"]
        head.append(f"Content-Length: {len(data)}")
        if chunked:
            head.append(f"Content-Range: bytes 0-{len(data) - 1}/{len(data)}")
        earlier = set(incoming(hub))
        with closing(socket.create_connection(("127.0.0.1", hub.api.base_url.port))) as connection:
            connection.sendall(
                "\r\n".join([*head, "", ""]).encode() + data[: CHUNK_BYTES + UPLOAD_CHUNK_BYTES]
            )
            eventually(lambda: any(file.stat().st_size for file in set(incoming(hub)) - earlier))
            hub.kill_api()
        assert_complete_or_absent(hub, data)
        assert hub.api_deaths == 1
        if chunked:
            response = hub.request("PUT", path, headers={"Content-Range": f"bytes */{len(data)}"})
            assert int(response.headers["Upload-Offset"]) >= CHUNK_BYTES
        (upload_in_chunks if chunked else upload_at_once)(hub, data)
        assert hub.request("GET", path).content == data
        play_on(snapshot, hub)


def incoming(hub: Hub) -> Iterator[Path]:
    """The files of uploads that are not finished."""
    return (hub.settings.artifact_folder / "incoming").glob("*")
