"""Uploads killed at every step: nothing is lost, partly visible or blocking the next upload."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from collegium.common.web.audit_context import AuditAction, AuditContext, audit_as
from collegium.common.web.errors import NotFoundError
from contracts.digests import sha256_digest
from orchestrator.artifacts import folder as folder_module
from orchestrator.artifacts import receiving
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.artifacts.grants import Grants
from orchestrator.artifacts.ports import UploadRange
from orchestrator.artifacts.service import UPLOAD, ArtifactService
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import AuditedDatabase, mask_digest
from orchestrator.chain.ports import Block
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity.tokens import TokenService
from orchestrator.web.access.principal import Principal
from orchestrator.worker.retention import PARTIAL_UPLOAD_RETENTION_S, RetentionService
from tests.support.databases import Databases, open_test_database
from tests.support.orchestrator_double_rig import ClockDouble

DATA = bytes(range(256)) * 1024
DIGEST = sha256_digest(DATA)
UPLOADER = Principal("coordinator", "coordinator", 1 << 40)
RETENTION_S = 30 * 24 * 3600
STEPS = ("os.fsync", "os.replace", "os.utime", "tempfile.mkstemp")
"""Store calls at which the process may be killed, in addition to its writes and commits."""


@dataclass
class StepKiller:
    """Counts a process's steps and kills it abruptly at a chosen one."""

    killed_at: int | None = None
    count: int = 0

    def step(self) -> None:
        """Count one step."""
        self.count += 1
        if self.count == self.killed_at:
            os.kill(os.getpid(), signal.SIGKILL)

    def around(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function so that the process may be killed before and after it."""

        @wraps(function)
        def stepped(*arguments: Any, **options: Any) -> Any:
            self.step()
            found = function(*arguments, **options)
            self.step()
            return found

        return stepped


@dataclass(frozen=True)
class KillableDatabase:
    """A database whose process may be killed before and after a commit."""

    database: Database
    steps: StepKiller

    def read(self) -> Any:
        return self.database.read()

    @contextmanager
    def write(self) -> Iterator[UnitOfWork]:
        with self.database.write() as unit:
            yield unit
            self.steps.step()
        self.steps.step()


class Hub:
    """A store and a database, and processes that upload into them."""

    def __init__(self, folder: Path, database_url: str) -> None:
        self.folder = folder / "artifacts"
        self.database_url = database_url
        self.clock = ClockDouble(unix_s=int(time.time()))
        self.database = open_test_database(database_url)
        self.store = FolderArtifactStore(self.folder, 1 << 20)

    def upload(self, database: Database, is_chunked: bool) -> None:
        """Handle an upload as the API does."""
        grants = Grants(database, self.store, TokenService(database, self.clock))
        service = ArtifactService(
            AuditedDatabase(database, self.clock), self.store, grants, self.clock, 1 << 40
        )
        with audit_as(
            AuditContext(
                lambda: AuditAction(UPLOAD, "c", body_digest=mask_digest(DIGEST)),
                "coordinator",
                "coordinator",
            )
        ):
            if not is_chunked:
                service.put(DIGEST, UPLOADER, iter((DATA[:100_000], DATA[100_000:])), len(DATA))
                return
            upload_range = UploadRange(None, 0, len(DATA))
            at = service.append(DIGEST, UPLOADER, upload_range, ()).offset_bytes
            while at < len(DATA):
                until = min(at + 100_000, len(DATA))
                chunk = UploadRange(at, until, len(DATA))
                at = service.append(DIGEST, UPLOADER, chunk, iter((DATA[at:until],))).offset_bytes

    def upload_in_a_process(self, is_chunked: bool, killed_at: int | None) -> int | None:
        """Upload in a child process; return the number of steps, or None if it was killed."""
        reading, writing = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                steps = StepKiller(killed_at)
                for name in STEPS:
                    module = getattr(folder_module, name.split(".")[0])
                    function = getattr(module, name.split(".")[1])
                    mock.patch(name, steps.around(function)).start()
                write = steps.around(receiving._write_all)
                mock.patch.object(receiving, "_write_all", write).start()
                self.upload(KillableDatabase(open_test_database(self.database_url), steps), is_chunked)
                os.write(writing, str(steps.count).encode())
            finally:
                os._exit(0)
        os.close(writing)
        with open(reading, "rb") as pipe:
            output = pipe.read()
        os.waitpid(child, 0)
        return int(output) if output else None

    def rows(self) -> int:
        """Count the audit log rows about the artifact."""
        with self.database.read() as unit:
            return sum(row.body_digest == mask_digest(DIGEST) for row in unit[AuditRepository].rows(1, 1000))

    def stored(self) -> bytes | None:
        """Return the artifact as a reader sees it."""
        try:
            return self.store.read(DIGEST, 1 << 20)
        except NotFoundError:
            return None

    def sweep(self, later_s: int) -> None:
        """Run the worker's retention sweep at a later time."""
        now_unix_s = self.clock.unix_s + later_s
        with self.database.write() as unit:
            block = Block(1, DIGEST, DIGEST, now_unix_s)
            unit[ProjectionRepository].set_last_block(block, 0)
        RetentionService(self.database, self.store, ClockDouble(now_unix_s), RETENTION_S).sweep()

    def files(self) -> list[Path]:
        """List all files in the store's folder."""
        return [file for file in self.folder.rglob("*") if file.is_file()]


@pytest.fixture
def make_hub(tmp_path: Path, databases: Databases) -> Iterator[Callable[[], Hub]]:
    """A factory of hubs. Each one ends the one before, whose database can then be reused."""
    made: list[Hub] = []

    def make() -> Hub:
        if made:
            made[-1].database.close()
            databases.close()
        folder = tmp_path / str(len(made))
        folder.mkdir()
        made.append(Hub(folder, databases.new(folder)))
        return made[-1]

    yield make
    made[-1].database.close()


@pytest.mark.parametrize("is_chunked", [False, True])
def test_killed_upload_can_be_retried_and_leaves_nothing(
    make_hub: Callable[[], Hub], is_chunked: bool
) -> None:
    hub = make_hub()
    steps = hub.upload_in_a_process(is_chunked, None)
    assert steps is not None
    assert steps > 8
    assert (hub.stored(), hub.rows()) == (DATA, 1)
    seen = set()
    for step in range(1, steps + 1):
        hub = make_hub()
        assert hub.upload_in_a_process(is_chunked, step) is None
        seen.add((hub.stored(), hub.rows()))
        assert (hub.stored(), hub.rows()) in ((None, 0), (DATA, 0), (DATA, 1)), step
        assert hub.store.usage().artifacts == (hub.stored() is not None)
        # A client that got no response retries, and the artifact is stored once.
        hub.upload(hub.database, is_chunked)
        assert (hub.stored(), hub.rows()) == (DATA, 1), step
        hub.upload(hub.database, is_chunked)
        assert hub.rows() == 1, "the same again changes nothing"
        # The dead process's files stay while its upload could still resume, and are removed afterwards.
        left = len(hub.files())
        hub.sweep(PARTIAL_UPLOAD_RETENTION_S - 60)
        assert len(hub.files()) == left
        hub.sweep(PARTIAL_UPLOAD_RETENTION_S + 60)
        assert [file.name for file in hub.files()] == [DIGEST[2:]], step
        hub.sweep(RETENTION_S + 60)
        assert hub.files() == []
    assert seen == {(None, 0), (DATA, 0), (DATA, 1)}


@pytest.mark.parametrize("is_chunked", [False, True])
def test_abandoned_killed_upload_is_removed(make_hub: Callable[[], Hub], is_chunked: bool) -> None:
    steps = make_hub().upload_in_a_process(is_chunked, None)
    assert steps is not None
    for step in range(1, steps + 1, 2):
        hub = make_hub()
        hub.upload_in_a_process(is_chunked, step)
        hub.sweep(PARTIAL_UPLOAD_RETENTION_S + 60)
        assert all(file.name == DIGEST[2:] for file in hub.files())
        hub.sweep(RETENTION_S + 60)
        assert hub.files() == []
