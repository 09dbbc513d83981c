"""The client's event stream across hub crashes: every event arrives once and in order."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from collegium.client.api import Client
from collegium.client.events import Event, EventStream, EventWatcher
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system import forking
from contracts.api.identity import Role
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.tokens import TokenService
from tests.support.databases import new_database
from tests.support.orchestrator_double_rig import DEPLOYMENT

COLLEGIUM = str(Path(sys.executable).with_name("collegium"))
DEADLINE_S = 120.0


def eventually(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "it did not happen in time"
        time.sleep(0.02)


class Hub:
    """A ``collegium hub start --only api`` process that can be killed and restarted on the same port."""

    def __init__(self, folder: Path) -> None:
        self.database_url = new_database(folder)
        self.database = connect_database(self.database_url)
        self.tokens = TokenService(self.database, SystemClock())
        self.url = f"http://127.0.0.1:{reserve_port()}"
        (folder / "deployment.json").write_bytes(DEPLOYMENT.to_json())
        self._log = folder / "serve.log"
        self._environment = os.environ | {
            "COLLEGIUM_MODE": "development",
            "COLLEGIUM_DATABASE_URL": self.database_url,
            "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
            "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
            "COLLEGIUM_PORT": self.url.rpartition(":")[2],
        }
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._process = forking.popen(
                [COLLEGIUM, "hub", "start", "--only=api"], env=self._environment, stdout=log, stderr=log
            )
        eventually(self._is_up)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(DEADLINE_S)

    def publish_events(self, count: int, task: int = 1) -> None:
        for _ in range(count):
            with self.database.write() as unit:
                unit[StreamRepository].append(Announcement("round.training", task=task, round=1), 0)

    def token(self, role: Role) -> str:
        return self.tokens.issue(role, role)

    def _is_up(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self._log.read_text()
        try:
            return httpx.get(f"{self.url}/healthz").status_code == 200
        except httpx.TransportError:
            return False


@pytest.fixture
def hub(forks: None, tmp_path: Path) -> Iterator[Hub]:
    hub = Hub(tmp_path)
    hub.start()
    yield hub
    hub.kill()
    hub.database.close()


class Follower:
    """A client that follows the event stream in its own thread and records what it receives."""

    def __init__(self, hub: Hub, token: str, after: int | None = None) -> None:
        self.events: list[Event] = []
        self.openings = 0
        self.error: Exception | None = None
        self._client = Client(hub.url, token)
        self._batches = self._client.follow(after=after, for_s=DEADLINE_S)
        self._thread = threading.Thread(target=self._follow, daemon=True)
        self._thread.start()

    @property
    def numbers(self) -> list[int]:
        return [event.id for event in self.events]

    def _follow(self) -> None:
        try:
            for events in self._batches:
                self.events += events
                self.openings += not events
        except (HubRejectedError, HubUnavailableError, httpx.HTTPError) as error:
            self.error = error


def test_repeated_hub_crashes_lose_no_event(hub: Hub) -> None:
    with ExitStack() as stack:
        hub.publish_events(3)
        from_the_start = Follower(hub, hub.token("auditor"), after=0)
        from_now = Follower(hub, hub.token("auditor"))
        stack.callback(hub.kill)
        # Both followers know their position before the first event, so they miss nothing while the hub is
        # down.
        eventually(lambda: from_the_start.openings == from_now.openings == 1)
        for round_number in range(1, 3):
            hub.kill()
            hub.publish_events(10)
            hub.start()
            hub.publish_events(10)
            last = 3 + 20 * round_number
            eventually(lambda last=last: from_now.numbers[-1:] == from_the_start.numbers[-1:] == [last])  # type: ignore[misc]
        assert from_the_start.numbers == list(range(1, 44))
        assert from_now.numbers == list(range(4, 44))
        assert {event.kind for event in from_now.events} == {"round.training"}
        assert from_now.openings == 3


def test_a_stream_ends_with_its_token(hub: Hub) -> None:
    admin, auditor = hub.token("admin"), hub.token("auditor")
    following = Follower(hub, auditor, after=0)
    eventually(lambda: following.openings == 1)
    with Client(hub.url, admin) as api:
        api.revoke_token(next(token.token for token in api.tokens() if token.role == "auditor"))
    deadline_s = time.monotonic() + DEADLINE_S
    while following.error is None:
        assert time.monotonic() < deadline_s
        hub.publish_events(1)
        time.sleep(0.05)
    assert isinstance(following.error, HubRejectedError)
    assert following.error.status == 401


def test_follow_honours_its_timeout_and_gives_up_on_a_dead_hub(hub: Hub) -> None:
    with Client(hub.url, hub.token("auditor")) as api:
        assert list(api.events(for_s=0.5)) == []
        hub.kill()
        with pytest.raises(HubUnavailableError):
            list(EventStream(api, reconnect_timeout_s=0.5).batches())
        assert list(api.events(for_s=0.5)) == []


def test_unknown_token_is_rejected(hub: Hub) -> None:
    with Client(hub.url, "nobody") as api, pytest.raises(HubRejectedError) as refused:
        next(api.events())
    assert refused.value.status == 401


def test_a_watcher_wakes_for_relevant_events_and_whenever_it_may_have_missed_one(hub: Hub) -> None:
    seen: list[int | None] = []

    def is_relevant(event: Event) -> bool:
        seen.append(event.task)
        return event.task == 1

    with Client(hub.url, hub.token("auditor")) as client, EventWatcher(lambda: client, is_relevant) as events:
        assert events.wait(DEADLINE_S), "connected"
        hub.publish_events(2, task=2)
        eventually(lambda: seen == [2, 2])
        assert not events.wait(0)
        hub.publish_events(1)
        assert events.wait(DEADLINE_S)
        hub.kill()
        assert events.wait(DEADLINE_S), "disconnected"
        hub.start()
        assert events.wait(DEADLINE_S), "connected again"
