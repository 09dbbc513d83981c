"""A temporarily full disk, simulated with a file size limit."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager

from contracts.digests import sha256_digest
from tests.faults.conftest import ON_SQLITE
from tests.faults.hub import PHASES, ROUND
from tests.faults.snapshot import Snapshot

TICKS = 30
NOTHING_BYTES = 1


@contextmanager
def full_disk(process: int = 0) -> Iterator[None]:
    """Make a process (0: this one) fail to write beyond the first byte of any file."""
    before = resource.prlimit(process, resource.RLIMIT_FSIZE)
    resource.prlimit(process, resource.RLIMIT_FSIZE, (NOTHING_BYTES, before[1]))
    try:
        yield
    finally:
        resource.prlimit(process, resource.RLIMIT_FSIZE, before)


@ON_SQLITE
def test_the_worker_cannot_write_its_database(snapshot: Snapshot) -> None:
    with snapshot.case(f"full disk of the worker, {snapshot.phase}") as hub:
        hub.start_worker()
        with full_disk(hub.worker.pid):
            commits = hub.commits()
            for _ in range(TICKS):
                hub.tick()
            snapshot.chain.seal()
            assert hub.commits() == commits
            assert hub.phase() == snapshot.phase
            assert not hub.is_up_to_date()
        hub.play_to_the_end()
        assert hub.deaths == 0
        snapshot.assert_consistent(hub)


@ON_SQLITE
def test_the_api_cannot_write_its_database(snapshot: Snapshot) -> None:
    with snapshot.case(f"full disk of the API, {snapshot.phase}") as hub:
        hub.nodes_open = True
        # Opens the database, so that reading it goes on.
        hub.get("/v1/tasks")
        if snapshot.phase != PHASES[0]:
            # The nodes live in this process too, so they write their own files first.
            scripted = hub.script_round(hub.get(ROUND))
            for sender in scripted.senders:
                scripted.build_submission(sender)
        with full_disk():
            hub.act()
        assert hub.sent == 0
        hub.start_worker()
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)


@ON_SQLITE
def test_upload_to_a_full_disk_stores_nothing(initial: Snapshot) -> None:
    data = b"\x00" * 100_000
    path = f"/v1/artifacts/{sha256_digest(data)}"
    with initial.case("full disk of the artifacts") as hub:
        with full_disk():
            response = hub.api.put(path, content=data)
        assert response.status_code in (503, 507)
        assert response.headers["content-type"] == "application/problem+json"
        assert hub.api.get(path).status_code == 404
        assert hub.api.put(path, content=data).is_success
        hub.start_worker()
        hub.play_to_the_end()
        initial.assert_consistent(hub)
