"""A hub on a real chain whose processes can be killed, and to which scripted nodes send a round.

The worker is a subprocess. The API runs in-process unless a test needs to kill it. The test mines the blocks.
"""

import json
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest import mock

import httpx
from fastapi.testclient import TestClient

from collegium.common.web.errors import DatabaseUnavailableError
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from contracts.protocol.terms import Terms
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.app import create_app_from_environment
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import Block
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import connect_database
from orchestrator.settings import Settings, load_settings
from orchestrator.web.idempotency.service import CLAIM_TIMEOUT_S
from tests.chain.consortium import ChainConsortium
from tests.chain.scripted_nodes import ScriptedRound, Submission
from tests.faults.chain import Chain
from tests.faults.killable import KillPoint, run_worker, serve_api

TASK = 1
ROUND = f"/v1/tasks/{TASK}/rounds/1"
PHASES = ("requested", "training", "opening", "committing", "revealing", "attesting")
CLOSED = ("final", "rejected", "aborted")
CASE_DEADLINE_S = 240.0
"""Generous, because a step that takes seconds can take minutes on a busy machine."""
DEEPEST_REORGANISATION = 14
"""Deeper than any test's reorganisation, and than the hub's confirmation depth."""
TICK_S = 0.03
RESEND_AFTER_S = 1.0
"""The delay after which a node resends a message, in tests that enable resending."""
REBROADCAST_S = 5
"""The delay after which the hub rebroadcasts a transaction."""
_RETRY = (409, 503, 507)
_PROCESSES = multiprocessing.get_context("forkserver")
# Preload everything a child imports, including pytest: a child imports its parent's main module.
_PROCESSES.set_forkserver_preload(
    [
        "pytest",
        "tests.faults.killable",
        "anyio._backends._asyncio",
        "coincurve",
        "eth_hash.backends.pycryptodome",
        "psycopg",
        "sqlalchemy.dialects.postgresql.psycopg",
        "sqlalchemy.dialects.sqlite",
        "uvicorn.protocols.http.auto",
        "uvloop",
    ]
)


class RetryLaterError(Exception):
    """The hub cannot handle the request now."""


def eventually(poll: Callable[[], Any], deadline_s: float = CASE_DEADLINE_S, every_s: float = TICK_S) -> Any:
    """Poll until the result is truthy and return it; fail at the deadline."""
    give_up_s = time.monotonic() + deadline_s
    while not (found := poll()):
        assert time.monotonic() < give_up_s, "it did not happen in time"
        time.sleep(every_s)
    return found


@dataclass
class Hub:
    """API, worker process and nodes over one database and the chain."""

    chain: Chain
    consortium: ChainConsortium
    environment: dict[str, str]
    folder: Path
    token: str
    resend_after_s: float | None = None
    """The delay after which a node resends a message that is not on chain; None for never."""
    clock_offset_s: Any = field(default_factory=lambda: _PROCESSES.Value("q", 0))
    worker: Any = None
    deaths: int = 0
    """How many workers were killed."""
    silent_in: str | None = None
    """A phase in which the nodes send nothing."""
    plays_nodes: bool = True
    """Whether the test sends the nodes' round messages; otherwise it sends only their approvals."""
    nodes_open: bool = False
    """Whether nodes send their own openings, rather than relying on those that the hub holds."""
    next_kill_point: KillPoint | None = None
    """The kill point of each replacement worker."""
    tick_s: float = TICK_S
    """The polling interval; each poll costs about 10 ms of CPU time."""
    rpc_timeout_s: float | None = None
    """The worker's RPC timeout; None for the production default."""
    api_process: Any = None
    api_deaths: int = 0
    """How many processes of the API were killed."""
    next_api_kill_point: Callable[[], KillPoint | None] = lambda: None
    """Returns the kill point of each replacement API process."""
    _api_clock_offset_s: Any = field(default_factory=lambda: _PROCESSES.Value("q", 0))
    _api: httpx.Client | None = None
    _round_at: Block | None = None
    _round: dict[str, Any] | None = None
    _sent_s: dict[tuple[str, ...], float] = field(default_factory=dict)
    _open: ExitStack = field(default_factory=ExitStack)

    def __post_init__(self) -> None:
        with mock.patch.dict(os.environ, self.environment):
            self.settings: Settings = load_settings()
        self.deployment, self.views = self.consortium.deployment, self.consortium.views
        self.database = connect_database(self.settings.database_url)
        self._open.callback(self.database.close)

    @property
    def api(self) -> httpx.Client:
        """An API client: in-process, unless ``start_api`` was called first."""
        if self._api is None:
            with mock.patch.dict(os.environ, self.environment):
                app = create_app_from_environment()
            client = TestClient(app, raise_server_exceptions=False)
            self._use_api(self._open.enter_context(client))
        assert self._api is not None
        return self._api

    def _use_api(self, client: httpx.Client) -> None:
        client.headers["Authorization"] = f"Bearer {self.token}"
        self._api = client

    # --- processes

    def start_worker(self, kill_point: KillPoint | None = None) -> None:
        """Start a worker, optionally with a kill point."""
        # A test may read the log before the process has created it.
        (self.folder / "worker.log").touch()
        self.worker = _PROCESSES.Process(
            target=run_worker,
            args=(self.settings, kill_point, self.folder, self.clock_offset_s, self.rpc_timeout_s),
            daemon=True,
        )
        self.worker.start()

    def worker_died(self) -> bool:
        """Return whether the worker was killed. Fails if it crashed in any other way."""
        if self.worker.exitcode in (None, 0):
            return False
        assert self.worker.exitcode == -signal.SIGKILL, (self.folder / "worker.log").read_text()
        return True

    def kill_worker(self) -> None:
        """Kill the worker now."""
        self.worker.kill()
        self.worker.join()

    @contextmanager
    def suspended_worker(self) -> Iterator[None]:
        """Keep the worker from running within the block."""
        os.kill(self.worker.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.worker.pid, signal.SIGCONT)

    def stop_worker(self) -> None:
        """Stop the worker gracefully. It may still reach its kill point at its last commit."""
        self.worker.terminate()
        self.worker.join(CASE_DEADLINE_S)
        # One that was restarted after the task's last commit may not have its signal handlers yet.
        if self.deaths and self.worker.exitcode == -signal.SIGTERM:
            return
        if self.worker_died():
            self.deaths += 1
            return
        assert self.worker.exitcode == 0, (self.folder / "worker.log").read_text()

    def commits(self) -> int:
        """How many commits workers of this hub made."""
        return len(self.journal("commits"))

    def journal(self, name: str) -> list[str]:
        """Return the steps in a journal: ``commits``, ``api-commits`` or ``api-files``."""
        journal = self.folder / name
        return journal.read_text().splitlines() if journal.exists() else []

    def start_api(self, kill_point: KillPoint | None = None) -> None:
        """Start the API as a subprocess, optionally with a kill point, and wait until it responds."""
        if self._api is None:
            port = reserve_port()
            client = httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=CASE_DEADLINE_S)
            self._use_api(self._open.enter_context(client))
        assert self._api is not None
        port = self._api.base_url.port
        self.api_process = _PROCESSES.Process(
            target=serve_api,
            args=(self.environment, kill_point, self.folder, self._api_clock_offset_s, port),
            daemon=True,
        )
        self.api_process.start()
        eventually(self._api_responds)

    def revive_api(self) -> bool:
        """Restart the API if it was killed, and return whether it was."""
        if self.api_process is None or self.api_process.is_alive():
            return False
        assert self.api_process.exitcode == -signal.SIGKILL, (self.folder / "api.log").read_text()
        self.api_deaths += 1
        # Skip ahead to when the dead process's idempotency claims expire.
        self._api_clock_offset_s.value += CLAIM_TIMEOUT_S
        self.start_api(self.next_api_kill_point())
        return True

    def kill_api(self) -> None:
        """Kill the process of the API now."""
        self.api_process.kill()
        self.api_process.join()

    def _api_responds(self) -> bool:
        assert self.api_process.is_alive(), (self.folder / "api.log").read_text()
        try:
            return self.api.get("/v1/tasks").is_success
        except httpx.TransportError:
            return False

    def close(self) -> None:
        """Kill the processes and release all resources."""
        for process in (self.worker, self.api_process):
            if process is not None and process.exitcode is None:
                process.kill()
                process.join()
        self._open.close()

    @property
    def sent(self) -> int:
        """The number of node messages that the hub has accepted."""
        return len(self._sent_s)

    # --- the API

    def request(self, method: str, path: str, **arguments: Any) -> httpx.Response:
        """Send a request. Raises RetryLaterError on a transport error or a retryable status."""
        try:
            response = self.api.request(method, path, **arguments)
        except httpx.TransportError as error:
            raise RetryLaterError(f"{method} {path}: {error}") from error
        if response.status_code in _RETRY:
            raise RetryLaterError(response.text)
        return response

    def get(self, path: str) -> Any:
        """GET a resource, which must exist."""
        response = self.api.get(path)
        assert response.is_success, response.text
        return response.json()

    def post(self, path: str, body: dict[str, Any]) -> Any:
        """POST and return the successful response. A killable API gets an idempotency key."""
        headers = {}
        if self.api_process is not None:
            headers["Idempotency-Key"] = sha256_digest(json.dumps([path, body]).encode())
        response = self.request("POST", path, json=body, headers=headers)
        if response.status_code == 404 and path.startswith(ROUND):
            raise RetryLaterError("a reorganisation took the round away, and it comes again")
        assert response.is_success, response.text
        return response.json()

    def put(self, data: bytes) -> str:
        """Upload an artifact and return its digest. Raises RetryLaterError."""
        digest = sha256_digest(data)
        response = self.request("PUT", f"/v1/artifacts/{digest}", content=data)
        assert response.is_success, response.text
        return digest

    def upload(self, *digests: str) -> None:
        """Upload artifacts of the consortium. Raises RetryLaterError."""
        for digest in digests:
            self.put(self.consortium.artifacts.read(digest))

    def artifact(self, digest: str) -> bytes:
        """Download an artifact. Raises RetryLaterError."""
        response = self.request("GET", f"/v1/artifacts/{digest}")
        assert response.is_success, response.text
        return response.content

    def round(self) -> dict[str, Any] | None:
        """Return the first round, or None until it is requested; cached per block. Raises RetryLaterError."""
        block = self._last_block()
        if block is not None and block == self._round_at:
            return self._round
        response = self.request("GET", ROUND)
        assert response.is_success or response.status_code == 404, response.text
        self._round_at, self._round = block, response.json() if response.is_success else None
        return self._round

    def phase(self) -> str:
        """Return the first round's phase, or "" if the hub is unavailable."""
        try:
            state = self.round()
        except RetryLaterError:
            return ""
        return "requested" if state is None else str(state["phase"])

    # --- the nodes

    def act(self) -> None:
        """Send every node message that is due, if the hub can accept it."""
        with suppress(RetryLaterError):
            self._act()

    def _act(self) -> None:
        state = self.round()
        phase = "requested" if state is None else state["phase"]
        if phase == self.silent_in:
            return
        if state is None or phase == "requested":
            for node in self.consortium.nodes.values():
                if (key := ("approval", node.address)) not in self._sent_s:
                    self._send(key, node.sign_approval(self.deployment, TASK, self._terms_digest))
        elif self.plays_nodes and (phase != "opening" or self.nodes_open):
            scripted = self.script_round(state)
            for address in scripted.senders:
                if self._is_due(key := (phase, state["context"], address)):
                    self._send(key, scripted.build_submission(address))

    def script_round(self, state: dict[str, Any]) -> ScriptedRound:
        """Return what honest nodes send in a state that the API reported."""
        return self.consortium.script_round(TASK, 1, state=RoundResponse.model_validate(state))

    @cached_property
    def _terms_digest(self) -> str:
        # Not from the chain, which may be gone.
        return Terms.parse(self.request("GET", f"/v1/tasks/{TASK}").json()["terms"]).digest

    def _is_due(self, key: tuple[str, ...]) -> bool:
        if key not in self._sent_s:
            return True
        return self.resend_after_s is not None and time.monotonic() >= self._sent_s[key] + self.resend_after_s

    def _send(self, key: tuple[str, ...], submission: Submission) -> None:
        self.upload(*submission.artifacts.values())
        with suppress(RetryLaterError):
            self.post(submission.api_path, submission.api_body)
            self._sent_s[key] = time.monotonic()

    # --- a whole round

    def tick(self, read: int | None = None) -> None:
        """Let the nodes act, and mine pending transactions once the worker has indexed the head.

        If the chain lost blocks, mine replacements: the worker waits until it regains its former height.
        ``read`` is the hub's last indexed block as the caller saw it.
        """
        self.act()
        head, read = self.chain.head(), self.last_block() if read is None else read
        if read > head or (read == head and (self.chain.waiting() or self._waits_for_its_seed())):
            self.chain.seal()

    def _waits_for_its_seed(self) -> bool:
        """Whether a round is requested that cannot be drawn before there are more blocks."""
        with suppress(RetryLaterError):
            state = self.round()
            if state is not None and state["phase"] == "requested":
                return not self.views.read(bool, "Rounds", "isDue", TASK)
        return False

    def play(self, until: Callable[[], Any], deadline_s: float = CASE_DEADLINE_S) -> None:
        """Play until a condition holds, restarting killed processes."""

        def poll() -> Any:
            if self.worker_died():
                self.deaths += 1
                self.start_worker(self.next_kill_point)
            self.revive_api()
            # Mine no block before ``until`` has seen the last one: Opening may last only one block.
            read = self.last_block()
            return until() or self.tick(read)

        eventually(poll, deadline_s, self.tick_s)

    def pass_time(self, seconds: int) -> None:
        """Advance the worker's clock."""
        self.clock_offset_s.value += seconds

    def play_to_the_end(self) -> None:
        """Play until the round is closed and all transactions are confirmed and indexed."""
        self.play(lambda: self.phase() in CLOSED)
        self.chain.seal(DEEPEST_REORGANISATION)
        self.play(lambda: not self.chain.waiting() and self.is_up_to_date() and self.is_outbox_empty())
        self.stop_worker()

    def is_outbox_empty(self) -> bool:
        """Return whether the outbox has no queued intents and no open slots."""
        with suppress(DatabaseUnavailableError), self.database.read() as unit:
            return not unit[OutboxRepository].queued() and not unit[OutboxRepository].open_slots()
        return False

    def is_up_to_date(self) -> bool:
        """Whether the projection is at the chain's head."""
        return self.last_block() == self.chain.head()

    def last_block(self) -> int:
        """Return the hub's last indexed block, or -1 if there is none or the database is unavailable."""
        block = self._last_block()
        return -1 if block is None else block.number

    def _last_block(self) -> Block | None:
        with suppress(DatabaseUnavailableError), self.database.read() as unit:
            return unit[ProjectionRepository].last_block()
        return None
