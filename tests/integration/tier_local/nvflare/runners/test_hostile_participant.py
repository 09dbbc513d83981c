"""Rounds in a provisioned federation, each of which a third hospital joins and attacks from within."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from collegium.common.system import forking
from tests.support import hostile_participant
from tests.support.deployed_rounds import TIMEOUT_S, end_standing_jobs, simulate_round, start_round
from tests.support.federation import NETWORK, SITES, Federation, another_kit, provision
from tests.support.hostile_participant import ATTACKS, FORGED
from tests.support.local_world import make_world
from tests.support.paths import REPOSITORY
from tests.support.workers import wait_until
from tier_local.nvflare.provisioning.kit import Kit

pytestmark = [pytest.mark.slow, pytest.mark.fault]

MAX_SERVER_BYTES = 256 << 20
"""Memory limit per server process; an honest round uses less than half of it."""


@pytest.fixture(scope="module")
def federation(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    federation = provision(make_world(tmp_path_factory.mktemp("world"), records=25))
    try:
        # A fork's memory would include PyTorch.
        with mock.patch.object(forking, "_server", None):
            federation.start("server")
        wait_until(federation.server_listens)
        for site in SITES:
            federation.start(site)
        wait_until(federation.all_sites_connected)
        yield federation
    finally:
        federation.stop()


@pytest.fixture(scope="module")
def honest_adapter(federation: Federation) -> bytes:
    return simulate_round(federation.world)


@pytest.fixture(scope="module")
def kit(federation: Federation) -> Kit:
    """The hostile hospital's kit."""
    return another_kit(federation.world.folder / "federation", NETWORK, "hospital-3")


@pytest.fixture(params=ATTACKS)
def attacker(
    request: pytest.FixtureRequest, federation: Federation, kit: Kit
) -> Iterator[subprocess.Popen[bytes]]:
    """A hostile hospital that has signed in, and will attack the next job."""
    end_standing_jobs(federation)
    connections = federation.connection_count(kit.name)
    with forking.popen(
        [sys.executable, "-P", "-m", hostile_participant.__name__, str(kit.folder), request.param],
        env=os.environ | {"PYTHONPATH": str(REPOSITORY)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        try:
            wait_until(lambda: federation.connection_count(kit.name) > connections)
            yield process
        finally:
            process.kill()


def test_hostile_participant_cannot_abort_its_round(
    federation: Federation, kit: Kit, honest_adapter: bytes, attacker: subprocess.Popen[bytes], tmp_path: Path
) -> None:
    sites = [{"name": site} for site in (*SITES, kit.name)]
    job = start_round(
        federation, tmp_path, tmp_path.name, sites=sites, min_sites=1, reply_timeout_seconds=100
    )

    def is_over() -> bool:
        has_ended = job.process.poll() is not None
        assert federation.max_memory_bytes("server") < MAX_SERVER_BYTES
        return has_ended

    wait_until(is_over, TIMEOUT_S)
    assert job.finish()["sites_left_out"].keys() == {kit.name}
    assert job.read_adapter() == honest_adapter
    assert json.loads(attacker.communicate(timeout=TIMEOUT_S)[0]) != [], "it did not attack"
    forbidden = (FORGED, "Exception in thread")
    assert [line for line in federation.logged_lines("server") if line.startswith(forbidden)] == []
